"""The cost of a call through the gateway. Start with `command.py`."""

"""The cost of a chat turn beside the workflows of other agents. Start with `command.py`."""

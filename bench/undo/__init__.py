"""The cost of taking finished work back. Start with `command.py`."""

"""Restores the rows of a step from the log. `handlers.py` is the entry point."""

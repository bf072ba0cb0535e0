"""Connects `recording.py` to the client libraries. Each module's `install` returns the function that reverts it."""

"""Generates the parts of the manual that are derived from the code. See `__main__`."""

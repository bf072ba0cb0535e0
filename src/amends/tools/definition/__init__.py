"""Declares a tool and validates the declaration. No I/O."""

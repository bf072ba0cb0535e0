"""Recognises a tool call that repeats one already recorded. No I/O."""

"""Startup of the processor: checks its environment, then builds and runs the configured engine. Does I/O."""

"""Runs handlers: in the event loop, in a process pool, or as HTTP and MCP requests. Does I/O."""

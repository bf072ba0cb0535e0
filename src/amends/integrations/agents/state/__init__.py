"""What the beginning, the calls and the end of a run share.

`context` holds the whole run, `calls` its open workflow, and `invocation` one pass of a tool call. The other modules
are parts of those.
"""

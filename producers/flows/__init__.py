"""The agent's side of the protocol, as generators that yield the I/O they need. No I/O.

`tool_call` is the path of one call; `lifecycle` opens and closes a workflow.
"""

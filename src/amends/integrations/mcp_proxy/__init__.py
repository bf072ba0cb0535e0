"""`amends mcp-proxy`: records the tool calls between an MCP client and a server. Start with `gateway.py`.

A call that cannot be recorded is not made, and the model gets a tool error.

Calls that have a capture run one at a time.
"""

"""`amends mcp-proxy`: records the tool calls between an MCP client and a server. Start with `gateway.py`."""

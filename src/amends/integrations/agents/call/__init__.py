"""The calls of a turn. Read the modules in this order.

- `tool_call` takes a model's call from the adapter, and returns what the model gets.
- `passes` passes it through the framework once, and `results` reads what comes back.
- `observer` follows each step that the pass records, and `side_effects` checks the step against earlier calls.

A call that meets no trouble needs only those. The other modules deal with calls that wait for an operator, that fail,
that amends does not make, or that go through the MCP proxy.
"""

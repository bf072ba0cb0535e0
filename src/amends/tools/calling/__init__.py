"""The context of a tool call: its options, and the workflow block that it belongs to. No I/O."""

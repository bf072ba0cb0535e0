"""JSON encoding of tool inputs and outputs. No I/O."""

"""The processor's state records and value types. No I/O."""

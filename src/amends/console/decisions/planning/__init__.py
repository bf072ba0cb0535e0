"""Turns a request into ledger events, and lists the actions that are possible. No I/O."""

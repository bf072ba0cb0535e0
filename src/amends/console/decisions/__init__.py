"""Validates an operator's action and builds the ledger events for it. No I/O."""

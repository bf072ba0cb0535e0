"""Contracts for tools whose code is not the user's, attached by name or pattern."""

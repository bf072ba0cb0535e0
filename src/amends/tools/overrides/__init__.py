"""Contracts defined as data, and their precedence over contracts in code. No I/O."""

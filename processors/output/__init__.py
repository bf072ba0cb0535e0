"""Derives output records from state: commands, status records, incidents and dead letters. No I/O."""

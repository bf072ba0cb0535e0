"""Makes PostgreSQL writes undoable without undo code. See docs/guide/postgres.md.

Triggers in the database (`schema.sql`) log the row images of each tagged transaction. In the agent, `recording.py` tags
the transactions of a workflow and records each one as a step before it commits, and `drivers/` connects it to the
client libraries. In the compensator, `undo/` restores the rows.
docs/internals/decisions/README.md has the reasons.
"""

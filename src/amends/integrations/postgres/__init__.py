"""Makes PostgreSQL writes undoable without undo code. See docs/guide/postgres.md.

Triggers in the database (`schema.sql`) log the row images of each tagged transaction. In the agent, `recording.py` tags
the transactions of a workflow and records each one as a step before it commits, and `drivers/` connects it to the
client libraries. In the compensator, `undo/` restores the rows.

These are the reasons for the design:

- Triggers log the rows, because a statement does not name what its cascades change. Logical decoding needs
  `REPLICA IDENTITY FULL`, has no rows for TRUNCATE, and cannot make a probe wait for an open transaction. MariaDB's
  triggers see neither cascades nor TRUNCATE, so the design does not carry over.
- Images are hstore, because jsonb changes JSON nulls, `json` formatting, array bounds and negative zero.
- The net effect is restored with triggers off. Replaying the changes backwards gets stuck on cascades, and reverts
  trigger-kept totals twice. The undo must therefore check constraints itself.
- A step is a transaction. If a step were a whole tool, one that failed between two commits would be probed as
  present.
- The workflow's tag is local to the transaction, because a session setting leaks through PgBouncer.
- A held cursor refuses an unrecorded COMMIT. A deferred trigger would also fire at Django's
  `SET CONSTRAINTS ALL IMMEDIATE`.
- Locks show the writes that no trigger saw. Reading them is costly, so a commit does that only if the statistics
  suggest such a write. The statistics alone also count rolled-back savepoints.
- The undo lists the migrations that it understands, because a list of harmful ones would never be complete.
"""

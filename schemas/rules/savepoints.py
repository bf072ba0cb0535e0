"""The limits on a workflow's savepoints. An agent refuses a rollback beyond them, which would undo everything."""

SAVEPOINTS_MAX = 64
"""How many savepoints a workflow keeps. The oldest are dropped first."""
PARTIAL_ROLLBACKS_MAX = 64
"""How many rollbacks to a savepoint a workflow may have."""

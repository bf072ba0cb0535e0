"""The console's read model: a database that follows the topics and can be rebuilt from them at any time.

Search needs indexes, and operators need the last state most when Kafka is down. The database decides nothing, so a
stale one cannot cause a second undo. The price is disk space, lag and a slow first start.

The follower reads Kafka, the writers turn the records into rows, and the pages and the API query those rows through
`Store`. Start with `store.py`, then read `writer.py` and `runs/tracker.py`.

The database is rebuilt if it belongs to another cluster or to re-created topics. Open workflows, and those that have
needed an operator, keep copies of their events. Any other keeps a summary and its offsets, so its details need Kafka.

Every console both serves and ingests, so there is one kind of process to run. A consumer group assigns the ledger's
partitions, and a partition of any other topic goes with the ledger partition of the same number. Correctness does not
depend on that group, whose offsets could not be committed together with the rows. A transaction locks its partitions,
reads their offsets, skips the records before them, and drops cached state if another console has advanced them. A
console that has lost a partition can therefore only write what the new owner would have written. Migrations and
rebuilds exclude all other transactions, and a rebuild changes an id that every write checks. A console knows that it is
current by comparing Kafka's end offsets with those in the database.

An ORM would add a dependency and CPU time per row, while the two SQL dialects differ in only a few words.
"""

from amends.console.store.database import StoreError
from amends.console.store.filters import AuditQuery, DeadLetterQuery, InvalidCursorError, WorkflowQuery
from amends.console.store.follower import Follower
from amends.console.store.runs.archive import PayloadsUnavailableError
from amends.console.store.store import Store

__all__ = [
    "AuditQuery",
    "DeadLetterQuery",
    "Follower",
    "InvalidCursorError",
    "PayloadsUnavailableError",
    "Store",
    "StoreError",
    "WorkflowQuery",
]

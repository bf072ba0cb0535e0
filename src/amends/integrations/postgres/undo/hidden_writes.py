"""Keeps the outside writes that an undo is about to hide from the undos of other transactions."""

from __future__ import annotations

from amends.integrations.postgres.undo.history import History
from amends.integrations.postgres.undo.tables import LOG, NET, UPDATED

# Writers of a row wait for each other, so the current version is either the latest entry's or not logged.
_KEEP_CURRENT = f"""
insert into amends.hidden_writes (relation, row_hash, replaced_at)
select {{oid}}, amends.hash_row(n.after, {{keys}}), clock_timestamp()
from {{joined}}, lateral (select t.xmin as writer) v
where {{rows}} and {UPDATED} and {{is_outside}}
    and v.writer <> (select c.xmin from {LOG} c where {{of_row}} order by c.written_at desc limit 1)
    and exists (select from {LOG} c where {{of_row}} and not ({{logged}}) offset 0)
on conflict do nothing
"""

# Here `n` is an old key, and `v` the version that a move replaced.
_KEEP_MOVED = f"""
insert into amends.hidden_writes (relation, row_hash, replaced_at)
select {{oid}}, amends.hash_row(n.after, {{keys}}), n.written_at from (
    select {{old_key}} as after, replaced, written_at from {LOG} c where {{logged}} and {{of_table}} and {{is_move}}
) n, lateral (select n.replaced as writer) v
where exists (select from {NET} n where {{rows}} and is_rewritten is not null)
    or {{is_outside}} and not exists (select from {LOG} c where {{of_row}} and c.xmin = v.writer offset 0)
on conflict do nothing
"""


def keep_replaced_writes(history: History) -> None:
    """Keep the rows of a table with a primary key whose current version, which the undo replaces, is an outsider's."""
    history.search(_KEEP_CURRENT)


def keep_moved_writes(history: History) -> None:
    """Keep the old keys of rows that may have had an outside write before or after the transaction moved them.

    Such a change is logged under the new key, where the undo of an earlier write does not look. Without a primary key,
    every update and deletion counts as one. A move between partitions is logged as a deletion and an insertion.
    """
    table = history.table
    old_key = history.key_of("c.before")
    new_key = history.key_of("c.after")
    is_move = "c.before is not null"
    if table.keys:
        is_move += f" and {old_key} {'is distinct from' if table.is_partitioned else '<>'} {new_key}"
    history.search(_KEEP_MOVED, old_key=old_key, is_move=is_move)

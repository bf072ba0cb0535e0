"""Finds the writes that other workflows have made to an undo's rows without changing the values that it compares.

A comparison cannot notice that another writer has set the same value, but the log has the rows that workflows wrote.
Until amends has undone it too, another workflow's later write is a conflict if it:

- changed nothing but ignored columns. A repeated UPDATE or upsert does that, and cannot be told from one that only sets
  `updated_at`.
- changed a column other than a counter back to the transaction's value, or inserted the row again with that value.
- is to a row that the transaction inserted or deleted. Without a primary key, it must have updated or deleted a row
  that equals one that the transaction wrote.

A parent, a child and a resumed workflow count as other workflows. So if parallel children upsert the same row, their
parent's rollback may need `undo-anyway`.

The log does not say which columns an UPDATE named. If one changed only other columns, the undo runs and keeps them. Its
result on the workflow's timeline and the compensator's log then name the rows, the workflow's report asks for a check,
and a rewind reports "Needs a check".

A statement that writes no row leaves no trace, such as an upsert with `DO NOTHING` or with a WHERE clause that excludes
the row. The undo takes back a value that it relied on.

The undo reads each later logged write of its rows while it locks them, unless it restores only counters.
"""

from __future__ import annotations

from dataclasses import dataclass
from datetime import datetime

from amends.integrations.postgres.database import Database, literal
from amends.integrations.postgres.undo.constraints import Violation
from amends.integrations.postgres.undo.tables import (
    BY_OUTSIDER,
    BY_UNKNOWN,
    DELETED,
    IMAGE,
    IN_EFFECT,
    KEYS_SHOWN,
    LOG,
    NET,
    UPDATED,
    Table,
    is_of_block,
    names_of,
    search_log,
)

_BY_WORKFLOW = "was written again by another workflow, which may have set the same value"
_INSERTED_AGAIN = "may have been inserted again: the table has a newer row with the same values"

_LATER = f"""
select is_conflict, is_conflict and is_rewritten is true, is_conflict and {DELETED}, count(*),
    array_agg(n.id) filter (where is_conflict)::text, (array_agg({{key}} order by n.id))[:{KEYS_SHOWN}]
from {NET} n, lateral (select {{restored}} as restored offset 0) r, lateral (
    select greatest(bool_or({{is_same_value}}), is_rewritten) as is_conflict from {LOG} c
    where ({{is_compared}}) and c.row_hash = amends.hash_row({IMAGE}, {{keys}}) and c.written_at > {{own_last}}
        and {{of_table}} and {{is_relevant}} and not {{is_own_block}}
        and {IN_EFFECT}
    ) later
where {{rows}} and is_conflict is not null group by 1, 2, 3
"""


@dataclass(frozen=True, slots=True)
class LaterWrites:
    """What others have written to one table's restored rows.

    Attributes:
        conflicts: The rows to which they may have written the same value.
        updated: Names the rest of the rows, in which they have changed other columns. It is "" if there are none.
    """

    conflicts: list[Violation]
    updated: str


def find_later_writes(database: Database, table: Table, tag: str, own_last: datetime) -> LaterWrites:
    """Find the writes after `own_last`. Call it once the rows are restored, because no writer is in flight then."""
    loose = names_of(each for each in table.columns if each.is_loose)
    keys = names_of(table.keys)
    effect = f"(c.after - coalesce(c.before, '') - {loose})"
    if table.keys:
        is_relevant = (
            f"slice(coalesce(c.after, c.before), {keys}) = slice({IMAGE}, {keys}) "
            f"and (not ({UPDATED}) or r.restored - c.after <> r.restored)"
        )
        is_compared = f"not ({UPDATED}) or r.restored <> ''"
        is_same_value = f"not ({UPDATED}) or {effect} = '' or r.restored - {effect} <> r.restored"
    else:  # An insertion of the same values is another row.
        is_relevant = "c.operation <> 'I' and coalesce(c.after, c.before) = n.after"
        is_compared = "n.after is not null"
        is_same_value = "true"
    query = _LATER.format(
        key=table.key_text,
        restored=table.restored,
        keys=keys if table.keys else "null",
        own_last=literal(own_last),
        is_own_block=is_of_block(tag),
        rows=table.rows,
        of_table=table.entries,
        is_compared=is_compared,
        is_relevant=is_relevant,
        is_same_value=is_same_value,
    )
    groups = search_log(database, query)
    conflicts = []
    updated = ""
    for is_conflict, is_rewritten, was_deleted, count, ids, shown in groups:
        if is_conflict:
            rewritten = _INSERTED_AGAIN if was_deleted else BY_OUTSIDER if table.keys else BY_UNKNOWN
            conflicts.append(Violation(ids, rewritten if is_rewritten else _BY_WORKFLOW))
        else:
            updated = table.describe_rows(shown, count)
    return LaterWrites(conflicts, updated)

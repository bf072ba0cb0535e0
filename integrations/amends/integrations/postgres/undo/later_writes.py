"""Finds the writes that other workflows have made to an undo's rows without changing the values that it compares.

A comparison cannot notice that another writer has set the same value, but the log has every write of a workflow. Such a
write is a conflict until it has been undone itself, if it:

- changed nothing but ignored columns, as a repeated UPDATE or an upsert of the same values does;
- changed a column back to the value that the transaction gave it, or inserted the row again with that value;
- is to a row that the transaction inserted or deleted.

The log does not say which columns an UPDATE named. If one changed only other columns, the undo runs and keeps them. Its
result on the workflow's timeline then names the row, and [a rewind](rewind.md#changes-after-the-preview) asks for a
check if the UPDATE came after its preview. Counters have no such conflict. Writes outside workflows are not logged, so
the undo takes back a same value that they wrote.
"""

from __future__ import annotations

from dataclasses import dataclass
from datetime import datetime

from amends.integrations.postgres.database import Database, fetch_one, literal
from amends.integrations.postgres.undo.constraints import Violation
from amends.integrations.postgres.undo.tables import NET, UPDATED, Table, names_of
from amends.schemas.rules.later_updates import format_write_time

_IMAGE = "coalesce(n.after, n.before)"

# OFFSET makes the planner look each row up in the index, however old the log's statistics are.
_LATER = f"""
{NET} n, lateral (select {{restored}} as restored offset 0) r, lateral (
    select c.written_at, {{is_same_value}} as is_conflict from amends.changes c
    where ({{is_compared}}) and c.row_hash = amends.hash_row({_IMAGE}, {{keys}}) and c.written_at > {{own_last}}
        and coalesce(pg_partition_root(c.relation), c.relation)::oid = n.relation and {{is_relevant}}
        and not exists (select from amends.closed u where u.tag = c.tag and is_undone and remainder is null)
        and c.tag <> {{tag}}
    offset 0) later
where {{rows}}
"""


@dataclass(frozen=True, slots=True)
class LaterWrites:
    """What other workflows have written to one table's restored rows.

    Attributes:
        conflict: The rows to which they may have written the same value.
        update: The time and the row of their last update of other columns.
    """

    conflict: Violation | None
    update: tuple[datetime, str] | None


def find_later_writes(database: Database, table: Table, tag: str, own_last: datetime | None) -> LaterWrites:
    """Find the writes after `own_last`. Call it once the rows are restored, because no writer is in flight then."""
    loose = names_of(each for each in table.columns if each.is_generated or each.declared == "ignore")
    counters = names_of(each for each in table.columns if each.declared == "counter")
    keys, effect = names_of(table.keys), f"(c.after - coalesce(c.before, '') - {loose})"
    if table.keys:
        is_relevant = (
            f"slice(coalesce(c.after, c.before), {keys}) = slice({_IMAGE}, {keys}) "
            f"and (not ({UPDATED}) or r.restored - c.after <> r.restored)"
        )
        is_compared = f"not ({UPDATED}) or r.restored <> ''"
        is_same_value = f"not ({UPDATED}) or {effect} = '' or r.restored - {effect} <> r.restored"
    else:  # An insertion of the same values is another row.
        is_relevant = "c.operation <> 'I' and coalesce(c.after, c.before) = n.after"
        is_compared, is_same_value = "n.after is not null", "true"
    later = _LATER.format(
        restored=f"n.after - n.before - {loose} - {counters}",
        keys=keys if table.keys else "null",
        own_last=literal(own_last),
        tag=literal(tag),
        rows=table.rows,
        is_compared=is_compared,
        is_relevant=is_relevant,
        is_same_value=is_same_value,
    )
    ids, conflict_at, update_at = fetch_one(
        database,
        "select array_agg(distinct n.id) filter (where is_conflict)::text, max(written_at) filter (where is_conflict), "
        f"max(written_at) from {later}",
    )
    if ids is not None:
        when = format_write_time(conflict_at)
        problem = f"was written again in a workflow, which may have set the same value (last write: {when})"
        return LaterWrites(Violation(ids, problem), None)
    if update_at is None:
        return LaterWrites(None, None)
    query = f"select {table.key_text(_IMAGE)} from {later} and written_at = {literal(update_at)} limit 1"
    return LaterWrites(None, (update_at, table.describe_row(fetch_one(database, query)[0])))

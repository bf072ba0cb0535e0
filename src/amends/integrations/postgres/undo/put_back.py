"""Recognises a transaction whose rows have all been put back outside any workflow.

A counter or any other amount is never back, because others move it too: a credit that has been spent leaves the old
balance. Without a primary key, a changed row would look like a deleted one.
`dry_check.py` decides whether such a transaction counts as undone.

An amount is any numeric column that is not named like an id, so one inside JSON goes unseen. A new row whose key was
changed by hand looks deleted. A failed job has no dry check, so a transaction that was put back opens an incident
there.
"""

from __future__ import annotations

import re
from typing import NamedTuple

from amends.integrations.postgres.database import fetch_one
from amends.integrations.postgres.undo.history import History
from amends.integrations.postgres.undo.tables import DELETED, IMAGE, IN_EFFECT, INSERTED, LOG, NET, Column, names_of

_REFERENCE = re.compile(r"(^id|_id|Id)$")
HAS_NUMBER = "exists (select from each({}) where value ~ '^[-$]*[0-9][0-9.,]*$')"

_COMPARE = f"""
select bool_or(case when {INSERTED} then t.xmin is null and {{keys}} is not null
        else t.xmin is not null and hstore(t.*) @> (n.before - coalesce(n.after, '') - {{loose}}) end is not true),
    bool_or({DELETED} or {{restored}} <> ''),
    bool_or({INSERTED} or {DELETED}),
    bool_or((n.after - n.before) ?| {{counters}} or {HAS_NUMBER.format("n.after - n.before - {no_amounts}")}),
    bool_or({HAS_NUMBER.format("n.after - n.before - {loose}")})
from {NET} n left join {{table}} t on {{matches}} where {{rows}}
"""

# A workflow's write can be undone too, which would bring the change back. A change of key is logged under the new key,
# so it is sought among all newer tags.
_BY_WORKFLOW = f"""
select from {NET} n where {{rows}} and exists (
    select from {LOG} c
    where c.row_hash = amends.hash_row({IMAGE}, {{keys}}) and {{is_later}} and {{of_table}} and {IN_EFFECT} offset 0)
union all (
    select from (
        select slice(n.after, {{keys}}) from {NET} n where {{rows}} and {INSERTED}
        intersect select slice(c.before, {{keys}}) from {LOG} c
        where c.tag > {{tag}} and c.operation = 'U' and {{is_later}} and {{of_table}} and {IN_EFFECT}) moved
    where exists (select from {NET} n where {{rows}} and {INSERTED}))
limit 1
"""


class Comparison(NamedTuple):
    """How a transaction's rows compare with what they were before it.

    Attributes:
        put_back: Whether all rows are back.
        tables: The tables that it has written.
        repeatable: What its undo would write even if someone has compensated it in another way: the
            numbers that it changes, and the tables in which it adds or removes rows.
    """

    put_back: bool = False
    tables: frozenset[str] = frozenset()
    repeatable: frozenset[str] = frozenset()


def compare_with_before(histories: list[History]) -> Comparison:
    """Compare the transaction in `NET`, which has a history for each of its tables."""
    remains = False
    has_effect = False
    repeatable = set()
    for history in histories:
        table = history.table
        query = history.fill(
            _COMPARE,
            matches=table.matches(IMAGE) or "false",
            loose=names_of(each for each in table.columns if each.is_loose),
            counters=names_of(each for each in table.columns if each.declared == "counter"),
            no_amounts=names_of(filter(_is_no_amount, table.columns)),
        )
        differs, is_compared, has_whole_rows, has_amount, has_number = fetch_one(history.database, query)
        remains |= bool(differs or has_amount)
        has_effect |= bool(is_compared)
        if has_whole_rows:
            repeatable.add(table.name)
        if has_amount or has_number:
            repeatable.add(f"a number in {table.name}")
    is_back = has_effect and not remains
    put_back = is_back and not any(each.search(_BY_WORKFLOW) for each in histories)
    return Comparison(put_back, frozenset(each.table.name for each in histories), frozenset(repeatable))


def _is_no_amount(column: Column) -> bool:
    return column.is_loose or column.type.startswith(("text", "character")) or bool(_REFERENCE.search(column.name))

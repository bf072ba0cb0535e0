"""Finds the rows of an undo that have been written again outside any workflow, which the log does not show.

PostgreSQL stores the id of its last writer with each row, so the undo notices such a write even if it changed nothing:

- If the row is exactly as the transaction left it, the writer has probably set the same value, which is a conflict.
  A write after the undo's first conflict counts as an operator's repair instead, so that `retry` can succeed.
- Otherwise the undo runs, keeps the other columns, and names the row in its result.

This needs a primary key. It misses a write that a workflow's write of the row, or a change to the table's definition or
privileges, has followed. After a move by logical replication or a data-only restore, older transactions need
`undo-anyway`, because all their rows have been written again.
"""

from __future__ import annotations

from datetime import datetime

from amends.integrations.postgres.database import Database, literal
from amends.integrations.postgres.undo.tables import NET, UPDATED, Table, names_of, search_log

# A log entry has the id of the subtransaction that wrote its row. A rewrite or a restore of a table gives its rows new
# ids too, but none that is newer than its catalog entry. The undo of a later logged write gives one as well.
_MARK = f"""
with locked as materialized (
    select n.id, t.xmin as writer, t.tableoid as relation, hstore(t.*) = n.after as is_same,
        hstore(t.*) @> ({{restored}}) as is_restorable
    from {{table}} t join {NET} n on {{matches}}
    where {{rows}} and n.after is not null and (not ({UPDATED}) or {{restored}} <> '') for no key update of t)
update {NET} n set is_rewritten = f.is_same and not exists (
    select from amends.closed u where u.tag = {{tag}} and evidence is not null and age(u.xmin) > age(f.writer))
from locked f
where n.id = f.id and f.is_restorable and f.writer not in (select xmin from amends.changes where {{logged}} group by 1)
    and not exists (select from pg_class k where k.oid = f.relation and age(k.xmin) between -1000000 and age(f.writer))
    and not exists (
        select from amends.changes c
        where c.row_hash = amends.hash_row(n.after, {{keys}}) and c.written_at > {{own_last}} and {{is_of_table}}
            and slice(coalesce(c.after, c.before), {{keys}}) = slice(n.after, {{keys}}) offset 0)
returning f.is_same
"""

# A write that changed a row's key is logged under the new key, so only a slower search finds it after its undo.
# It groups instead of joining, because the planner expects few rows and would compare each pair.
_UNMARK_MOVED = f"""
update {NET} set is_rewritten = null where id = any(array(
    select max(id) from (
        select n.id, slice(n.after, {{keys}}) as key from {NET} n where {{rows}} and is_rewritten is not null
        union all
        select null, slice(c.before, {{keys}}) from amends.closed u join amends.changes c using (tag)
        where (u.is_undone or u.tag = {{tag}}) and c.written_at > {{own_last}} and {{is_of_table}}
    ) keys group by key having count(*) > count(id)))
"""


def mark_outside_writes(database: Database, table: Table, tag: str, logged: str, own_last: datetime) -> None:
    """Lock a table's rows and set their `is_rewritten`. Call it before they are restored, which replaces their ids."""
    if not table.keys:
        return
    parts = {
        "table": table.sql,
        "rows": table.rows,
        "keys": names_of(table.keys),
        "matches": table.matches("n.after"),
        "restored": table.restored,
        "is_of_table": f"coalesce(pg_partition_root(c.relation), c.relation)::oid = {table.oid}",
        "tag": literal(tag),
        "logged": logged,
        "own_last": literal(own_last),
    }
    if any(is_same for (is_same,) in search_log(database, _MARK.format(**parts))):
        database.execute(_UNMARK_MOVED.format(**parts))

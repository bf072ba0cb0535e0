"""Finds the rows of an undo that have been written again outside any workflow, which the log does not show.

PostgreSQL stores the id of its last writer with each row, so the undo notices such a write even if it changed nothing.
It is a conflict if it left the row exactly as the transaction did, because it has probably set the same value.

The undo runs instead, and its result names the row and asks for a check, if:

- the write changed another column, even an ignored one. That change is kept.
- the table's definition or privileges have changed since the write, or the table has been rewritten or restored. The
  undo cannot tell such a write from a migration's.
- the write followed an incident about a changed value or a constraint. It counts as an operator's repair, so that
  `retry` can succeed. The repair of an earlier transaction that has had no such incident needs `undo-anyway`.

The undo checks the row's current version, and the one that the next logged write replaced. The undos of later writes
check the versions in between, unless they restore only counters. A write can also go unnoticed if the table has no
primary key, if a workflow has changed the row's key since, or if the writer ran at the same time as an undo of the row.

After a move by logical replication or a data-only restore, older transactions need `undo-anyway`, because all their
rows have been written again.
"""

from __future__ import annotations

from datetime import datetime

from amends.integrations.postgres.database import Database, DatabaseError, fetch_one, literal
from amends.integrations.postgres.undo.tables import INSERTED, NET, UPDATED, Table, is_of_block, names_of, search_log

# A log entry has the id of the subtransaction that wrote its row. Each lock is the one that the restore will take,
# because strengthening it could deadlock with an application. The snapshot is from before the wait for the locks.
_LOCK = f"""
with inserted as (select t.xmin from {{joined}} where {{compared}} and {INSERTED} for update of t),
    updated as (select t.xmin from {{joined}} where {{compared}} and {UPDATED} for no key update of t)
select pg_current_snapshot()::text, count(*) = (select count(*) from {NET} n where {{compared}})
from (table inserted union all table updated) locked where xmin in ({{own_writers}})
"""

_OVERTAKEN = f"""
select from {NET} n where {{compared}} and exists (
    select from amends.changes c where {{of_row}} and {{is_later}} and {{is_own_block}}
        and not pg_visible_in_snapshot(c.transaction, {{snapshot}}) offset 0)
limit 1
"""

# An undo logs nothing, but its rows have older ids than its result in `amends.closed`. Likewise, the rows of a rewrite
# or a restore are no newer than their table's catalog entry.
_MARK = f"""
update {NET} n set is_rewritten = f.is_conflict from (
    select n.id, bool_or(v.image = n.after) as is_same, bool_or(v.image = n.after
        and not exists (
            select from pg_class k where k.oid = t.tableoid and age(k.xmin) between -1000000 and age(v.writer))
        and not exists (
            select from amends.changes c join amends.closed u using (tag)
            where {{of_row}} and ({{is_later}} or tag = {{tag}})
                and u.evidence is not null and not u.is_undone and age(u.xmin) > age(v.writer) offset 0)
    ) as is_conflict
    from {{joined}}, lateral (
        select t.xmin, hstore(t.*), true
        union all (
            select c.replaced, c.before, false from amends.changes c
            where {{of_row}} and {{is_later}} and c.before @> slice(n.after, {{keys}}) order by c.written_at limit 1)
    ) v (writer, image, is_current)
    where {{compared}} and v.image @> ({{restored}}) and v.writer not in ({{own_writers}}) and not exists (
        select from amends.changes c left join amends.closed u using (tag) where {{of_row}} and (
            c.xmin = v.writer
            or u.is_undone and age(u.xmin) < age(v.writer) and (v.is_current or not {{is_later}})
            or v.is_current and tag = {{tag}} and {{is_later}}) offset 0)
    group by 1) f
where n.id = f.id returning f.is_same
"""

# A write that changed a row's key is logged under the new key, so only a slower search finds it after its undo.
# It groups instead of joining, because the planner expects few rows and would compare each pair.
_UNMARK_MOVED = f"""
update {NET} set is_rewritten = null where id = any(array(
    select max(id) from (
        select n.id, slice(n.after, {{keys}}) as key from {NET} n where {{compared}} and is_rewritten is not null
        union all
        select null, slice(c.before, {{keys}}) from amends.closed u join amends.changes c using (tag)
        where (u.is_undone or tag = {{tag}}) and {{is_later}} and {{of_table}}
            and slice(c.before, {{keys}}) <> slice(c.after, {{keys}})
    ) keys group by key having count(*) > count(id)))
"""


def mark_outside_writes(database: Database, table: Table, tag: str, logged: str, own_last: datetime) -> None:
    """Lock a table's rows and set their `is_rewritten`. Call it before they are restored, which replaces their ids.

    Raises:
        DatabaseError: The workflow's agent held one of the rows, and has committed. A later attempt can succeed.
    """
    if not table.keys:
        return
    keys = names_of(table.keys)
    parts = {
        "joined": f"{table.sql} t join {NET} n on {table.matches('n.after')}",
        "compared": f"{table.rows} and ({INSERTED} or {table.restored} <> '')",
        "restored": table.restored,
        "keys": keys,
        "tag": literal(tag),
        "own_writers": f"select xmin from amends.changes where {logged} group by 1",
        "is_own_block": is_of_block(tag),
        "is_later": f"(c.written_at > {literal(own_last)})",
        "of_table": table.entries,
        "of_row": f"c.row_hash = amends.hash_row(n.after, {keys}) and {table.entries} "
        f"and coalesce(c.after, c.before) @> slice(n.after, {keys})",
    }
    snapshot, is_untouched = fetch_one(database, _LOCK.format(**parts))
    if is_untouched:
        return
    if search_log(database, _OVERTAKEN.format(snapshot=literal(snapshot), **parts)):
        raise DatabaseError("a later transaction of the workflow has just committed, and must be undone first")
    if any(is_same for (is_same,) in search_log(database, _MARK.format(**parts))):
        database.execute(_UNMARK_MOVED.format(**parts))

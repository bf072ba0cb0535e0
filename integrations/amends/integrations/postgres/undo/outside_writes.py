"""Finds the rows of an undo that have been written again outside any workflow, which the log does not show.

PostgreSQL stores the id of its writer with each version of a row. amends keeps the ids of workflows and undos, and of
the versions that they replace. So the undo notices an outside write even if it changed nothing. It is a conflict if it
left the row exactly as the transaction did, because it has probably set the same value.

The undo runs instead, and its result names the row and asks for a check, if:

- the write changed another column, even an ignored one. That change is kept.
- another undo has replaced the row since, or has taken back a change of its key. Only the fact of the write is left.
- the table's definition or privileges have changed since the write, or the table has been rewritten or restored. The
  undo cannot tell such a write from a migration's.
- the write followed an incident about a changed value or a constraint. It counts as an operator's repair, so that
  `retry` can succeed. The repair of an earlier transaction that has had no such incident needs `undo-anyway`.

Without a primary key, a row counts as written again if fewer of its copies are amends' own than the undo must delete.

After a move by logical replication or a data-only restore, older transactions need `undo-anyway`, because all their
rows have been written again.
"""

from __future__ import annotations

from datetime import datetime

from amends.integrations.postgres.database import Database, DatabaseError, fetch_one, literal
from amends.integrations.postgres.undo.rows import Rows
from amends.integrations.postgres.undo.tables import INSERTED, NET, UPDATED, is_of_block, names_of, search_log

_COPIES = "pg_temp.amends_copies"

# A log entry has the id of the subtransaction that wrote its row. Each lock is the one that the restore will take,
# because strengthening it could deadlock with an application.
_LOCK = f"""
with inserted as (select t.xmin from {{joined}} where {{rows}} and {INSERTED} for update of t),
    updated as (select t.xmin from {{joined}} where {{rows}} and {UPDATED} for no key update of t)
select count(*) = (select count(*) from {NET} n where {{rows}} and n.after is not null)
from (table inserted union all table updated) locked where xmin in ({{own_writers}})
"""

# This scans the table, so it cannot be part of a statement for `search_log`.
_LOCK_COPIES = f"""
create table {_COPIES} as select id, relation, writer, count(*) as copies from (
    select n.id, t.tableoid as relation, t.xmin as writer from {{joined}} where {{rows}} and {INSERTED} for update of t
) locked group by 1, 2, 3
"""

_OVERTAKEN = f"""
select from {NET} n where {{compared}} and exists (
    select from amends.changes c where {{of_row}} and {{is_later}} and {{is_own_block}}
        and not pg_visible_in_snapshot(c.transaction, {{snapshot}}) offset 0)
limit 1
"""

# The versions are the current one and those that later entries replaced, except those that an entry wrote.
_MARK_VERSIONS = f"""
update {NET} n set is_rewritten = f.is_conflict from (
    select n.id, bool_or(v.is_same and {{is_deliberate}}) as is_conflict
    from {{joined}}, lateral (
        select t.tableoid as relation, writer, bool_or(image = n.after) as is_same from (
            select t.xmin, hstore(t.*)
            union all
            select e.* from amends.changes c, lateral (values (c.replaced, c.before), (c.xmin, null)) e
            where {{of_row}} and {{is_later}}
        ) versions (writer, image)
        where image is null or image @> (({{restored}}) || slice(n.after, {{keys}}))
        group by writer having every(image is not null)
    ) v
    where {{compared}} and t.xmin not in ({{own_writers}}) and {{is_unknown}} group by 1) f
where n.id = f.id
"""

# An insertion of the same values is another row, so it does not count as one of the transaction's copies.
_MARK_COPIES = f"""
update {NET} n set is_rewritten = f.is_conflict from (
    select n.id,
        coalesce(sum(v.copies) filter (where not (is_outside and {{is_deliberate}})), 0) < n.copies as is_conflict
    from {_COPIES} v join {NET} n using (id), lateral (
        select {{is_unknown}} and not exists (
            select from amends.changes c where {{of_row}} and c.operation <> 'I' and c.xmin = v.writer offset 0
        ) as is_outside offset 0) w
    group by n.id having coalesce(sum(v.copies) filter (where not is_outside), 0) < n.copies) f
where n.id = f.id;
drop table {_COPIES}
"""

_MARK_HIDDEN = f"""
update {NET} n set is_rewritten = false where {{compared}} and is_rewritten is null and exists (
    select from amends.hidden_writes h
    where h.row_hash = amends.hash_row(n.after, {{keys}}) and h.relation = {{oid}} and h.replaced_at > {{own_last}}
    offset 0)
"""

# The rows of a rewrite or a restore are no newer than their table's catalog entry.
_IS_DELIBERATE = """
not exists (select from pg_class k where k.oid = v.relation and age(k.xmin) between -1000000 and age(v.writer))
and not exists (
    select from amends.changes c join amends.closed u using (tag)
    where {of_row} and ({is_later} or tag = {tag})
        and u.evidence is not null and not u.is_undone and age(u.xmin) > age(v.writer) offset 0)
"""

_IS_UNKNOWN = """
v.writer not in ({own_writers})
and not exists (select from amends.undo_writers u where u.writer = v.writer::text::bigint offset 0)
"""

# Writers of a row wait for each other, so a logged version is that of the row's latest entry.
_KEEP_CURRENT = f"""
insert into amends.hidden_writes (relation, row_hash, replaced_at)
select {{oid}}, amends.hash_row(n.after, {{keys}}), clock_timestamp()
from {{joined}}, lateral (select t.xmin as writer) v
where {{rows}} and {UPDATED} and {{is_unknown}}
    and v.writer <> (select c.xmin from amends.changes c where {{of_row}} order by c.written_at desc limit 1)
    and exists (select from amends.changes c where {{of_row}} and not ({{logged}}) offset 0)
on conflict do nothing
"""

# A write that changes a row's key is logged under the new one, where the undo of an earlier write does not look. An
# outside write of a row under its new key may concern any of the old ones.
_KEEP_MOVED = f"""
insert into amends.hidden_writes (relation, row_hash, replaced_at)
select {{oid}}, amends.hash_row(n.after, {{keys}}), max(n.written_at)
from (
    select {{old_key}} as after, replaced, max(written_at) as written_at from amends.changes c
    where {{logged}} and {{of_table}} and {{is_move}} and replaced not in ({{own_writers}}) group by 1, 2
) n, lateral (select n.replaced as writer) v
where exists (
    select from amends.changes c where {{of_row}} and c.written_at < n.written_at and not ({{logged}}) offset 0)
group by n.after
having every({{is_unknown}}
        and not exists (select from amends.changes c where {{of_row}} and c.xmin = v.writer offset 0))
    or exists (
        select {{key_of_row}} from {NET} n where {{rows}} and is_rewritten is not null
        intersect select {{new_key}} from amends.changes c where {{logged}} and {{of_table}} and {{is_move}})
on conflict do nothing
"""

_RECOUNTED = f"""
select count(*), min({{key}}) from {{joined}}
where {{rows}} and {UPDATED} and (n.after - n.before) ?| {{counters}} and t.xmin not in ({{own_writers}})
"""


class OutsideWrites:
    """The outside writes to the rows of one transaction in one table. Use it before they are restored.

    Args:
        own_last: The time of the transaction's last write.
    """

    def __init__(self, database: Database, rows: Rows, tag: str, logged: str, own_last: datetime) -> None:
        self._database, self._table = database, rows.table
        table, keys = rows.table, names_of(rows.table.keys) if rows.table.keys else "null"
        key_of = (lambda image: f"slice({image}, {keys})") if table.keys else str
        self._parts = parts = {
            "joined": f"{table.sql} t join {NET} n on {rows.is_as_logged}",
            "oid": str(table.oid),
            "rows": table.rows,
            "compared": f"{table.rows} and ({INSERTED} or {table.restored} <> '')",
            "restored": table.restored,
            "counters": names_of(each for each in table.columns if each.declared == "counter"),
            "keys": keys,
            "key": table.key_text,
            "key_of_row": key_of("n.after"),
            "old_key": key_of("c.before"),
            "new_key": key_of("c.after"),
            "is_move": f"{key_of('c.before')} <> {key_of('c.after')}" if table.keys else "c.before is not null",
            "tag": literal(tag),
            "logged": logged,
            "own_writers": rows.own_writers,
            "own_last": literal(own_last),
            "is_own_block": is_of_block(tag),
            "is_later": f"(c.written_at > {literal(own_last)})",
            "of_table": table.entries,
            "of_row": f"c.row_hash = amends.hash_row(n.after, {keys}) and {table.entries} "
            f"and coalesce(c.after, c.before) @> {key_of('n.after')}",
        }
        parts |= {"is_unknown": _IS_UNKNOWN.format(**parts), "is_deliberate": _IS_DELIBERATE.format(**parts)}

    def mark(self) -> str:
        """Lock the rows and set their `is_rewritten`. Keep for other undos the outside writes that this one will hide.

        Returns:
            The rows whose counters the transaction changed and that have been written again by anyone, or "".

        Raises:
            DatabaseError: The workflow's agent held one of the rows, and has committed. A later attempt can succeed.
        """
        has_key = bool(self._table.keys)
        [snapshot] = fetch_one(self._database, "select pg_current_snapshot()::text")  # from before any wait for a lock
        if has_key:
            [is_untouched] = fetch_one(self._database, _LOCK.format(**self._parts))
        else:
            self._database.execute(_LOCK_COPIES.format(**self._parts))
            is_untouched = False
        if not is_untouched:
            if search_log(self._database, _OVERTAKEN.format(snapshot=literal(snapshot), **self._parts)):
                raise DatabaseError("a later transaction of the workflow has just committed, and must be undone first")
            self._run(_MARK_VERSIONS if has_key else _MARK_COPIES, _MARK_HIDDEN)
        self._run(_KEEP_MOVED)
        if is_untouched or not has_key:
            return ""
        self._run(_KEEP_CURRENT)
        count, key = fetch_one(self._database, _RECOUNTED.format(**self._parts))
        return self._table.describe_row(key) + f" and {count - 1} more" * (count > 1) if count else ""

    def _run(self, *statements: str) -> None:
        search_log(self._database, ";".join(statements).format(**self._parts))

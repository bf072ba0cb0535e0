"""Undoes the logged transactions of a tag, newest first, inside the caller's transaction. Rows stay in the database."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass

from amends.integrations.postgres.database import Database, fetch_one, identifier, literal
from amends.integrations.postgres.undo.constraints import find_violations
from amends.integrations.postgres.undo.rows import Rows
from amends.integrations.postgres.undo.tables import INSERTED, NET, UPDATED, ConflictError, Table, names_of, read_table

_ROUNDS_MAX = 50

_CREATE_NET = f"""
create table {NET} (
    id bigint generated always as identity primary key, relation oid, before hstore, after hstore, copies bigint,
    problem text
) on commit drop
"""

# Images that the transaction both wrote and replaced cancel out, so the order of the log does not matter.
_FILL_NET = f"""
with sums as materialized (
    select image, sum(sign) as copies from amends.changes, lateral (values (before, -1), (after, 1)) v (image, sign)
    where {{logged}} and image is not null group by image having sum(sign) <> 0)
insert into {NET} (relation, before, after, copies)
select {{oid}}, b.image, a.image, abs(coalesce(a.copies, b.copies))
from (select * from sums where copies < 0) b full join (select * from sums where copies > 0) a on {{same}}
"""


@dataclass(frozen=True, slots=True)
class Restored:
    """How many rows an undo has restored, and how many it has left because of a conflict."""

    rows: int = 0
    skipped: int = 0


@dataclass(frozen=True, slots=True)
class _Part:
    """One table's part of a transaction. If a row `may_move`, its change of key is a deletion and an insertion."""

    rows: Rows
    may_move: bool
    was_truncated: bool


def restore(database: Database, tag: str, *, is_forced: bool, skips_conflicts: bool) -> Restored:
    """Restore what was logged under a tag.

    Args:
        is_forced: Overwrite other writers' values. Constraints still hold.
        skips_conflicts: Leave the rows that have a conflict, and those that cannot be restored without them.

    Raises:
        ConflictError: The caller must roll back.
    """
    # Triggers and cascades have had their effect, which is in the log too, so they must not run again.
    database.execute("set local session_replication_role = replica")
    database.execute(_CREATE_NET)
    of_tag, total = f"tag = {literal(tag)}", Restored()
    query = f"select distinct transaction::text::numeric from amends.changes where {of_tag} order by 1 desc"
    for (transaction,) in database.execute(query).fetchall():
        database.execute(f"truncate {NET}")
        logged = f"{of_tag} and transaction = '{transaction}'"
        parts = list(_load_parts(database, logged, stops=not skips_conflicts))
        database.execute(f"analyze {NET}")
        for part in parts if is_forced else ():
            part.rows.overrule()
        _restore_parts(database, parts, is_forced=is_forced, skips_conflicts=skips_conflicts)
        for part in parts:
            if part.was_truncated:
                _advance_sequences(database, part.rows.table)
        counts = "coalesce(sum(copies) filter (where problem is {}), 0)::bigint"
        rows, skipped = fetch_one(database, f"select {counts.format('null')}, {counts.format('not null')} from {NET}")
        total = Restored(total.rows + rows, total.skipped + skipped)
    return total


def _load_parts(database: Database, logged: str, *, stops: bool) -> Iterator[_Part]:
    """Write the net effect of one transaction to `NET`."""
    query = f"""
        select coalesce(pg_partition_root(relation), relation)::oid, array_agg(relation::oid)::text, bool_or(truncated)
        from (select relation, bool_or(operation = 'T') as truncated from amends.changes where {logged} group by 1) c
        group by 1 order by 1"""
    for oid, relations, was_truncated in database.execute(query).fetchall():
        # The table's definition must not change between here and the commit.
        database.execute(f"lock table {read_table(database, oid).sql} in row exclusive mode")
        table = read_table(database, oid)
        own, keys = f"{logged} and relation::oid = any('{relations}'::oid[])", names_of(table.keys)
        # An image may lack a key column that was added later. Such a row matches nothing, and so has a conflict.
        same = f"slice(b.image, {keys}) = slice(a.image, {keys}) and b.image ?& {keys}" if table.keys else "false"
        database.execute(_FILL_NET.format(logged=own, oid=oid, same=same))
        moved = (
            f"select exists (select from amends.changes where {own} and slice(before, {keys}) <> slice(after, {keys}))"
        )
        may_move = not stops and (table.is_partitioned or not table.keys or fetch_one(database, moved)[0])
        yield _Part(Rows(database, table, stops=stops), may_move, was_truncated)


def _restore_parts(database: Database, parts: list[_Part], *, is_forced: bool, skips_conflicts: bool) -> None:
    """Restore the rows. When skipping, start again without those that turn out to break a constraint."""
    for _ in range(_ROUNDS_MAX):
        database.execute("savepoint amends_round")
        for part in parts:
            part.rows.restore()
            if not skips_conflicts:
                _require_no_problem(part)
        marks = []
        for part in parts:
            table = part.rows.table
            for violation in find_violations(database, table, is_forced=is_forced):
                problem = literal(violation.problem)
                marks.append(f"update {NET} set problem = {problem} where id = any('{violation.ids}'::bigint[])")
                if not skips_conflicts:
                    database.execute(marks[-1])
                    _require_no_problem(part)
            if part.may_move and _is_half_moved(database, table):
                marks.append(f"update {NET} n set problem = 'moved' where {table.rows} and not ({UPDATED})")
        if not marks:
            return
        database.execute("rollback to savepoint amends_round")
        for mark in marks:
            database.execute(mark)
    raise ConflictError("too many rows depend on each other to restore only some of them")


def _require_no_problem(part: _Part) -> None:
    if (problem := part.rows.describe_problem()) is not None:
        raise ConflictError(problem)


def _is_half_moved(database: Database, table: Table) -> bool:
    """Return whether a row that has changed its key may now exist under both keys, or under neither."""
    query = f"""
        select bool_or({INSERTED} and problem is not null) and bool_or(n.after is null and problem is null)
            or bool_or({INSERTED} and problem is null) and bool_or(n.after is null and problem is not null)
        from {NET} n where n.relation = {table.oid}"""
    return bool(fetch_one(database, query)[0])


def _advance_sequences(database: Database, table: Table) -> None:
    """Move a table's sequences past its restored rows, since TRUNCATE may have restarted them."""
    query = f"""
        select attname::text, seqrelid::regclass::text from pg_attribute
        join pg_sequence on seqrelid = pg_get_serial_sequence({literal(table.name)}, attname)::regclass
        where attrelid = {table.oid} and attnum > 0 and not attisdropped and seqincrement > 0"""
    for name, sequence in database.execute(query).fetchall():
        highest = f"max({identifier(name)})::bigint"
        database.execute(
            f"select setval({literal(sequence)}, {highest}) from {table.sql} "
            f"having {highest} >= (select last_value from {sequence})"
        )

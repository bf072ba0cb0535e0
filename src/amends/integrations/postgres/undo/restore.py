"""Undoes the logged transactions of a tag, newest first, inside the caller's transaction. Rows stay in the database.

The undo restores a transaction's net effect, all or nothing, and the newest transaction first. It compares only the
columns that the transaction changed. A conflict opens a `changed_since` incident. That names a few rows of the first
table with a conflict, and further rows and tables may have one too. The incident takes these decisions:

- `retry` checks again.
- `undo-anyway`, with `--accept-risk`, overwrites the values that other writers had set in the named table when the
  incident opened. It does not bring back rows that they deleted, or break a constraint. Any other obstacle opens the
  incident again.
- `edit-args`, with `--arguments '{"skip_conflicts": true}'`, restores only the rows without a conflict. The incident
  opens again for the rest, which you accept or repair. Check any totals that counted them.
- `accept-loss` leaves the whole transaction in place.

To see the old and the written values, take the `tag` from the step's arguments, and run `select before, after
from amends.changes where tag = '...'`.

If the transaction updated or deleted rows, an earlier one may hold their last copy, so it gets an `undo_withheld`
incident. That closes by itself once the conflict is undone. After `accept-loss`, it needs a decision of its own.
"""

from __future__ import annotations

import functools
from collections.abc import Callable, Collection, Iterator, Mapping
from dataclasses import dataclass, field
from operator import itemgetter

from amends.integrations.postgres.database import Database, fetch_one, identifier, literal
from amends.integrations.postgres.undo.constraints import Violation, add_swapped_twins, find_violations, list_unchecked
from amends.integrations.postgres.undo.counters import describe_recounted
from amends.integrations.postgres.undo.history import History
from amends.integrations.postgres.undo.later_writes import LaterWrites, find_later_writes
from amends.integrations.postgres.undo.log import LogView
from amends.integrations.postgres.undo.outside_writes import mark_outside_writes
from amends.integrations.postgres.undo.put_back import Comparison, compare_with_before
from amends.integrations.postgres.undo.rows import Rows
from amends.integrations.postgres.undo.tables import (
    IMAGE,
    LOG,
    NET,
    ConflictError,
    DefinitionError,
    Table,
    has_tag,
    names_of,
    require_overruled,
)
from amends.integrations.postgres.undo.unique_values import mark_names_in_use, require_unnamed
from amends.schemas.rules.undo_requests import DryCheck
from amends.tools.runner import is_dry_check

_ROUNDS_MAX = 50
_MOVED = "may be the same row as one that has a conflict"

_FILLED = 'Use undo-anyway to leave it, or give all values in one edit-args: {"values": {"TABLE.COLUMN": 1}}'
_MISSED = "undo-anyway restores the old values as they were. Then apply the migration to them yourself"
_UNCHECKED = "If the old rows would still meet it, use undo-anyway"

_CREATE_NET = f"""
create table {NET} (
    id bigint generated always as identity primary key, relation oid, before hstore, after hstore, copies bigint,
    is_moved boolean default false, is_rewritten boolean, is_recounted boolean, problem text
) on commit drop
"""

# Images that the transaction both wrote and replaced cancel out, so the order of the log does not matter.
_FILL_NET = f"""
with sums as materialized (
    select image, sum(sign) as copies from {LOG}, lateral (values (before, -1), (after, 1)) v (image, sign)
    where {{logged}} and image is not null group by image having sum(sign) <> 0)
insert into {NET} (relation, before, after, copies)
select {{oid}}, b.image, a.image, abs(coalesce(a.copies, b.copies))
from (select * from sums where copies < 0) b full join (select * from sums where copies > 0) a on {{same}}
"""


@dataclass(frozen=True, slots=True)
class Restored:
    """How many rows an undo has restored, and how many it has left because of a conflict, such as `example`.

    `updated` names the restored rows that other writers have updated since, for each table. `recounted` names those
    that had a counter to restore. `comparison` is made only with `accepts_put_back`.
    """

    rows: int = 0
    skipped: int = 0
    example: ConflictError | None = None
    updated: tuple[str, ...] = ()
    recounted: tuple[str, ...] = ()
    comparison: Comparison = field(default_factory=Comparison)

    @property
    def is_plain(self) -> bool:
        """Whether there is no sign of another writer."""
        return not (self.updated or self.recounted or self.comparison.put_back)


@dataclass(frozen=True, slots=True)
class _Part:
    """One table's part of a transaction."""

    rows: Rows
    was_truncated: bool
    is_forced: bool  # other writers' values are overwritten


@dataclass(frozen=True, slots=True)
class Decisions:
    """What operators, or the application's request, have decided about an undo.

    Attributes:
        overruled: The `checks` of the conflicts to disregard. Constraints still hold.
        skips_conflicts: Leave the rows that have a conflict, and those that cannot be restored without them.
        values: What to restore instead of the log's values, by "table.column".
        accepts_put_back: Restore nothing if the tag has one transaction, and that has been put back.
        check: What a dry check is told of the calls that stay.
    """

    overruled: Collection[str] = ()
    skips_conflicts: bool = False
    values: Mapping[str, str | None] = field(default_factory=dict[str, str | None])
    accepts_put_back: bool = False
    check: DryCheck = field(default_factory=DryCheck)


def prepare_restore(database: Database) -> LogView:
    """Create what all restores of a transaction share, because each new object holds locks until the end."""
    # Triggers and cascades have had their effect, which is in the log too, so they must not run again.
    database.execute("set local session_replication_role = replica")
    database.execute(_CREATE_NET)
    return LogView(database)


def restore(view: LogView, tag: str, decisions: Decisions, *earlier: str) -> Restored:
    """Restore what was logged under a tag. With `earlier` tags, all count as one transaction (see `together.py`).

    Raises:
        ConflictError: The caller must roll back.
    """
    database = view.database
    of_tag = has_tag([tag, *earlier])
    tables = view.open(of_tag, decisions.overruled)
    known = {f"{table.name}.{column.name}" for table in tables.values() for column in table.columns}
    if unknown := sorted(decisions.values.keys() - known):
        raise DefinitionError(f'"values" names {unknown[0]}, which is no column of the tables that were written')
    of_tag += " and relation is not null"
    total = Restored()
    query = f"select transaction, max(written_at) from {LOG} where {of_tag} group by 1 order by 1 desc"
    transactions = database.execute(query).fetchall()
    if earlier:  # whatever others have written since the oldest counts as later
        transactions = [min(transactions, key=itemgetter(1))]
    for transaction, last_write in transactions:
        database.execute(f"truncate {NET}")
        logged = of_tag if earlier else f"{of_tag} and transaction = '{transaction}'"
        parts = list(_load_parts(database, logged, tables, decisions))
        database.execute(f"analyze {NET}")
        filled = [text for part in parts for text in part.rows.fill_new_columns(decisions.values)]
        missed = [text for part in parts for text in part.rows.list_backfills(decisions.values)]
        require_overruled(filled + missed, decisions.overruled, _FILLED if filled else _MISSED)
        require_overruled(
            list_unchecked(database, (part.rows.table for part in parts)), decisions.overruled, _UNCHECKED
        )
        histories = [History(database, part.rows, tag, logged, last_write) for part in parts]
        comparison = compare_with_before(histories) if decisions.accepts_put_back else Comparison()
        if comparison.put_back and len(transactions) == 1:
            return Restored(comparison=comparison)
        for part, history in zip(parts, histories, strict=True):
            mark_outside_writes(history)
            if part.is_forced:
                part.rows.overrule()
            else:
                mark_names_in_use(database, part.rows.table)
        find_later = functools.partial(find_later_writes, database, tag=tag, own_last=last_write)
        updated = _restore_parts(database, parts, logged, find_later, skips_conflicts=decisions.skips_conflicts)
        for part in parts:
            if part.was_truncated:
                _advance_sequences(database, part.rows.table)
        counts = "coalesce(sum(copies) filter (where problem is {}), 0)::bigint"
        rows, skipped = fetch_one(database, f"select {counts.format('null')}, {counts.format('not null')} from {NET}")
        conflicts = filter(None, (part.rows.find_conflict() for part in parts if skipped))
        recounted = (describe_recounted(database, part.rows.table) for part in parts)
        total = Restored(
            total.rows + rows,
            total.skipped + skipped,
            total.example or next(conflicts, None),
            (*total.updated, *filter(None, updated)),
            (*total.recounted, *filter(None, recounted)),
            Comparison(
                tables=total.comparison.tables | comparison.tables,
                repeatable=total.comparison.repeatable | comparison.repeatable,
            ),
        )
    return total


def _load_parts(database: Database, logged: str, tables: Mapping[int, Table], decisions: Decisions) -> Iterator[_Part]:
    """Write the net effect of one transaction to `NET`."""
    query = f"""
        select coalesce(pg_partition_root(relation), relation)::oid, array_agg(relation::oid)::text, bool_or(truncated)
        from (select relation, bool_or(operation = 'T') as truncated from {LOG} where {logged} group by 1) c
        group by 1 order by 1"""
    for oid, relations, was_truncated in database.execute(query).fetchall():
        table = tables[oid]
        own = f"{logged} and relation::oid = any('{relations}'::oid[])"
        keys = names_of(table.keys)
        # An image may lack a key column that was added later. Such a row matches nothing, and so has a conflict.
        same = f"slice(b.image, {keys}) = slice(a.image, {keys}) and b.image ?& {keys}" if table.keys else "false"
        database.execute(_FILL_NET.format(logged=own, oid=oid, same=same))
        if decisions.check.kept_names or decisions.check.kept_tags:
            require_unnamed(database, table, decisions.check)
        rows = Rows(database, table, logged, stops=not decisions.skips_conflicts)
        is_forced = bool(decisions.overruled) and rows.name_check() in decisions.overruled
        if not is_forced:
            add_swapped_twins(database, table, own)
        if is_forced or decisions.skips_conflicts:
            _mark_moved(database, table, own)
        yield _Part(rows, was_truncated, is_forced)


def _mark_moved(database: Database, table: Table, logged: str) -> None:
    """Mark the rows whose key may have changed. Restoring only some of them could duplicate or lose a row.

    Without a primary key, the whole row is the key. A move between partitions is logged as a deletion and an insertion.
    """
    log = f"{LOG} where {logged}"
    keys = names_of(table.keys or table.columns)
    is_move = f"slice(before, {keys}) <> slice(after, {keys})"
    query = f"select bool_or(operation = 'I') and bool_or(operation = 'D') from {log}"
    if table.is_partitioned and fetch_one(database, query)[0]:
        is_move += " or operation in ('I', 'D')"
    moved = f"select unnest(array[slice(before, {keys}), slice(after, {keys})]) from {log} and ({is_move})"
    own = f"slice({IMAGE}, {keys})"
    database.execute(f"update {NET} n set is_moved = true where {table.rows} and {own} in ({moved})")


def _restore_parts(
    database: Database,
    parts: list[_Part],
    logged: str,
    find_later: Callable[[Table], LaterWrites],
    *,
    skips_conflicts: bool,
) -> list[str]:
    """Restore the rows, and return each table's `LaterWrites.updated`.

    When skipping, start again without the rows that turn out to break a constraint or to have been written again.
    """
    for _ in range(_ROUNDS_MAX):
        database.execute("savepoint amends_round")
        marks = []
        updated = []
        for part in parts:
            part.rows.restore()
            later = find_later(part.rows.table)
            updated.append(later.updated)
            for conflict in () if part.is_forced else later.conflicts:
                marks.append(_build_mark(conflict))
                if not skips_conflicts:
                    database.execute(marks[-1])
            if not skips_conflicts:
                _require_no_problem(part)
        for part in parts:
            table = part.rows.table
            for violation in find_violations(database, table, logged, is_forced=part.is_forced):
                marks.append(_build_mark(violation))
                if not skips_conflicts:
                    database.execute(marks[-1])
                    _require_no_problem(part)
            moved = f"n.relation = {table.oid} and is_moved"
            outcomes = f"select count(distinct problem is null) from {NET} n where {moved}"
            if skips_conflicts and fetch_one(database, outcomes)[0] > 1:
                marks.append(f"update {NET} n set problem = '{_MOVED}' where {moved}")
        if not marks:
            database.execute("release savepoint amends_round")  # an open one holds a lock
            return updated
        database.execute("rollback to savepoint amends_round")
        for mark in marks:
            database.execute(mark)
    raise ConflictError("too many rows depend on each other to restore only some of them")


def _build_mark(violation: Violation) -> str:
    return f"update {NET} set problem = {literal(violation.problem)} where id = any('{violation.ids}'::bigint[])"


def _require_no_problem(part: _Part) -> None:
    if (conflict := part.rows.find_conflict()) is not None:
        raise conflict


def _advance_sequences(database: Database, table: Table) -> None:
    """Move a table's sequences past its restored rows, since TRUNCATE may have restarted them."""
    if is_dry_check():  # no rollback resets a sequence
        return
    query = f"""
        select attname::text, seqrelid::regclass::text, seqincrement > 0 from pg_attribute
        join pg_sequence on seqrelid = pg_get_serial_sequence({literal(table.name)}, attname)::regclass
        join pg_type y on y.oid = atttypid
        where attrelid = {table.oid} and attnum > 0 and not attisdropped and typcategory = 'N'"""
    for name, sequence, is_rising in database.execute(query).fetchall():
        last = f"{'max' if is_rising else 'min'}({identifier(name)})::bigint"
        database.execute(
            f"select setval({literal(sequence)}, {last}) from {table.sql} "
            f"having {last} {'>=' if is_rising else '<='} (select last_value from {sequence})"
        )

"""Presents the log as if its entries had been written to the tables as they are now.

The view `LOG` gives each image the current names, types and columns, so no other part of an undo knows of migrations.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Iterator, Sequence
from dataclasses import dataclass, field, replace

import msgspec

from amends.integrations.postgres.database import Database, fetch_one, literal
from amends.integrations.postgres.installation import read_sql
from amends.integrations.postgres.undo.copies import LogTables, localize_log
from amends.integrations.postgres.undo.migrations import Field, Shape, Source, list_differences, trace_columns
from amends.integrations.postgres.undo.tables import LOG, Column, Table, read_definition, require_overruled

_ROOT = "coalesce(pg_partition_root({0}), {0})::oid"
_WRITTEN = f"""
select distinct {_ROOT.format("relation")}, {{shape}}, akeys(coalesce(before, after)) from {{entries}}
where {{of_tag}} order by 1, 2
"""
_SHAPES = """
select id, definition || jsonb_build_object('casts', casts) from {shapes}
where relation = (select relation from {shapes} where id = {id}) order by id desc
"""
_FIND = f"""
select (select oid from pg_class where oid = {{oid}}), {_ROOT.format("c.oid::regclass")}, relkind in ('r', 'p')
from (select to_regclass({{name}})) t (named) left join pg_class c on c.oid = named
"""
_IS_WATCHED = "select is_watched from amends.watch"

# Without a shape, the catalog shows only what has been touched since the write.
_NEWER = """
select what from (
    select 'the column ' || attname || ' of ' || {name} || ' has been altered', xmin from pg_attribute
    where attrelid = {oid} and attname::text = any({names}::text[])
    union all select 'the trigger ' || tgname || ' of ' || {name} || ' is new or has changed', xmin from pg_trigger
    where tgrelid = {oid} and not tgisinternal and not starts_with(tgname, 'amends_')
    union all select 'the table ' || {name} || ' may have been renamed', xmin from pg_type where typrelid = {oid}
) t (what, writer)
where age(writer) between -1000000 and (select age(xmin) - 1 from amends.changes where {of_tag} limit 1)
"""


@dataclass(slots=True)
class _Reading:
    """What is known so far about a tag's entries. `cases` has the SQL for columns of `LOG`, by condition."""

    database: Database
    of_tag: str
    has_shapes: bool
    log: LogTables
    tables: dict[int, Table] = field(default_factory=dict)
    cases: defaultdict[str, dict[str, str]] = field(default_factory=lambda: defaultdict(dict))

    @property
    def shape(self) -> str:
        return "coalesce(shape, 0)" if self.has_shapes else "0::bigint"


class LogView:
    """Keeps `LOG` fit for one tag after another, within one transaction."""

    def __init__(self, database: Database) -> None:
        self.database = database
        [self._has_shapes] = fetch_one(database, "select to_regclass('amends.shapes') is not null")
        self._log = localize_log(database)
        self.forget()

    def forget(self) -> None:
        """Read definitions again. The end of a transaction or a savepoint's rollback has released their locks."""
        read_definition.cache_clear()
        self._columns = ""

    def open(self, of_tag: str, overruled: Collection[str]) -> dict[int, Table]:
        """Define `LOG`, lock the definitions of the tables to which a tag's entries belong now, and return them by oid.

        Raises:
            DefinitionError: A table has changed in a way that is neither understood nor overruled.
        """
        reading = _Reading(self.database, of_tag, self._has_shapes, self._log)
        query = _WRITTEN.format(shape=reading.shape, entries=reading.log.entries, of_tag=reading.of_tag)
        written = self.database.execute(query).fetchall()
        require_overruled([text for each in written for text in _read_table(reading, *each)], overruled)

        def choose(name: str) -> str:
            branches = " ".join(f"when {condition} then {value}" for condition, value in reading.cases[name].items())
            return f"case {branches} else {name} end as {name}" if branches else name

        columns = f"{choose('relation')}, {choose('before')}, {choose('after')}"
        if columns != self._columns:
            self.database.execute(
                f"create or replace view {LOG} as select xmin, tag, transaction, operation, row_hash, replaced, "
                f"written_at, {columns} from {reading.log.entries}"
            )
            self._columns = columns
        return reading.tables

    def drop(self) -> None:
        """Call this before a commit, because a pooler may keep the session."""
        self.database.execute(f"drop view {LOG}")


def _read_table(reading: _Reading, oid: int, shape_id: int, names: list[str]) -> Iterator[str]:
    """Add one table's entries of one shape to the reading, and yield its differences."""
    database = reading.database
    of_table = f"{_ROOT.format('relation')} = {oid}"
    found = database.execute(_SHAPES.format(shapes=reading.log.shapes, id=shape_id)).fetchall() if shape_id else []
    shapes = {id: msgspec.convert(definition, Shape) for id, definition in found}
    old = shapes.get(shape_id)
    for name in dict.fromkeys(it.name for id, it in reversed(shapes.items()) if id >= shape_id) or [None]:
        own, named, is_table = fetch_one(database, _FIND.format(oid=oid, name=literal(name)))
        if named not in (None, own):  # another object has one of the names that the table has had since
            break
    has_left = old is not None and named == old.oid != oid  # the entries are a former partition's
    if (target := None if has_left else named if is_table else own) != oid:
        reading.cases["relation"][of_table] = f"{literal(target)}::regclass"
    if target is None:
        subject = f"the table {name or 'that the transaction wrote to'}"
        yield f"a partition of {subject} has been detached or dropped" if has_left else f"{subject} has been dropped"
        return
    table, current = _lock_table(reading, target)
    if named not in (None, own):
        what = "another table now, which the undo would write to" if is_table else "a view or another object now"
        yield f"the name {name} belongs to {what}"
    if old is None or {each.name for each in old.columns} != set(names):  # from 0.4.0, or from an older snapshot
        known = {each.name: each for each in current.columns}
        gone = Field(0, "", "", "", "", is_key=False, is_generated=False, declared="", initial=None)
        columns = tuple(known.get(name) or msgspec.structs.replace(gone, name=name) for name in names)
        old = msgspec.structs.replace(current, columns=columns, oid=0)
        query = _NEWER.format(name=literal(table.name), oid=target, names=literal(names), of_tag=reading.of_tag)
        yield from (text for (text,) in database.execute(query).fetchall())
        shapes = {shape_id: old}
    for count, (id, shape) in enumerate(shapes.items(), 1):
        sources = trace_columns([current, *list(shapes.values())[:count]])
        condition = f"{reading.shape} = {id} and {of_table}"
        for image in ("before", "after"):
            if (translated := _translate(image, shape, current, sources)) != image:
                reading.cases[image][condition] = translated
        if id == shape_id:
            yield from list_differences(shape, current, sources, table.name)
            backfill = max((later for later, it in shapes.items() if later > id and it.is_backfill), default=0)
            traced = _with_sources(table.columns, sources, shape)
            reading.tables[target] = replace(table, columns=traced, backfill_ns=table.backfill_ns or backfill)


def _lock_table(reading: _Reading, oid: int) -> tuple[Table, Shape]:
    """Return a table and its definition, which then cannot change before the commit."""
    database = reading.database
    name, kind = fetch_one(database, f"select oid::regclass::text, relkind from pg_class where oid = {oid}")
    database.execute(f"lock table {Table(oid, name, kind == 'p', ()).sql} in row exclusive mode")  # as any write does
    query = f"select found.* from (select {oid}::oid) wanted (relation), lateral ({read_sql('describe')}) found"
    is_watched = reading.has_shapes and read_definition(database, _IS_WATCHED)[0][0]
    [(definition,)] = read_definition(database, query)
    shape = msgspec.convert(definition | {"casts": {} if is_watched else None}, Shape)
    columns = tuple(Column(it.name, it.cast, it.is_generated, it.is_key, it.declared) for it in shape.columns)
    return reading.tables.setdefault(oid, Table(oid, name, kind == "p", columns)), shape


def _with_sources(columns: Sequence[Column], sources: dict[str, Source], old: Shape) -> tuple[Column, ...]:
    """The images lack a key column that is new, so rows are then found by the old key, if all of it is left."""
    if any(each.is_key and sources[each.name].is_new for each in columns):
        keys = {name for name, each in sources.items() if each.oldest.is_key and not each.is_new}
        is_whole = len(keys) == sum(each.is_key for each in old.columns)
        columns = [replace(each, is_key=is_whole and each.name in keys) for each in columns]
    return tuple(_with_source(each, sources[each.name]) for each in columns)


def _with_source(column: Column, source: Source) -> Column:
    """A declaration names a column, and would not apply after a rename."""
    if source.is_new:
        return replace(column, is_new=True, initial=source.oldest.initial, had_default=source.oldest.has_default)
    return replace(column, declared=column.declared or source.oldest.declared * (not source.conversion))


def _translate(image: str, old: Shape, current: Shape, sources: dict[str, Source]) -> str:
    """Return the SQL that makes an image of the shape `old` current."""
    values = {}
    unchanged = set()
    for now in current.columns:
        oldest, is_new, conversion = sources[now.name]
        value = literal(oldest.initial) if is_new else f"({image} -> {literal(oldest.name)})"
        if now.type != oldest.type and now.type.startswith("numeric") and not conversion:  # 1.5 is 1.50 now
            values[now.name] = f"{value}::{now.type}::text"
        elif not is_new and now.name == oldest.name:
            unchanged.add(now.name)
        elif not (is_new and now.is_generated):
            values[now.name] = value
    removed = [each.name for each in old.columns if each.name not in unchanged]
    added = f"hstore({literal(list(values))}::text[], array[{', '.join(values.values())}]::text[])"
    return f"({image} - {literal(removed)}::text[]) || {added}" if removed or values else image

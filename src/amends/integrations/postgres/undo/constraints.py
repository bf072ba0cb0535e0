"""Checks the constraints that replica mode switches off, for the rows that an undo has just touched.

The database still checks NOT NULL, CHECK, and the unique and exclusion constraints that are not deferrable. This module
checks the deferrable ones, and foreign keys that compare by equality. Any other constraint holds the undo.

A constraint trigger and a foreign key with `PERIOD` are such constraints, so an undo on their table waits for an
operator. A trigger holds only an undo that would fire it: one on INSERT does not hold the removal of a row.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from dataclasses import dataclass

from amends.integrations.postgres.database import Database, fetch_one, identifier, literal
from amends.integrations.postgres.undo.tables import INSERTED, LOG, NET, Column, Table, names_of, read_definition
from amends.tools.runner import is_dry_check

_NAMES = """array(
    select attname::text from unnest({0}) with ordinality k (number, place)
    join pg_attribute on attrelid = {1} and attnum = number order by place)"""
_ROOT = "coalesce(pg_partition_root(relation), relation)::oid"
_TABLE = "(select case when relkind = 'p' then '' else 'only ' end || oid::regclass from pg_class where oid = {0})"
_CONSTRAINTS = f"""
with tree (oid) as (select {{oid}}::oid union select relid from pg_partition_tree({{oid}}))
select conname::text, contype, {_TABLE.format("conrelid")}, {_TABLE.format("confrelid")},
    {_NAMES.format("conkey", "conrelid")}, {_NAMES.format("confkey", "confrelid")},
    conrelid in (table tree), confrelid in (table tree), confmatchtype = 'f',
    array(select pg_get_indexdef(conindid, place, false) from generate_series(1, indnkeyatts) place),
    array(select format('operator(%s.%s)', oprnamespace::regnamespace, oprname)
        from unnest(conexclop) with ordinality k (number, place) join pg_operator o on o.oid = number order by place),
    coalesce(pg_get_expr(indpred, indrelid), 'true'), indnullsnotdistinct,
    coalesce(pg_partition_root(conrelid), conrelid)::oid
from pg_constraint join pg_index on indexrelid = conindid
where conparentid = 0 and (conrelid in (table tree) or confrelid in (table tree))
    and (contype = 'f' or condeferrable and contype in ('p', 'u', 'x'))
order by 1
"""
# `conperiod` exists from PostgreSQL 18 on. A partition's copy of a constraint has the same name and root.
UNCHECKED = """
select distinct coalesce(pg_partition_root(relation), relation::regclass) as relation, conname::text as name,
    coalesce((select bit_or(tgtype) from pg_trigger where tgconstraint = c.oid and contype = 't'), -1) as events
from pg_constraint c, unnest(array[conrelid, confrelid]) relation
where relation <> 0 and conparentid = 0 and not case
    when contype in ('c', 'n') then true
    when contype in ('p', 'u', 'x') then not condeferrable or to_jsonb(c) ->> 'conperiod' is distinct from 'true'
    when contype = 'f' then '=' = all(select oprname from pg_operator where oid = any(conpfeqop))
    when contype = 't' then not exists (select from pg_trigger where tgconstraint = c.oid and tgenabled = 'O')
    else false end
"""
"""The query for the constraints that neither the database nor amends checks in an undo, with their tables."""
# The bits of `tgtype` for an undo's DELETE (8), INSERT (4) and UPDATE (16). A changed key is both of the first two.
_UNDO_EVENTS = f"""
select case when bits & 12 = 12 then 28 else coalesce(bits, 28) end from (
    select bit_or(case when {INSERTED} then 8 when n.after is null then 4 else 16 end) as bits
    from {NET} n where n.relation = u.relation) net
"""


@dataclass(frozen=True, slots=True)
class Violation:
    """Rows of `NET` whose restoration has broken a constraint. `ids` is the text of an SQL array."""

    ids: str
    problem: str


@dataclass(frozen=True, slots=True)
class _Constraint:
    """A row of `_CONSTRAINTS`. The fields from `expressions` to `are_nulls_equal` describe the constraint's index."""

    name: str
    kind: str
    child: str
    parent: str
    own: list[str]
    referenced: list[str]
    is_child: bool
    is_parent: bool
    is_match_full: bool
    expressions: list[str]
    operators: list[str]
    predicate: str
    are_nulls_equal: bool
    child_oid: int


def list_unchecked(database: Database, tables: Iterable[Table]) -> Iterator[str]:
    """Yield a sentence for each constraint on these tables that restoring `NET` could break without noticing."""
    names = {table.oid: table.name for table in tables}
    query = f"select relation::oid, name from ({UNCHECKED}) u where relation = any({literal(list(names))}::oid[])"
    for oid, name in database.execute(f"{query} and events & ({_UNDO_EVENTS}) <> 0 order by 1, 2").fetchall():
        yield f"an undo cannot check the constraint {name} for {names[oid]}"


def find_violations(database: Database, table: Table, logged: str, *, is_forced: bool) -> Iterator[Violation]:
    """Yield the broken foreign keys from and to a table, and its broken deferrable constraints.

    Args:
        logged: The condition for the transaction's rows in the log.
        is_forced: Allow a reference that is valid, but now leads to another row.
    """
    for row in read_definition(database, _CONSTRAINTS.format(oid=table.oid)):
        each = _Constraint(*row)
        checks = [*(_check_reference(table, each) if each.kind == "f" else _check_index(database, table, each))]
        if each.is_parent and not is_forced:
            checks += _check_swapped_keys(database, table, each, logged)
        for rows, problem in checks:
            if (ids := fetch_one(database, f"select array_agg(distinct n.id)::text from {rows}")[0]) is not None:
                yield Violation(ids, problem)


def _check_index(database: Database, table: Table, constraint: _Constraint) -> Iterator[tuple[str, str]]:
    """Yield the restored rows that collide with another row under a deferrable unique or exclusion constraint."""
    restored = f"{table.rows} and n.before is not null"
    if constraint.kind != "x":
        restored += f" and {_differs([each for each in table.columns if each.name in constraint.own])}"
    if not fetch_one(database, f"select exists (select from {NET} n where {restored})")[0]:
        return
    if not is_dry_check():
        database.execute(f"lock table {constraint.child} in share row exclusive mode")  # waits for uncommitted rows
    shape = f"(select akeys(before) from {NET} n where {restored} limit 1)"
    same = table.matches("n.before") or f"slice(hstore(t.*), {shape}) = n.before"
    values = ", ".join(f"{each} as v{at}" for at, each in enumerate(constraint.expressions))
    entries = f"(select tableoid, ctid, {values} from {constraint.child} where {constraint.predicate})"
    collides = " and ".join(
        f"(a.v{at} {operator} b.v{at}"
        + (f" or num_nulls(a.v{at}, b.v{at}) = 2)" if constraint.are_nulls_equal else ")")
        for at, operator in enumerate(constraint.operators or ["="] * len(constraint.expressions))
    )
    own = f"lateral (select * from {entries} e where e.ctid = t.ctid and e.tableoid = t.tableoid offset 0) a"
    other = f"select from {entries} b where {collides} and (a.tableoid, a.ctid) <> (b.tableoid, b.ctid)"
    yield (
        f"{NET} n join {table.sql} t on {same}, {own} where {restored} and exists ({other})",
        f"would violate the constraint {constraint.name} on {', '.join(constraint.expressions)}",
    )


def _check_reference(table: Table, constraint: _Constraint) -> Iterator[tuple[str, str]]:
    """Yield the restored rows that lack their parent, and the removed keys that still have children."""
    child = constraint.child
    parent = constraint.parent
    own = constraint.own
    referenced = constraint.referenced
    parent_name = parent.removeprefix("only ")
    child_name = child.removeprefix("only ")
    if constraint.is_child:
        rows, key = _touched(table, own, "n.before", nulls_max=len(own) - 1 if constraint.is_match_full else 0)
        applies = "true" if child == table.sql else f"exists (select from {child} c where {_row('c', own)} = {key})"
        parents = f"select from {parent} p where {_row('p', referenced)} = {key}"
        if not is_dry_check():
            parents += " for key share"
        problem = f"refers with {', '.join(own)} to a row of {parent_name} that is gone"
        yield f"{rows} and {applies} and not exists ({parents})", problem
    if constraint.is_parent:
        rows, key = _touched(table, referenced, "n.after")
        children = f"select from {child} c where {_row('c', own)} = {key}"
        parents = f"select from {parent} p where {_row('p', referenced)} = {key}"
        problem = f"is in use: a row of {child_name} refers to it with {', '.join(own)}"
        yield f"{rows} and exists ({children}) and not exists ({parents})", problem


def _check_swapped_keys(
    database: Database, table: Table, constraint: _Constraint, logged: str
) -> Iterator[tuple[str, str]]:
    """Yield the rows whose undo would give a child another parent, because a key has passed from one row to another."""
    columns = [column for name in constraint.referenced for column in table.columns if column.name == name]
    referenced = names_of(columns)
    own = f"array[{', '.join(map(literal, constraint.own))}]"
    log = _key_changes(table, referenced, logged)
    swapped = f"select after -> {referenced} from {log} intersect select before -> {referenced} from {log}"
    if not fetch_one(database, f"select exists (select from {log} and before is not null) and exists ({swapped})")[0]:
        return
    parents = f"{NET} n where n.relation = {table.oid} and n.after -> {referenced} in ({swapped})"
    children = f"{NET} n where n.relation = {constraint.child_oid} and n.problem is null"
    key = ", ".join(each.value_in("n.after") for each in columns)
    rows = f"select hstore(c.*) from {constraint.child} c"
    rows += f" where {_row('c', constraint.own)} in (select {key} from {parents})"
    # A child that the transaction wrote back as it was is not in `NET`, but has had this key from the start.
    rewritten = _list_rewritten(constraint.child_oid, logged)
    current = f"select image -> {own} from ({rows} except all {rewritten}) unlogged (image)"
    restored = f"select n.before -> {own} from (select * from {children}) n, generate_series(1, n.copies)"
    others = f"{current} except all {restored}"
    name = constraint.child.removeprefix("only ")
    yield (
        f"{parents} and n.problem is null and n.after -> {referenced} in ({others})",
        f"has taken another row's key, and a row of {name} that refers to it with {', '.join(constraint.own)} would "
        "then belong to that row",
    )
    skipped = f"select n.after -> {referenced} from {parents} and n.problem is not null"
    yield f"{children} and n.before -> {own} in ({skipped})", "refers to a key that another row has kept"


def _list_rewritten(oid: int, logged: str) -> str:
    """Return a query for the images that a transaction has written to a table as often as it has replaced them."""
    images = f"{LOG}, lateral (values (before, -1), (after, 1)) v (image, sign)"
    even = f"select image, count(*) / 2 as copies from {images} where {logged} and {_ROOT} = {oid}"
    return f"select image from ({even} group by image having sum(sign) = 0) even, generate_series(1, copies)"


def _key_changes(table: Table, key: str, logged: str) -> str:
    """Return the logged rows that may have changed a key. A move between partitions is a deletion and an insertion."""
    changed = f"before -> {key} {'is distinct from' if table.is_partitioned else '<>'} after -> {key}"
    return f"{LOG} where {logged} and {_ROOT} = {table.oid} and {changed}"


def add_swapped_twins(database: Database, table: Table, logged: str) -> None:
    """Add to `NET` the referenced rows that have swapped keys and are otherwise equal.

    Their images cancel out, so there is nothing to restore in the rows themselves, but their children must be checked.
    """
    log = _key_changes(table, names_of(table.keys or table.columns), logged)
    is_referenced = f"exists (select from pg_constraint where confrelid = {table.oid})"
    if not fetch_one(database, f"select {is_referenced} and exists (select from {log} and before is not null)")[0]:
        return
    twins = f"select after from {log} intersect select before from {log}"
    twins += f" except select after from {NET} where relation = {table.oid}"
    remains = f"select from {table.sql} t where {table.matches('image') or 'hstore(t.*) @> image'}"
    database.execute(
        f"insert into {NET} (relation, before, after, copies) "
        f"select {table.oid}, image, image, 1 from ({twins}) twins (image) where exists ({remains})"
    )


def _touched(table: Table, names: list[str], image: str, nulls_max: int = 0) -> tuple[str, str]:
    """Return the rows whose undo has added (`n.before`) or removed (`n.after`) a key, and that key."""
    columns = [column for name in names for column in table.columns if column.name == name]
    join = f" left join {table.sql} t on {table.matches(image)}" if table.keys else ""

    def value(column: Column) -> str:
        """The columns that the undo has not written are read from the table, as another writer may have changed one."""
        if not table.keys:
            return column.value_in(image)
        if image == "n.before":
            return f"t.{column.sql}"
        return f"case when {INSERTED} or {column.is_changed} then {column.value_in(image)} else t.{column.sql} end"

    key = f"({', '.join(map(value, columns))})"
    counts = f"{image} is not null and {_differs(columns)} and num_nulls{key} <= {nulls_max}"
    return f"{NET} n{join} where {table.rows} and {counts}", key


def _differs(columns: list[Column]) -> str:
    return f"slice(n.before, {names_of(columns)}) is distinct from slice(n.after, {names_of(columns)})"


def _row(alias: str, names: list[str]) -> str:
    return f"({', '.join(f'{alias}.{identifier(name)}' for name in names)})"

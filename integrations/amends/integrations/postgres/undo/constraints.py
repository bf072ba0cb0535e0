"""Checks the constraints that replica mode switches off, for the rows that an undo has just touched."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass

from amends.integrations.postgres.database import Database, fetch_one, identifier
from amends.integrations.postgres.undo.tables import INSERTED, NET, Column, ConflictError, Table, names_of

_NAMES = """array(
    select attname::text from unnest({0}) with ordinality k (number, place)
    join pg_attribute on attrelid = {1} and attnum = number order by place)"""
_TABLE = "(select case when relkind = 'p' then '' else 'only ' end || oid::regclass from pg_class where oid = {0})"
_CONSTRAINTS = f"""
with tree (oid) as (select {{oid}}::oid union select relid from pg_partition_tree({{oid}}))
select conname::text, contype, {_TABLE.format("conrelid")}, {_TABLE.format("confrelid")},
    {_NAMES.format("conkey", "conrelid")}, {_NAMES.format("confkey", "confrelid")},
    conrelid in (table tree), confrelid in (table tree)
from pg_constraint
where conparentid = 0 and (conrelid in (table tree) or confrelid in (table tree))
    and (contype = 'f' or condeferrable and contype in ('p', 'u', 'x'))
order by 1
"""


@dataclass(frozen=True, slots=True)
class Violation:
    """Rows of `NET` whose restoration has broken a constraint. `ids` is the text of an SQL array."""

    ids: str
    problem: str


def find_violations(database: Database, table: Table, *, is_forced: bool) -> Iterator[Violation]:
    """Yield the broken foreign keys from and to a table, and its broken deferrable unique constraints.

    Raises:
        ConflictError: The table has a deferrable exclusion constraint, which cannot be checked.
    """
    for row in database.execute(_CONSTRAINTS.format(oid=table.oid)).fetchall():
        for rows, problem in _build_checks(database, table, *row, is_forced=is_forced):
            if (ids := fetch_one(database, f"select array_agg(distinct n.id)::text from {rows}")[0]) is not None:
                yield Violation(ids, problem)


def _build_checks(
    database: Database,
    table: Table,
    name: str,
    kind: str,
    child: str,
    parent: str,
    own: list[str],
    referenced: list[str],
    is_child: bool,
    is_parent: bool,
    *,
    is_forced: bool,
) -> Iterator[tuple[str, str]]:
    if kind == "x":
        if not is_forced:
            raise ConflictError(
                f"{table.name} has the deferrable exclusion constraint {name}, which amends cannot check"
            )
        return
    if kind != "f":
        database.execute(f"lock table {child} in share row exclusive mode")  # waits for rows that are not committed
        rows, key = _touched(table, own, "n.before")
        copies = f"select count(*) from {child} c where {_row('c', own)} = {key}"
        yield f"{rows} and ({copies}) > 1", f"would violate the constraint {name}"
        return
    parent_name, child_name = parent.removeprefix("only "), child.removeprefix("only ")
    if is_child:
        rows, key = _touched(table, own, "n.before")
        applies = "true" if child == table.sql else f"exists (select from {child} c where {_row('c', own)} = {key})"
        parents = f"select from {parent} p where {_row('p', referenced)} = {key} for key share"
        problem = f"refers with {', '.join(own)} to a row of {parent_name} that is gone"
        yield f"{rows} and {applies} and not exists ({parents})", problem
    if is_parent:
        rows, key = _touched(table, referenced, "n.after")
        children = f"select from {child} c where {_row('c', own)} = {key}"
        parents = f"select from {parent} p where {_row('p', referenced)} = {key}"
        problem = f"is in use: a row of {child_name} refers to it with {', '.join(own)}"
        yield f"{rows} and exists ({children}) and not exists ({parents})", problem


def _touched(table: Table, names: list[str], image: str) -> tuple[str, str]:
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
    differs = f"slice(n.before, {names_of(columns)}) is distinct from slice(n.after, {names_of(columns)})"
    is_whole = f"num_nulls{key} = 0"
    return f"{NET} n{join} where {table.rows} and {image} is not null and {differs} and {is_whole}", key


def _row(alias: str, names: list[str]) -> str:
    return f"({', '.join(f'{alias}.{identifier(name)}' for name in names)})"

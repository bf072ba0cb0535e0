"""Builds the SQL that installs and removes amends in a database. No I/O but for reading `schema.sql`.

Installing again changes nothing. The tables of LangGraph's checkpointer, DBOS, Django's sessions and migration tools
are always excluded. The tables' owner can run `install` without a superuser. Logging and undos then work, but the guard
does not, and you must run `install` again after a migration adds a table. Only DDL that locks a table exclusively is
then noticed.

The log holds whole rows, and compensators prune it every hour. It also affects backups and replication:

- A dump includes the log, so `pg_dump` needs a role that can read the schema `amends`, such as one with
  `pg_read_all_data`. It includes the guards only with `--create`, so otherwise guard the roles again after a restore.
- Restoring a single table reports that amends' triggers already exist. Ignore that, and omit `--single-transaction`.
- A publication `FOR ALL TABLES` includes the log. Filter out the schema `amends`, or install amends on the subscriber.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path

from amends.integrations.postgres.database import literal

_PART = r'"(?:[^"]|"")+"|[^".\s]+'
_NAME = re.compile(rf"(?:{_PART})(?:\.(?:{_PART})){{0,2}}")
_LOCK_TIMEOUT = "set local lock_timeout = '10s'; -- a waiting CREATE TRIGGER would block the table's writers"

_GUARD = """do $amends$ begin
    if not exists (
        select from pg_db_role_setting join pg_roles r on r.oid = setrole join pg_database d on d.oid = setdatabase
        where rolname = {role} and datname = current_database() and 'amends.tag=required' = any(setconfig)
    ) then
        execute format('alter role %I in database %I set amends.guarded_at = %L', {role}, current_database(),
            extract(epoch from clock_timestamp()));
    end if;
    execute format('alter role %I in database %I set amends.tag = required', {role}, current_database());
    execute format('alter role %I in database %I set amends.rows_max = {rows_max}', {role}, current_database());
end $amends$;"""

_UNGUARD = """do $amends$ declare guarded name; begin
    for guarded in
        select rolname from pg_db_role_setting join pg_roles r on r.oid = setrole
        join pg_database d on d.oid = setdatabase
        where datname = current_database() and 'amends.tag=required' = any(setconfig) and {which}
    loop
        execute format('alter role %I in database %I reset amends.tag', guarded, current_database());
        execute format('alter role %I in database %I reset amends.rows_max', guarded, current_database());
        execute format('alter role %I in database %I reset amends.guarded_at', guarded, current_database());
    end loop;
end $amends$;"""


@dataclass(frozen=True, slots=True)
class Options:
    """The declarations to add and to remove. Names are written as in SQL."""

    counters: Sequence[str] = ()
    ignored: Sequence[str] = ()
    excluded: Sequence[str] = ()
    forgotten: Sequence[str] = ()
    guarded: Sequence[str] = ()
    unguarded: Sequence[str] = ()
    rows_max: int = 1_000
    keep_ms: int | None = None


def build_install(options: Options) -> str:
    """Return the statements, which must run in one transaction. Raises ValueError for an invalid name."""
    schema = Path(__file__).with_name("schema.sql").read_text()
    save = "select set_config('amends.own_path', current_setting('search_path'), true);"
    restore = "select set_config('search_path', current_setting('amends.own_path'), true);"
    return "\n".join([_LOCK_TIMEOUT, save, "", schema, *_declare(options), restore, ""])


def build_uninstall() -> str:
    """Return the statements that remove the triggers, the log and the guards. hstore stays."""
    return "\n".join([_LOCK_TIMEOUT, _UNGUARD.format(which="true"), "drop schema if exists amends cascade;", ""])


def _declare(options: Options) -> Iterator[str]:
    for name in options.forgotten:
        as_table = [f"({_values([*parse_name(name, 2), '*'])})"] if len(parse_name(name)) < 3 else []
        rows = ", ".join([f"({_values(parse_name(name, 3))})", *as_table])
        yield f"delete from amends.declarations where (schema_name, table_name, column_name) in ({rows});"
    for kind, names in (("counter", options.counters), ("ignore", options.ignored), ("exclude", options.excluded)):
        for name in names:
            parts = [*parse_name(name, 2), "*"] if kind == "exclude" else parse_name(name, 3)
            if parts[-1] == "*" and kind != "exclude":
                raise ValueError(f"{name!r} names no column")
            yield (
                f"insert into amends.declarations values ({_values([kind, *parts])}) "
                "on conflict (schema_name, table_name, column_name) do update set kind = excluded.kind;"
            )
    if options.keep_ms is not None:
        yield f"update amends.installation set keep = interval '1 second' * {options.keep_ms / 1000};"
    yield "call amends.cover();"  # it may wait for locks, and a guard's time must be close to the commit
    for name in options.unguarded:
        yield _UNGUARD.format(which=f"rolname = {_role(name)}")
    for name in options.guarded:
        yield _GUARD.format(role=_role(name), rows_max=options.rows_max)


def parse_name(name: str, length: int = 0) -> list[str]:
    """Split a dotted SQL name, and fill it up to `length` parts with leading asterisks. Raises ValueError."""
    parts = re.findall(_PART, name) if _NAME.fullmatch(name) else []
    if not parts or len(parts) > (length or 3):
        form = {1: "a role", 2: "[SCHEMA.]TABLE"}.get(length, "[[SCHEMA.]TABLE.]COLUMN")
        raise ValueError(f"{name!r} is not {form}. Put a name with dots, spaces or capitals in quotes: '\"My Table\"'")
    plain = [each[1:-1].replace('""', '"') if each.startswith('"') else each.lower() for each in parts]
    return ["*"] * (length - len(parts)) + plain


def _role(name: str) -> str:
    if "$amends$" in name:
        raise ValueError(f"{name!r} is not a role that amends can guard")
    return literal(parse_name(name, 1)[0])


def _values(parts: Sequence[str]) -> str:
    return ", ".join(map(literal, parts))

"""Builds the SQL that installs and removes amends in a database. No I/O but for reading the SQL files.

`install` locks one table at a time, and gives way if that takes more than 100 ms; only every tenth try waits for 1.5
seconds. After a minute it reports a busy table as not covered. Run it again to finish, to upgrade, or to repair an
installation. The SQL of `--print` must lock all tables at once, so it suits a quiet database.

The tables of LangGraph's checkpointer, DBOS, pg_repack, Django's sessions and migration tools are always excluded. With
`--only`, other tables get no triggers, and a workflow's write to one of them is left to an operator unless it is
excluded.

The tables' owner can run `install` without a superuser. Unless the host lets it create event triggers, you must then
run `install` again after a migration adds a table, and only DDL that locks a table exclusively is noticed. Each commit
then also reads the catalog and all sessions' locks, as it does while a foreign table is not excluded. While such an
owner guards a role, the triggers look up the role of every row's writer, which slows bulk writes.

The log holds whole rows, whatever row-level security hides. So `install` revokes what default privileges have granted
on it, except from roles that can run undos, and `check` names any other reader. Compensators prune the log every hour.

To restore a single table from a dump, omit `--single-transaction` and ignore the errors about amends' triggers.

To replicate the log with a publication `FOR ALL TABLES`, install amends on each subscriber first, and then on the
publisher with `--allow-publication`. Later upgrades go in the same order. If a subscriber may take over one day, run
`ALTER SUBSCRIPTION ... REFRESH PUBLICATION` there, so that it gets the log. Its own earlier workflows can then no
longer be undone.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path

from amends.integrations.postgres.database import literal

_PART = r'"(?:[^"]|"")+"|[^".\s]+'
_NAME = re.compile(rf"(?:{_PART})(?:\.(?:{_PART})){{0,2}}")
_LOCK_TIMEOUT = "set local lock_timeout = '10s';"
_BEGIN = "select set_config('amends.own_path', current_setting('search_path'), true);\n"
_END = """select amends.note_coverage(null), set_config('amends.is_installing', '', true),
    set_config('search_path', current_setting('amends.own_path'), true);"""
_NOTE_ALL = "select amends.note_coverage(null), amends.note_shapes(null, null), amends.watch_migrations();"

_REFUSE_PUBLICATION = """do $amends$
declare names text := (select string_agg(quote_ident(pubname), ', ') from pg_publication where puballtables);
begin
    if names is not null and to_regclass('amends.changes') is null
        and exists (select from pg_replication_slots where database = current_database() and plugin = 'pgoutput')
    then
        raise 'the publication % would include the tables of amends, which stops a subscriber that lacks them. Nothing '
            'was installed. Install amends on each subscriber first, and then here with --allow-publication', names
            using errcode = 'AM007';
    end if;
end $amends$;"""

# A table with a deferred trigger that is still to run cannot be dropped.
_FINISH_MIGRATION = """do $amends$ begin
    if exists (select from pg_trigger where tgrelid = to_regclass('amends.shapes') and tgname = 'amends_migration') then
        set constraints amends.amends_migration immediate;
    end if;
end $amends$;"""

_ALL_OR_NONE = """do $amends$ declare own text := current_setting('lock_timeout'); begin
    for attempt in 1..30 loop
        begin -- waiting for one table while holding another could deadlock with the application
            set local lock_timeout = '100ms';
            {}
            perform set_config('lock_timeout', own, true);
            return;
        exception when lock_not_available then perform pg_sleep(0.3);
        end;
    end loop;
    raise 'amends: the tables are too busy to lock them all at once. Run the command without --print.'
        using errcode = 'lock_not_available';
end $amends$;"""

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
    {unlist}
exception when insufficient_privilege then -- see guarding.sql
    if to_regclass('amends.guards') is not null then
        insert into amends.guards values ({role}, {rows_max}) on conflict (role) do update set rows_max = {rows_max};
    end if;
end $amends$;"""

_UNLIST = "if to_regclass('amends.guards') is not null then delete from amends.guards where role = {}; end if;"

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
    {unlist}
end $amends$;"""
UNGUARD_ALL = _UNGUARD.format(which="true", unlist="")
DROP_SCHEMA = "drop schema if exists amends cascade;"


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
    only: Sequence[str] = ()
    allows_publication: bool = False


def read_sql(name: str) -> str:
    """Return the text of one of this package's SQL files."""
    return Path(__file__).with_name(f"{name}.sql").read_text()


def list_install_parts(options: Options) -> tuple[str, str, str]:
    """Return the SQL for the schema, which precedes the triggers, and for the shapes and the guards, which follow them.

    Raises:
        ValueError: A name is invalid.
    """
    schema = read_sql("schema")
    for part in ("describe", "copies", "guarding", "backfills"):
        schema = schema.replace(f"{{{part}}}", read_sql(part))
    if not options.allows_publication:
        schema = f"{_REFUSE_PUBLICATION}\n{schema}"
    guards = []
    for role in map(_role, options.unguarded):
        guards.append(_UNGUARD.format(which=f"rolname = {role}", unlist=_UNLIST.format(role)))
    for role in map(_role, options.guarded):
        guards.append(_GUARD.format(role=role, rows_max=options.rows_max, unlist=_UNLIST.format(role)))
    return "\n".join([_BEGIN, schema, *_declare(options), _END]), _NOTE_ALL, "\n".join(guards)


def build_install(options: Options) -> str:
    """Return the statements, which must run in one transaction. Raises ValueError for an invalid name."""
    schema, shapes, guards = list_install_parts(options)  # a guard's time must be close to the commit
    cover = _ALL_OR_NONE.format("call amends.cover();")
    guarding = [guards, cover] if guards else []  # an owner's guard changes the triggers
    return "\n".join([_LOCK_TIMEOUT, schema, cover, shapes, *guarding, ""])


def build_uninstall() -> str:
    """Return the statements that remove the triggers, the log and the guards. hstore stays."""
    return "\n".join([UNGUARD_ALL, _FINISH_MIGRATION, _ALL_OR_NONE.format(DROP_SCHEMA), ""])


def _declare(options: Options) -> Iterator[str]:
    for name in options.forgotten:
        as_table = [f"({_values([*parse_name(name, 2), '*'])})"] if len(parse_name(name)) < 3 else []
        rows = ", ".join([f"({_values(parse_name(name, 3))})", *as_table])
        yield f"delete from amends.declarations where (schema_name, table_name, column_name) in ({rows});"
    of_tables = {"only": options.only, "exclude": options.excluded}
    for kind, names in {"counter": options.counters, "ignore": options.ignored, **of_tables}.items():
        for name in names:
            parts = [*parse_name(name, 2), "*"] if kind in of_tables else parse_name(name, 3)
            if parts[-1] == "*" and kind not in of_tables:
                raise ValueError(f"{name!r} names no column")
            yield (
                f"insert into amends.declarations values ({_values([kind, *parts])}) "
                "on conflict (schema_name, table_name, column_name) do update set kind = excluded.kind;"
            )
    if options.keep_ms is not None:
        yield f"update amends.installation set keep = interval '1 second' * {options.keep_ms / 1000};"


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

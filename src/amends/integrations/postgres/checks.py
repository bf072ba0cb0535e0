"""Finds what would keep a write from being undone: missing triggers, privileges and declarations.

Agents need no further privileges. `amends postgres check` and `amends doctor` name each table that is not covered, and
print a GRANT for each privilege that the connected role lacks. They then try a write and its undo on a temporary table.
Run them with the compensator's URL. Its role needs:

    GRANT SELECT, INSERT, UPDATE, DELETE ON ALL TABLES IN SCHEMA public, amends TO compensator;
    GRANT SELECT, UPDATE ON ALL SEQUENCES IN SCHEMA public TO compensator;
    ALTER DEFAULT PRIVILEGES FOR ROLE owner GRANT SELECT, INSERT, UPDATE, DELETE ON TABLES TO compensator;
    ALTER DEFAULT PRIVILEGES FOR ROLE owner GRANT SELECT, UPDATE ON SEQUENCES TO compensator;
    GRANT SET ON PARAMETER session_replication_role TO compensator;

The last one lets the undo run without firing your triggers again, and only a superuser or your provider's
administrative role can grant it. Tables with row-level security also need `BYPASSRLS`.

A superuser's guard applies only to new connections. `install` and `check` name a guarded role's older sessions, if
they run as a superuser or with `pg_read_all_stats`. Writes through `dblink` are not logged, so `check` and the agent
both warn if the database has that extension.
"""

from __future__ import annotations

from contextlib import suppress
from dataclasses import dataclass, field

import psycopg

from amends.integrations.postgres.database import Database, describe, fetch_one, is_installed
from amends.integrations.postgres.transactions import new_tag
from amends.integrations.postgres.undo.constraints import UNCHECKED
from amends.integrations.postgres.undo.copies import is_unnoted_copy
from amends.integrations.postgres.undo.handlers import SETTINGS
from amends.integrations.postgres.undo.restore import Decisions, prepare_restore, restore

_NOT_INSTALLED = "amends is not installed: run `amends postgres install`"
_REPAIR = "`amends postgres install` repairs an installation"
_CANNOT_UNDO = (
    "no undo works until {role} may set session_replication_role, which this role cannot grant. Ask a superuser or "
    "your provider for GRANT SET ON PARAMETER session_replication_role TO {role}, or connect the compensator as the "
    "provider's administrator if that may set it. Otherwise, give the tools that write SQL undos of their own"
)
_NO_GUARDS = "select ''::name, 0 where false"  # for an installation of an earlier release
_COPY = "the database is a copy: run `amends postgres install`, so that undos can follow its migrations"
_TRIAL = """
set transaction isolation level read committed, read write;
create table pg_temp.amends_trial (id int primary key, n int); insert into pg_temp.amends_trial values (1, 0);
create trigger amends_rows after update on pg_temp.amends_trial for each row execute function amends.capture();
set local amends.tag = '{tag} 0'; update pg_temp.amends_trial set n = 1; select amends.prepare_commit('{tag}')
"""

_GUARDED = """
select r.oid, rolname, rolsuper, setconfig from pg_db_role_setting join pg_roles r on r.oid = setrole
join pg_database d on d.oid = setdatabase where datname = current_database() and 'amends.tag=required' = any(setconfig)
    and rolname not in (select role from listed)
union all
select oid, rolname, rolsuper, array['amends.rows_max=' || rows_max] from listed join pg_roles on rolname = role
"""
_UNDOERS = f"""
select rolname from pg_roles where rolcanlogin and not rolsuper and oid not in (select oid from ({_GUARDED}) guarded)
    and has_parameter_privilege(oid, 'session_replication_role', 'SET')
"""
_HAS_EVENT_TRIGGERS = """(
    select count(*) from pg_event_trigger
    where evtname in ('amends_guard', 'amends_ddl', 'amends_drop') and evtenabled <> 'D'
) = 3"""
_GUARD_TESTS = {"may_run_ddl": "amends.may_run_ddl(rolname)", "applies_guard": "amends.applies_guard(relation)"}
_EARLIER_GUARD_TESTS = {"may_run_ddl": f"not {_HAS_EVENT_TRIGGERS}", "applies_guard": "true"}

# Each query returns one sentence for each finding.
_PROBLEMS = f"""
select format('%s is not covered: %s', relation, case when is_foreign then 'it is a foreign table, so exclude it'
    else 'run `amends postgres install` as its owner, or exclude it' || case when pg_has_role(relowner, 'usage') then ''
        else format('. It belongs to %s. If that is your provider, name your own schemas, as with --only ''public.*''',
            relowner::regrole) end end)
from amends.tables join pg_class on oid = relation where not is_covered and not is_excluded and {{is_wanted}}
union all
select format('the guard does not apply to %s yet: run `amends postgres install` again', relation)
from amends.tables where is_covered and exists (table listed) and not {{applies_guard}}
union all
select format('the guarded role %I no longer exists: --unguard it, and --guard its new name if it has one', role)
from listed where role not in (select rolname from pg_roles)
union all
select format('agents cannot use %s: run `amends postgres install` again', what) from (
    select 'the schema amends' where not has_schema_privilege('public', 'amends', 'USAGE')
    union all select oid::regproc::text from pg_proc where pronamespace = 'amends'::regnamespace
        and proname <> 'enter' and not has_function_privilege('public', oid, 'EXECUTE')
    limit 1
) t (what)
union all
select 'the tables of amends are empty, as after a schema-only copy: to undo earlier writes, copy the data of the '
    'schema amends too. Otherwise run `amends postgres install`' where not exists (select from amends.installation)
union all
select format('the guard of %I cannot refuse DDL without event triggers, which only a superuser can repair. Give its '
    'objects another owner, and revoke its CREATE privileges', rolname)
from ({_GUARDED}) guarded where {{may_run_ddl}}
order by 1
"""

_MISSING_PRIVILEGES = """
select format('%s lacks a privilege: GRANT %s ON %s TO %I', current_user, string_agg(privilege, ', '), relation,
    current_user)
from (
    select coalesce(pg_partition_root(relation), relation) from amends.tables where is_covered
    union select unnest(array['amends.closed', 'amends.undo_writers', 'amends.hidden_writes']::regclass[])
) t (relation), unnest(array['SELECT', 'INSERT', 'UPDATE', 'DELETE']) privilege
where not has_table_privilege(relation, privilege) group by relation
union all
select format('%s lacks a privilege: GRANT SELECT ON %s TO %I', current_user, relation, current_user)
from (
    select unnest(array['amends.changes'::regclass]) union select conrelid from pg_constraint
    where confrelid in (select relation from amends.tables where is_covered)
) t (relation)
where not has_table_privilege(relation, 'SELECT')
    and relation not in (select coalesce(pg_partition_root(relation), relation) from amends.tables where is_covered)
union all
select format('%s lacks a privilege: GRANT USAGE ON SCHEMA %I TO %I', current_user, schema_name, current_user)
from amends.tables where is_covered and not has_schema_privilege(schema_name, 'USAGE') group by schema_name
union all
select format('%s lacks a privilege: GRANT SELECT, UPDATE ON SEQUENCE %s TO %I', current_user, seqrelid::regclass,
    current_user)
from pg_sequence join pg_depend on objid = seqrelid and classid = 'pg_class'::regclass and deptype in ('a', 'i')
where refobjid in (select relation from amends.tables where is_covered)
    and not (has_sequence_privilege(seqrelid, 'SELECT') and has_sequence_privilege(seqrelid, 'UPDATE'))
union all
select format('%s lacks a privilege: GRANT TEMPORARY ON DATABASE %I TO %I', current_user, current_database(),
    current_user)
where not has_database_privilege(current_database(), 'TEMPORARY')
union all
select format('%s has row-level security, so %I needs the attribute BYPASSRLS', relation, current_user)
from amends.tables where is_covered and row_security_active(relation)
order by 1
"""

_IS_GUARDED = """
select format('%s is guarded, so it cannot run undos: give the compensator another role', current_user)
where current_setting('amends.rows_max', true) <> '' or session_user in (select role from listed)
"""

_WARNINGS = f"""
select 'new tables are not covered automatically: run `amends postgres install` after each migration, or once as a '
    'superuser' where not {_HAS_EVENT_TRIGGERS}
union all
select format('the declaration %s %s matches no %s', kind,
    concat_ws('.', nullif(d.schema_name, '*'), nullif(d.table_name, '*'), nullif(column_name, '*')),
    case kind when 'ignore' then 'column' when 'counter' then 'numeric column' else 'table' end)
from amends.declarations d where not exists (
    select from amends.tables t join pg_attribute on attrelid = relation join pg_type y on y.oid = atttypid
    where d.schema_name in ('*', t.schema_name) and d.table_name in ('*', t.table_name)
        and column_name in ('*', attname) and (kind <> 'counter' or typcategory = 'N'))
union all
select format('the guarded role %I is a superuser or owns the database, and no guard can refuse DROP DATABASE', rolname)
from ({_GUARDED}) guarded where rolsuper or oid = (select datdba from pg_database where datname = current_database())
union all
select format('the guard of %I does not apply to its older sessions, so end them: pid %s', role,
    string_agg(pid::text, ', ' order by pid))
from amends.unguarded_sessions() group by role
union all
select format('%s owns the functions that a superuser runs with any DDL, and so could act as one: uninstall, and '
    'install as a superuser', proowner::regrole)
from pg_event_trigger join pg_proc p on p.oid = evtfoid join pg_roles r on r.oid = proowner
where evtname = 'amends_guard' and not rolsuper and proowner <> evtowner
union all
select format('the guard does not apply to the excluded table %s, which %I may change: revoke what it does not need',
    relation, rolname)
from ({_GUARDED}) guarded, amends.tables
where is_excluded and has_table_privilege(guarded.oid, relation, 'UPDATE, DELETE, TRUNCATE')
union all
select format('an undo cannot check the constraint %I, so an undo in %s can need an operator', name, relation)
from ({UNCHECKED}) unchecked
where relation in (select coalesce(pg_partition_root(relation), relation) from amends.tables where is_covered)
union all
select 'writes through dblink are neither logged, guarded nor undone: revoke its functions from the roles of agents, '
    'and from PUBLIC'
from pg_extension where extname = 'dblink'
union all
select format('%I can read the log, which holds whole rows whatever row-level security hides. Unless it runs undos or '
    'backups: REVOKE ALL ON amends.changes FROM %1$I', rolname)
from pg_roles r, pg_class c where c.oid = 'amends.changes'::regclass and rolcanlogin and not rolbypassrls
    and has_table_privilege(r.oid, c.oid, 'SELECT') and not pg_has_role(r.oid, relowner, 'MEMBER')
    and not has_parameter_privilege(r.oid, 'session_replication_role', 'SET')
union all
select format('the publication %I includes the tables of amends, and stops a subscriber that lacks them: install and '
    'upgrade amends on each subscriber first', pubname)
from pg_publication_tables where schemaname = 'amends' and tablename = 'changes'
union all
select 'the installation is from an earlier release: run `amends postgres install`, so that undos know of migrations'
where to_regproc('amends.home') is null
union all
select format('any role could plant a function that undos run: REVOKE CREATE ON SCHEMA %s FROM PUBLIC',
    extnamespace::regnamespace)
from pg_extension where extname = 'hstore' and has_schema_privilege('public', extnamespace, 'CREATE')
order by 1
"""

_NOTES = f"""
select format('%s tables are covered, and the log is kept for %s',
    (select count(distinct (schema_name, table_name)) from amends.tables where is_covered), justify_hours(keep))
from amends.installation
union all
select 'excluded, so never undone: ' || string_agg(distinct format('%I.%I', schema_name, table_name), ', ')
from amends.tables where is_excluded having count(*) > 0
union all
select format('%s: %s', case kind when 'counter' then 'counters' else 'ignored columns' end, string_agg(
    concat_ws('.', nullif(schema_name, '*'), nullif(table_name, '*'), column_name), ', '))
from amends.declarations where kind in ('counter', 'ignore') group by kind
union all
select 'limited to: ' || string_agg(concat_ws('.', nullif(schema_name, '*'), table_name), ', ')
from amends.declarations where kind = 'only' having count(*) > 0
union all
select format('%I is guarded, with at most %s rows in a transaction', rolname, split_part(setting, '=', 2))
from ({_GUARDED}) guarded, unnest(setconfig) setting where setting like 'amends.rows_max=%'
"""


@dataclass(frozen=True, slots=True)
class Report:
    """The state of one database. With a problem, some write could not be undone by the connected role."""

    database: str
    problems: list[str]
    warnings: list[str] = field(default_factory=list)
    notes: list[str] = field(default_factory=list)


def check_database(database: Database, *, with_privileges: bool = True) -> Report:
    """Check a database and, `with_privileges`, that the connected role could run its undos."""
    name, version = fetch_one(database, "select current_database(), current_setting('server_version_num')::int")
    if version < 150_000:
        return Report(name, ["amends needs PostgreSQL 15 or later"])
    if not is_installed(database):
        return Report(name, [_NOT_INSTALLED])
    try:
        [is_current] = fetch_one(database, "select to_regclass('amends.shapes') is not null")
        guards = _GUARD_TESTS if _lists_guards(database) else _EARLIER_GUARD_TESTS
        problems = _find(database, _PROBLEMS.format(is_wanted="is_wanted" if is_current else "true", **guards))
        missing = find_missing_privileges(database) if with_privileges else []
        warnings = _find(database, _WARNINGS)
        notes = _find(database, _NOTES)
        if not (with_privileges or _can_replicate(database) or _find(database, _UNDOERS)):
            problems.append(_CANNOT_UNDO.format(role="the compensator's role"))
        if is_unnoted_copy(database):
            warnings.append(_COPY)
        if not missing:
            try_undo(database, with_undo=with_privileges)
    except psycopg.Error as error:
        return Report(name, [f"a write or an undo would fail: {describe(error)}. {_REPAIR}"])
    return Report(name, [*problems, *missing], warnings, notes)


def find_missing_privileges(database: Database) -> list[str]:
    """Return what keeps the connected role from running undos, whichever tables are covered."""
    if not is_installed(database):
        return [_NOT_INSTALLED]
    if guarded := _find(database, _IS_GUARDED):  # such a role must not be told to get the log's privileges
        return guarded
    missing = _find(database, _MISSING_PRIVILEGES)
    if not _can_replicate(database):
        [role] = fetch_one(database, "select quote_ident(current_user)")
        missing.append(f"{_CANNOT_UNDO.format(role=role)}. If the compensator has another role, check with its URL")
    return missing


def _lists_guards(database: Database) -> bool:
    return bool(fetch_one(database, "select to_regclass('amends.guards') is not null")[0])


def _find(database: Database, query: str) -> list[str]:
    listed = "table amends.guards" if _lists_guards(database) else _NO_GUARDS
    with database.transaction():
        database.execute("set local search_path = pg_catalog")  # so that all names have their schema
        return [text for (text,) in database.execute(f"with listed (role, rows_max) as ({listed}) {query}")]


def _can_replicate(database: Database) -> bool:
    """Try the setting, because hosted services allow it in ways that the catalog does not show."""
    with suppress(psycopg.errors.InsufficientPrivilege), database.transaction(force_rollback=True):
        database.execute("set local session_replication_role = replica")
        return True
    return False


def try_undo(database: Database, *, with_undo: bool) -> None:
    """Write to a temporary table as a workflow would, undo that, and roll it all back. Raises psycopg.Error."""
    with database.transaction(force_rollback=True):
        database.execute(_TRIAL.format(tag=(tag := new_tag())))
        if with_undo:
            database.execute(SETTINGS)
            restore(prepare_restore(database), tag, Decisions())

"""Migrations, dumps and replication work beside amends, and it gives an ordinary role no superuser's rights."""

import subprocess
import uuid

import psycopg
import pytest
from tests.postgres.clients import ITEMS, numbers
from tests.postgres.databases import Database, commit

from amends.integrations.postgres.checks import check_database
from amends.integrations.postgres.database import DatabaseError, connect
from amends.integrations.postgres.installation import Options, build_install
from amends.local.servers.postgres import start_postgres
from amends.producers import workflow

OVERLOADS = """
create function hstore(items) returns hstore language plpgsql as $$ begin raise 'ran as %', current_user; end $$;
create function format(text, regclass, text) returns text language plpgsql
as $$ begin raise 'ran as %', current_user; end $$
"""


def connect_as_owner(database):
    role = f"owner_{uuid.uuid4().hex[:8]}"
    database.run(f"create role {role} login; alter database {database.name} owner to {role}")
    return psycopg.connect(database.server.url(database.name, role), autocommit=True)


def find_warnings(database):
    with connect(database.url) as connection:
        return check_database(connection).warnings


def test_the_triggers_do_not_run_an_owners_functions(database, sandbox):
    with connect_as_owner(database) as owner:
        owner.execute(f"{ITEMS}; {OVERLOADS}")
        owner.execute("create table later (id int); alter table later alter id type bigint")
        with workflow("test"):
            owner.execute("update items set n = 1; truncate items; insert into later values (1)")
        owner.execute("drop function hstore(items)")
    sandbox.roll_back("test")
    assert (numbers(database), database.contents()["later"]) == ([0, 0, 0], [])


def test_event_triggers_whose_functions_an_ordinary_role_owns_are_reported(bare_database):
    with connect_as_owner(bare_database) as owner:
        owner.execute(build_install(Options()))
    bare_database.install()
    [warning] = find_warnings(bare_database)
    assert "owns the functions that a superuser runs" in warning


def test_a_restored_dump_can_undo_earlier_and_later_writes(database, sandbox):
    def write():
        with psycopg.connect(database.url) as agent:
            agent.execute("update items set n = n + 1")

    database.run(ITEMS)
    programs = database.server.programs
    with sandbox.failing_workflow():
        write()
        dump = subprocess.run([programs / "pg_dump", "-Fc", database.url], capture_output=True, check=True).stdout
        subprocess.run([programs / "pg_restore", "--clean", "-1", "-d", database.url], input=dump, check=True)
        write()
    assert (numbers(database), sandbox.incidents()) == ([0, 0, 0], [])


def test_a_rollback_succeeds_after_a_restore_on_a_younger_server(database, sandbox, monkeypatch):
    database.run("create table notes (id int primary key, a int, b int); insert into notes values (1, 0, 0)")
    database.run("do $$ begin for i in 1..3000 loop perform pg_current_xact_id(); commit; end loop; end $$")
    with workflow("test"):
        commit(database, "update notes set a = 1", "update notes set b = 1")
    programs, server = database.server.programs, start_postgres()
    try:
        dump = subprocess.run([programs / "pg_dump", "-Fc", database.url], capture_output=True, check=True).stdout
        subprocess.run([programs / "pg_restore", "-C", "-d", server.url("postgres")], input=dump, check=True)
        monkeypatch.setenv("AMENDS_POSTGRES__URL", server.url(database.name))
        sandbox.roll_back()
        with Database(server, database.name) as restored:
            assert (sandbox.incidents(), restored.run("table notes")) == ([], [(1, 0, 0)])
    finally:
        server.stop()


def test_the_log_can_be_pruned_when_all_tables_are_published(database):
    database.run("create publication everything for all tables")
    assert database.run("select amends.prune()") == [(0,)]


def test_what_undos_have_noted_is_pruned_with_the_log(database, sandbox):
    database.run(ITEMS)
    database.install(counters=["n"])
    with sandbox.failing_workflow():
        commit(database, "update items set n = n + 1", "update items set n = n + 1")
        database.run("update items set n = n + 1")
    noted = "select exists (table amends.undo_writers), exists (table amends.hidden_writes)"
    database.run("select amends.prune()")
    assert database.run(noted) == [(True, True)]
    database.run("update amends.installation set keep = '-2 days'; select amends.prune()")
    assert database.run(noted) == [(False, False)]


def test_an_error_that_a_users_function_raises_is_not_quoted(database):
    with pytest.raises(DatabaseError, match=r"^RaiseException"), connect(database.url) as connection:
        connection.execute("do $$ begin raise 'a value'; end $$")

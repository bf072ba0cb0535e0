"""Transactions that the real code of a release logged, in a database that it installed, can still be undone."""

import subprocess
import sys

import pytest
from tests.postgres.databases import Database, column
from tests.postgres.replication import catch_up, logical_server, new_pair, subscribe
from tests.support.console_databases import new_postgres_database
from tests.support.repetitions import last_in_ci
from tests.upgrades.history import release, turns_of
from tests.upgrades.previous import path_of
from tests.upgrades.turns import new_world, take_turn

INSTALL = """
from amends.integrations.postgres.installation import Options, build_install
print(build_install(Options(counters=["quantity"], ignored=["seen"])))
"""
TABLES = """
create table orders (id int primary key, note text, lines jsonb, seen int);
create table stock (id int primary key, quantity int);
create table tags (name text);
create table drafts (id int primary key);
insert into orders values (1, 'first', '[1]', 0), (2, 'second', null, 0), (3, 'third', '{"a": "é"}', 0);
insert into stock values (1, 10);
insert into tags values ('old'), ('old');
insert into drafts values (1), (2);
"""
TRANSACTIONS = [
    "update orders set note = 'changed' where id = 1; update stock set quantity = quantity - 3",
    "delete from orders where id = 3; insert into orders values (4); update orders set id = 5 where id = 2",
    "delete from tags; insert into tags values ('new'); truncate drafts",
]


@pytest.fixture(scope="module", params=last_in_ci(["0.4.0", "0.5.0", "0.6.0", "0.7.0", "0.8.0"]))
def checkout(request, tmp_path_factory):
    return release(request.param, tmp_path_factory.mktemp("releases"))


@pytest.fixture(scope="module")
def install_script(checkout):
    command = [sys.executable, "-S", "-c", INSTALL]
    return subprocess.check_output(command, env={"PYTHONPATH": path_of(checkout)}, text=True)


@pytest.fixture(scope="module")
def turn(checkout):
    with turns_of(checkout) as turn:
        yield turn


@pytest.fixture(params=[False, True], ids=["as installed", "installed again"])
def logged(request, install_script, turn):
    """Return a database, its contents before the release's agent wrote to it and was killed, and a rollback."""
    with Database(*new_postgres_database()) as database:
        database.run(TABLES)
        database.run(install_script)
        before = database.contents()
        world = turn(new_world(), ("sql_agent", database.url, TRANSACTIONS))
        assert all(rows != before[table] for table, rows in database.contents().items())
        if request.param:
            database.install()
        yield database, before, lambda: take_turn(world, [("use_postgres", database.url), ("work", 120)])["end"]


def test_every_kind_of_write_is_undone(logged):
    database, before, roll_back = logged
    assert (roll_back(), database.contents()) == (["COMPENSATED"], before)


def test_a_later_sale_is_kept(logged):
    database, _, roll_back = logged
    database.run("update stock set quantity = quantity - 1")
    assert (roll_back(), column(database, "select quantity from stock")) == (["COMPENSATED"], [9])


def test_a_colleagues_value_goes_to_an_operator(logged):
    database, _, roll_back = logged
    database.run("update orders set note = 'theirs' where id = 1")
    phase, *incidents = roll_back()
    assert (phase, len(incidents)) == ("TURNED", 1)
    assert column(database, "select note from orders where id = 1") == ["theirs"]


def test_a_deleted_row_gets_the_value_of_a_newer_column(logged):
    database, _, roll_back = logged
    database.run("alter table orders add priority int default 3; alter table orders alter priority drop default")
    assert (roll_back(), column(database, "select priority from orders")) == (["COMPENSATED"], [3, 3, 3])


def test_a_table_that_may_have_been_replaced_goes_to_an_operator(logged):
    database, _, roll_back = logged
    database.run("alter table drafts rename to old; create table drafts (id int primary key)")
    assert ({"TURNED", "changed_since"} <= set(roll_back()), database.contents()["old"]) == (True, [])


def test_a_dump_of_the_log_is_undone(logged):
    database, before, roll_back = logged
    programs = database.server.programs
    dump = subprocess.check_output([programs / "pg_dump", "-Fc", database.url])
    subprocess.run([programs / "pg_restore", "--clean", "-1", "-d", database.url], input=dump, check=True)
    assert (roll_back(), database.contents()) == (["COMPENSATED"], before)


def test_a_subscriber_follows_through_the_upgrade(install_script, turn):
    with logical_server() as one, logical_server() as other, new_pair(one, other) as (publisher, subscriber):
        publisher.run(TABLES + "alter table tags replica identity full")
        publisher.run(install_script)
        before = publisher.contents()
        dump = subprocess.check_output([one.programs / "pg_dump", "-Fc", "--schema-only", publisher.url])
        subprocess.run([one.programs / "pg_restore", "-d", subscriber.url], input=dump, check=True)
        subscribe(publisher, subscriber)
        subscriber.install()
        world = turn(new_world(), ("sql_agent", publisher.url, TRANSACTIONS))
        publisher.install()
        publisher.run("create table scratch (id int); drop table scratch")
        take_turn(world, [("use_postgres", publisher.url), ("work", 120)])
        catch_up(publisher, subscriber)
        assert publisher.contents() == subscriber.contents() == before

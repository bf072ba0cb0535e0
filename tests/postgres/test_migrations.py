"""After a migration, an undo gives the right rows or names the change. A second schema never sees the workflow."""

import subprocess
import sys

import pytest
from tests.postgres.commands import new_role
from tests.postgres.databases import Database, column, commit

from amends.integrations.postgres.installation import Options, build_install
from amends.integrations.postgres.undo.migrations import is_wider
from amends.producers import workflow

pytestmark = pytest.mark.sampled

ITEMS = """
create table items (id int {key}, name varchar(10) unique, n int, price numeric(6, 2), tags varchar(5)[]);
insert into items select g, 'item' || g, g, g + 0.5, '{{a}}' from generate_series(1, 5) g
"""
KEYED = ITEMS.format(key="primary key")
WRITES = """update items set n = n * 2, price = 9.1 where id < 3; delete from items where id = 3;
insert into items values (9, 'new', 9, 1.25)"""
TALLY = """create function tally() returns trigger language plpgsql as $$ begin return null; end $$;
create trigger tally after insert on items for each row execute function tally()"""
SKIP = {"skip_conflicts": True}

UNDERSTOOD = {
    "nullable column": "alter table items add more int",
    "constant defaults": "alter table items add state text not null default 'new', add list int[] default '{1,2}', "
    "add is_on bool default true, add since timestamptz default '2026-01-01 12:00+02'",
    "default that is dropped": "alter table items add p int default 3 not null; alter table items alter p drop default",
    "default that has changed": "alter table items add p int default 3; alter table items alter p set default 4",
    "default and then a rewrite": "alter table items add p int default 3; alter table items alter p drop default; "
    "alter table items alter n type bigint",
    "generated column": "alter table items add twice int generated always as (n * 2) stored",
    "index and constraints": "create index on items (n); alter table items alter n set not null, add check (n > 0)",
    "longer text": "alter table items alter name type varchar(40), alter tags type text[]",
    "larger integer": 'alter table items alter column "n" type bigint using "n"::bigint',
    "larger key": "alter table items alter id set data type bigint",
    "more digits": "alter table items alter price type numeric(10, 4), alter n type numeric(20, 1)",
    "renamed column": "alter table items rename n to m",
    "renamed key": "alter table items rename id to number",
    "swapped names": "alter table items rename n to x; alter table items rename price to n; "
    "alter table items rename x to price",
    "name given to a new column": "alter table items rename n to old; alter table items add n int default 7",
    "renamed and widened": "alter table items rename n to m; alter table items alter m type bigint",
    "renamed table": "alter table items rename to things",
    "rewritten table": "alter table items add p int default 3; cluster items using items_name_key",
    "trigger that is gone": f"{TALLY}; drop trigger tally on items",
}


@pytest.fixture(scope="module")
def shared_database(postgres):
    with Database(postgres, "postgres") as admin:
        admin.run("create database migrations template installed")
        admin.run("alter database migrations set search_path = work")
    with Database(postgres, "migrations") as database:
        yield database


@pytest.fixture
def shop(shared_database, monkeypatch):
    monkeypatch.setenv("AMENDS_POSTGRES__URL", shared_database.url)
    shared_database.run("drop schema if exists work, control cascade; create schema work; create schema control")
    return shared_database


def in_both(database, statements):
    for schema in ("control", "work"):
        database.run(f"set search_path = {schema}")
        for each in statements.split("; ") if "$$" not in statements else [statements]:
            database.run(each)


def assert_like_control(database):
    tables = database.contents()
    control = {name.removeprefix("control."): rows for name, rows in tables.items() if name.startswith("control.")}
    assert {name: rows for name, rows in tables.items() if "." not in name} == control != {}


@pytest.mark.parametrize("key", ["primary key", ""])
@pytest.mark.parametrize("case", UNDERSTOOD)
def test_an_everyday_migration_needs_no_operator(shop, sandbox, case, key):
    in_both(shop, ITEMS.format(key=key))
    with sandbox.failing_workflow():
        commit(shop, WRITES, "update items set n = n + 1 where id = 1")
        in_both(shop, UNDERSTOOD[case])
    assert [each.detail for each in sandbox.incidents()] == []
    assert_like_control(shop)


def test_a_workflow_that_writes_before_and_after_a_migration_is_undone(shop, sandbox):
    in_both(shop, KEYED)
    with sandbox.failing_workflow():
        commit(shop, WRITES)
        in_both(shop, "alter table items rename n to m; alter table items add p int default 3")
        commit(shop, "update items set m = 0, p = 4; delete from items where id = 2")
    assert (sandbox.incidents(), sandbox.status().story.split(":")[0]) == ([], "undone")
    assert_like_control(shop)


def test_a_partitioned_table_gets_the_value_of_its_new_column(shop, sandbox):
    parts = "create table t (id int primary key) partition by hash (id); "
    parts += "create table t0 partition of t for values with (modulus 1, remainder 0); insert into t values (1), (2)"
    in_both(shop, parts)
    with sandbox.failing_workflow():
        commit(shop, "delete from t where id = 1")
        in_both(shop, "alter table t add p int default 3; alter table t alter p drop default")
    assert sandbox.incidents() == []
    assert_like_control(shop)


def test_a_renamed_counter_is_still_one(database, sandbox):
    database.run(KEYED)
    database.install(counters=["items.n"])
    with sandbox.failing_workflow():
        commit(database, "update items set n = n + 10 where id = 1")
        database.run("alter table items rename n to m")
        database.run("update items set m = m + 100")
    assert (sandbox.incidents(), column(database, "select m from items where id = 1")) == ([], [101])


def test_the_same_value_is_noticed_across_a_rename(shop, sandbox):
    shop.run(KEYED)
    with sandbox.failing_workflow():
        commit(shop, "update items set n = 0 where id = 1")
        shop.run("alter table items rename n to m")
        with workflow("other", detached=True):
            commit(shop, "update items set m = 0 where id = 1")
    assert "written again by another workflow" in sandbox.incidents()[0].detail


# The migration, the incident's words, and whether undo-anyway gives the rows of the control.
OTHERS = {
    "replaced table": (
        "create table new (like items including all); insert into new table items; "
        "alter table items rename to old; alter table new rename to items; drop table old",
        "the name work.items belongs to another table now",
    ),
    "view under the old name": (
        "alter table items rename to things; create view items as table things",
        "the name work.items belongs to a view",
    ),
    "dropped table": ("create table kept (); drop table items", "the table work.items has been dropped"),
    "dropped column": ("alter table items drop n", "the column n of work.items has been dropped"),
    "dropped and added": (
        "alter table items drop tags; alter table items add tags int",
        "tags of work.items has been dropped",
    ),
    "narrower type": (
        "alter table items alter n type smallint",
        "n of work.items has been altered from integer to smallint",
    ),
    "another type": ("alter table items alter n type text", "n of work.items has been altered from integer to text"),
    "conversion": ("alter table items alter n type bigint using n * 1", "its values may have been converted"),
    "conversion to the same type": ("alter table items alter n type int using n + 0", "may have been converted"),
    "conversion in a function": (
        "do $$ begin execute concat('alt', 'er table items alt', 'er n type bigint using n * 1'); end $$",
        "may have been converted",
    ),
    "conversion to the same type in dynamic SQL": (
        "do $$ begin execute format('alter table %I alter %I type int using n * 1', 'items', 'n'); end $$",
        "may have been converted",
    ),
    "another key": (
        "alter table items drop constraint items_pkey, add primary key (name)",
        "primary key of work.items has",
    ),
    "new trigger": (TALLY, "the trigger tally of work.items is new or has changed"),
    "new rule": ("create rule r as on insert to items do also notify x", "the rule r of work.items is new"),
}


@pytest.mark.parametrize("case", OTHERS)
def test_any_other_change_is_named_and_can_be_overruled(shop, sandbox, case):
    migration, named = OTHERS[case]
    in_both(shop, KEYED)
    with sandbox.failing_workflow():
        commit(shop, WRITES)
        in_both(shop, migration)
        migrated = shop.contents()
    [incident] = sandbox.incidents()
    assert (incident.kind, named in incident.detail, shop.contents()) == ("changed_since", True, migrated), incident
    sandbox.decide(incident, "retry")
    sandbox.decide(*sandbox.incidents(), "undo-anyway")
    assert [each.detail for each in sandbox.incidents()] == []
    assert_like_control(shop)


def test_a_trigger_whose_function_has_changed_is_named(shop, sandbox):
    shop.run(f"{KEYED}; {TALLY}")
    replacement = "create or replace function tally() returns trigger language plpgsql as $$ begin return new; end $$"
    with sandbox.failing_workflow("before"):
        commit(shop, WRITES)
        shop.run(replacement)
    with sandbox.failing_workflow("after"):
        commit(shop, "delete from items where id = 5")
        shop.run(replacement)
    assert ["trigger tally" in each.detail for each in sandbox.incidents()] == [True]
    assert sandbox.phase("after") == "COMPENSATED"


BACKFILL = "alter table items add p int; update items set p = n * 10"


@pytest.mark.parametrize("own", ["delete from items where id = 3", "update items set n = 0 where id = 3"])
@pytest.mark.parametrize("backfill", [BACKFILL, f"{BACKFILL} where id < 4", "alter table items add p serial"])
def test_a_backfill_goes_to_an_operator(shop, sandbox, own, backfill):
    shop.run(KEYED)
    with sandbox.failing_workflow():
        commit(shop, own)
        shop.run(backfill)
    [incident] = sandbox.incidents()
    assert "the new column work.items.p has been filled" in incident.detail


def test_an_operator_can_give_a_deleted_row_its_backfilled_value(shop, sandbox):
    in_both(shop, KEYED)
    with sandbox.failing_workflow():
        commit(shop, "delete from items where id = 3")
        in_both(shop, f"{BACKFILL}; alter table items alter p set not null")
    sandbox.decide(*sandbox.incidents(), "undo-anyway")
    assert "would have no value for p" in sandbox.incidents()[0].detail
    sandbox.decide(*sandbox.incidents(), "edit-args", arguments={"values": [30]})
    assert '"values" must be an object' in sandbox.incidents()[0].detail
    sandbox.decide(*sandbox.incidents(), "edit-args", arguments={"values": {"work.items.p": 30}})
    assert sandbox.incidents() == []
    assert_like_control(shop)


@pytest.mark.parametrize(("last", "values"), [("undo-anyway", [1, 2]), ("skip", [1, 77])])
def test_a_decision_overrules_only_what_its_incident_named(shop, sandbox, last, values):
    shop.run(KEYED)
    with sandbox.failing_workflow():
        commit(shop, "update items set n = 0 where id < 3")
        shop.run(TALLY)
        shop.run("update items set n = 77 where id = 2")
    if last != "skip":
        sandbox.lose_undo_answer("postgres.transaction")
    sandbox.decide(*sandbox.incidents(), "undo-anyway")
    [incident] = sandbox.incidents()
    assert "(id = 2) of work.items has another value in n" in incident.detail
    assert column(shop, "select n from items where id < 3") == [0, 77]
    if last == "skip":
        sandbox.decide(incident, "edit-args", arguments=SKIP)
        assert "trigger tally" in sandbox.incidents()[0].detail
    sandbox.decide(*sandbox.incidents(), "undo-anyway")
    assert column(shop, "select n from items where id < 3") == values


def test_overwriting_one_table_does_not_overwrite_another(shop, sandbox):
    shop.run(f"{KEYED}; create table twin (like items including all); insert into twin table items")
    with sandbox.failing_workflow():
        commit(shop, "update items set n = 0; update twin set n = 0")
        shop.run("update items set n = 77; update twin set n = 77")
    for name in ("items", "twin"):
        [incident] = sandbox.incidents()
        assert (f"of work.{name} has another value" in incident.detail, column(shop, "select max(n) from twin")) == (
            True,
            [77],
        )
        sandbox.decide(incident, "undo-anyway")
    assert (sandbox.incidents(), column(shop, "select max(n) from twin")) == ([], [5])


@pytest.mark.parametrize("late", ["n = 78 where id = 2", "n = 78 where id = 3"])
def test_undo_anyway_does_not_overwrite_what_was_written_after_its_incident(shop, sandbox, late):
    shop.run(KEYED)
    with sandbox.failing_workflow():
        commit(shop, "update items set n = 0")
        shop.run("update items set n = 77 where id = 2")
    shop.run(f"update items set {late}")
    sandbox.decide(*sandbox.incidents(), "undo-anyway")
    assert (len(sandbox.incidents()), column(shop, "select max(n) from items")) == (1, [78])
    shop.run("update items set price = 1")  # the undo does not touch this column
    sandbox.decide(*sandbox.incidents(), "undo-anyway")
    assert (sandbox.incidents(), column(shop, "select n from items")) == ([], [1, 2, 3, 4, 5])


def test_rows_are_found_after_a_new_column_has_become_the_key(shop, sandbox):
    shop.run(KEYED)
    with sandbox.failing_workflow():
        commit(shop, "insert into items values (9); update items set n = 0 where id = 1")
        shop.run("alter table items add u uuid default gen_random_uuid(), drop constraint items_pkey")
        shop.run("alter table items add primary key (u)")
    for named in ("primary key of work.items", "work.items.u has been filled", "(id = 9) of work.items has another"):
        assert named in sandbox.incidents()[0].detail
        sandbox.decide(*sandbox.incidents(), "undo-anyway")
    assert (sandbox.incidents(), column(shop, "select n from items")) == ([], [1, 2, 3, 4, 5])


@pytest.mark.parametrize("own", ["delete from t where id = 1", "update t set s = 'paid' where id = 1"])
@pytest.mark.parametrize("then", ["select 1", "alter type state add value 'new'"])
def test_a_renamed_label_is_named_and_an_operator_can_give_the_new_one(shop, sandbox, own, then):
    in_both(shop, "create type state as enum ('paid', 'new'); create table t (id int primary key, s state)")
    in_both(shop, "insert into t values (1, 'new'), (2, 'new')")
    with sandbox.failing_workflow():
        commit(shop, own)
        in_both(shop, f"alter type state add value 'late'; alter type state rename value 'new' to 'open'; {then}")
    assert "the column s of work.t has lost the label 'new'" in sandbox.incidents()[0].detail
    sandbox.decide(*sandbox.incidents(), "edit-args", arguments={"values": {"work.t.state": "open"}})
    sandbox.decide(*sandbox.incidents(), "undo-anyway")
    assert "work.t.state, which is no column" in sandbox.incidents()[0].detail
    sandbox.decide(*sandbox.incidents(), "edit-args", arguments={"values": {"work.t.s": "open"}})
    sandbox.decide(*sandbox.incidents(), "undo-anyway")
    assert sandbox.incidents() == []
    assert_like_control(shop)


PARTS = """create table t (id int primary key) partition by range (id);
create table t0 partition of t for values from (0) to (10)"""
ATTACH = "create table t1 (like t including all); alter table t attach partition t1 for values from (10) to (20)"


@pytest.mark.parametrize(
    ("before", "own", "migration", "named"),
    [
        (KEYED, "delete from items", "alter table items add u uuid default gen_random_uuid()", "u has been filled"),
        (
            KEYED,
            "delete from items",
            "alter table items rename to b; alter table b rename to old; create table b (like old including all)",
            "the name work.b belongs to another table",
        ),
        (PARTS, "insert into t values (1)", "alter table t detach partition t0", "a partition of the table work.t"),
        (PARTS, "insert into t values (1)", "drop table t0", "a partition of the table work.t"),
    ],
)
def test_a_change_that_no_row_shows_is_named(shop, sandbox, before, own, migration, named):
    shop.run(before)
    with sandbox.failing_workflow():
        commit(shop, own)
        for each in migration.split("; "):
            shop.run(each)
    assert named in sandbox.incidents()[0].detail
    sandbox.decide(*sandbox.incidents(), "undo-anyway")
    assert sandbox.incidents() == []


@pytest.mark.parametrize(("option", "left"), [("excluded", [11]), ("only", [])])
def test_an_attached_partition_is_covered_like_its_parent(database, sandbox, option, left):
    database.run(PARTS)
    database.install(**{option: ["t"]})
    database.run(ATTACH)
    with sandbox.failing_workflow():
        commit(database, "insert into t values (11)")
    assert (sandbox.incidents(), column(database, "select id from t")) == ([], left)


def test_triggers_that_were_enabled_again_still_see_a_session_in_replica_mode(shop, sandbox):
    in_both(shop, f"{KEYED}; alter table items disable trigger all; alter table items enable trigger all")
    with sandbox.failing_workflow():
        commit(shop, "set local session_replication_role = replica; delete from items")
    assert_like_control(shop)


def test_the_text_of_a_migration_is_not_kept(shop):
    shop.run(f"{KEYED}; alter table items alter name type text using name || 'a secret'")
    assert column(shop, "select count(*) from amends.shapes s where s::text like '%a secret%'") == [0]


def test_a_rename_after_a_restore_is_followed(database, sandbox):
    database.run(KEYED)
    programs = database.server.programs
    dump = subprocess.run([programs / "pg_dump", "-Fc", database.url], capture_output=True, check=True).stdout
    subprocess.run([programs / "pg_restore", "--clean", "-1", "-d", database.url], input=dump, check=True)
    with sandbox.failing_workflow():
        commit(database, "delete from items where id = 1")
        database.run("alter table items rename n to m")
    assert (sandbox.incidents(), column(database, "select m from items where id = 1")) == ([], [1])


def test_a_dump_that_closes_the_gap_of_a_dropped_column_is_no_migration(database, sandbox):
    database.run(f"{KEYED}; alter table items drop name")
    before, programs = database.contents(), database.server.programs
    with sandbox.failing_workflow():
        commit(database, "delete from items where id = 1; update items set price = 0")
        dump = subprocess.run([programs / "pg_dump", "-Fc", database.url], capture_output=True, check=True).stdout
        subprocess.run([programs / "pg_restore", "--clean", "-1", "-d", database.url], input=dump, check=True)
    assert (sandbox.incidents(), database.contents()) == ([], before)


@pytest.mark.parametrize(
    ("case", "is_understood"),
    [("default that is dropped", True), ("longer text", False), ("renamed column", True), ("larger integer", False)],
)
def test_without_event_triggers_only_a_rewrite_needs_an_operator(bare_database, sandbox, case, is_understood):
    role, _ = new_role(bare_database)
    bare_database.run(f"alter database {bare_database.name} owner to {role}")
    bare_database.run(f"set role {role}; {KEYED}; {build_install(Options())}")
    with sandbox.failing_workflow():
        commit(bare_database, WRITES)
        bare_database.run(UNDERSTOOD[case])
    assert (not sandbox.incidents(), 3 in column(bare_database, "select id from items")) == (is_understood,) * 2


@pytest.mark.parametrize(
    ("old", "new", "expected"),
    [
        ("smallint", "bigint", True),
        ("bigint", "integer", False),
        ("integer", "numeric", True),
        ("integer", "numeric(9,0)", False),
        ("numeric(6,2)", "numeric(7,3)", True),
        ("numeric(6,2)", "numeric(6,3)", False),
        ("numeric(6,2)", "numeric(9,1)", False),
        ("numeric(3,0)", "bigint", False),
        ("text", "character varying", True),
        ("text", "character varying(999)", False),
        ("integer[]", "bigint[]", True),
        ("integer", "bigint[]", False),
        ("real", "double precision", False),
        ("timestamp without time zone", "timestamp with time zone", False),
    ],
)
def test_only_a_type_that_keeps_every_value_is_wider(old, new, expected):
    assert is_wider(old, new) is expected


@pytest.mark.parametrize("tool", ["django", "alembic"])
def test_the_migrations_of_a_real_tool(database, bare_database, sandbox, monkeypatch, tool):
    def migrate(target):
        for each in (database, bare_database):
            subprocess.run([sys.executable, "-m", "tests.postgres.migration_tools", tool, each.url, target], check=True)

    monkeypatch.setenv("AMENDS_POSTGRES__URL", database.url)
    migrate("first")
    for each in (database, bare_database):
        each.run("insert into shop_item select g, 'item' || g, g, g + 0.5 from generate_series(1, 5) g")
    with sandbox.failing_workflow():
        commit(database, WRITES.replace("items", "shop_item"))
        migrate("second")
    assert [each.detail for each in sandbox.incidents()] == []
    assert database.contents()["shop_thing"] == bare_database.contents()["shop_thing"]
    assert database.run("select * from shop_thing where id = 3")[0][4:] == (3, None, "new")

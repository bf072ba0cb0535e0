"""A migration that changes rows holds the undos of earlier writes to that table, and other migrations do not."""

import pytest
from tests.postgres.clients import ITEMS, numbers
from tests.postgres.databases import commit

from amends.integrations.postgres.installation import build_uninstall

pytestmark = pytest.mark.sampled

UPDATE = "update items set n = n + 100"
WIDEN = "alter table items alter n type bigint"
DELETE = "delete from items where id = 1"


@pytest.fixture
def shop(database):
    database.run(f"{ITEMS}; create table django_migrations (app text); create table alembic_version (number text)")
    database.run("insert into alembic_version values ('1')")
    return database


@pytest.mark.parametrize(
    "migration",
    [
        f"{UPDATE}; alter table items rename n to cents",
        f"{UPDATE}; {WIDEN}",
        f"{UPDATE}; create index on items (n)",
        f"{WIDEN}; savepoint inside; {UPDATE}; release inside",
        "create table archive as table items; delete from items",
        f"{UPDATE}; insert into django_migrations values ('0002')",
        f"{UPDATE}; update alembic_version set number = '2'",
    ],
)
def test_an_operator_decides_on_a_row_that_has_missed_a_migration(shop, sandbox, migration):
    with sandbox.failing_workflow():
        commit(shop, DELETE)
        shop.run(f"begin; {migration}; commit")
    [incident] = sandbox.incidents()
    assert "items may have missed a data migration" in incident.detail
    assert shop.run("select * from items where id = 1") == []
    sandbox.decide(incident, "undo-anyway")
    assert shop.run("select * from items where id = 1") == [(1, 0)]


@pytest.mark.parametrize(
    "transactions",
    [
        [f"{WIDEN}; insert into django_migrations values ('0002')"],
        [UPDATE, WIDEN],
        [f"{WIDEN}; insert into items values (9, 9)"],
        ["update items set n = 0 where n is null; alter table items alter n set not null"],
        [f"create temporary table ids (id int); create table if not exists items (); {UPDATE}"],
    ],
)
def test_other_migrations_and_writes_need_no_operator(shop, sandbox, transactions):
    with sandbox.failing_workflow():
        commit(shop, DELETE)
        for each in transactions:
            shop.run(each)
    assert (sandbox.incidents(), shop.run("select n from items where id = 1")) == ([], [(0,)])


def test_an_earlier_insertion_and_a_later_write_are_undone(shop, sandbox):
    with sandbox.failing_workflow():
        commit(shop, "insert into items values (9, 9)")
        shop.run(f"{WIDEN}; {UPDATE} where id < 9")
        commit(shop, DELETE)
    assert (sandbox.incidents(), numbers(shop)) == ([], [100, 100, 100])


@pytest.mark.parametrize(("app", "incidents"), [("shop", 1), ("blog", 0)])
def test_unapplying_a_django_migration_holds_the_undos_of_its_app(shop, sandbox, app, incidents):
    shop.run(f"alter table items rename to shop_item; insert into django_migrations values ('{app}')")
    with sandbox.failing_workflow():
        commit(shop, "delete from shop_item")
        shop.run("delete from django_migrations")
    assert len(sandbox.incidents()) == incidents


def test_a_migration_can_go_on_to_uninstall_amends(shop):
    shop.run(f"{WIDEN}; {build_uninstall()}; insert into django_migrations values ('0002')")
    assert shop.run("select to_regnamespace('amends')") == [(None,)]


@pytest.mark.parametrize("mode", ["", "concurrently"])
def test_refreshing_a_materialized_view_is_no_migration(shop, sandbox, mode):
    shop.run("create materialized view totals as select sum(n) from items; create unique index on totals (sum)")
    with sandbox.failing_workflow():
        commit(shop, f"{UPDATE}; refresh materialized view {mode} totals")
    assert (sandbox.incidents(), numbers(shop)) == ([], [0, 0, 0])

"""A report says whether someone else had written a row before the undo subtracted from its counter."""

import re

import pytest
from tests.postgres.databases import column, commit

from amends.producers import workflow

pytestmark = pytest.mark.sampled

SELL = "update stock set quantity = quantity - 1"
WARNING = ", with a counter that another writer had written"


@pytest.fixture
def shop(database):
    database.run("create table stock (id int primary key, quantity int, note text)")
    database.run("insert into stock values (1, 10), (2, 10)")
    database.install(counters=["quantity"])
    return database


def succeed(database, name, statement):
    with workflow(name, detached=True):
        commit(database, statement)


@pytest.mark.parametrize("counted", [50, 9], ids=["another value", "the same value"])
@pytest.mark.parametrize("is_outside", [True, False], ids=["outside", "in a workflow"])
@pytest.mark.parametrize("sale", ["none", "before", "after"])
def test_a_stocktake_is_reported_even_beside_a_sale_that_was_undone(shop, sandbox, counted, is_outside, sale):
    stocktake = f"update stock set quantity = {counted - (sale == 'before')} where id = 2"
    with sandbox.failing_workflow():
        commit(shop, SELL)
        if sale == "before":
            succeed(shop, "sale", SELL)
        if is_outside:
            shop.run(stocktake)
        else:
            succeed(shop, "stocktake", stocktake)
        if sale == "after":
            succeed(shop, "sale", SELL)
        if sale != "none":
            sandbox.roll_back("sale")
    assert column(shop, "select quantity from stock where id = 2") == [counted + 1]
    assert sandbox.status("test").story.startswith(f"undone{WARNING}: ")
    assert "has since written the row (id = 2) of stock. If it set an absolute" in repr(sandbox.events("test"))


@pytest.mark.parametrize("later", [SELL, "update stock set note = 'n'"])
@pytest.mark.parametrize("is_own", [True, False], ids=["own", "another workflow's"])
def test_a_later_write_that_was_undone_is_not_reported(shop, sandbox, later, is_own):
    before = shop.contents()
    with sandbox.failing_workflow():
        commit(shop, SELL)
        if is_own:
            commit(shop, later)
        else:
            succeed(shop, "other", later)
            sandbox.roll_back("other")
    assert (shop.contents(), WARNING in sandbox.status("test").story) == (before, False)


def test_the_result_names_the_counters_of_every_table(shop, sandbox):
    shop.run("create table twin (like stock including all); insert into twin table stock")
    with sandbox.failing_workflow():
        commit(shop, f"{SELL}; update twin set quantity = quantity - 1 where id = 1")
        shop.run("update stock set quantity = 50; update twin set quantity = 50")
    assert re.search(r"of stock and 1 more \(id = \d\), and the row \(id = 1\) of twin\.", repr(sandbox.events()))


def test_a_partial_undo_with_long_names_keeps_its_advice_and_both_warnings(database, sandbox):
    table = "t" * 63
    database.run(f"create table {table} (id uuid primary key, quantity int, state text, n serial)")
    database.run(f"insert into {table} select gen_random_uuid(), 10 from generate_series(1, 8)")
    database.install(counters=["quantity"])
    with sandbox.failing_workflow():
        commit(database, f"update {table} set quantity = 9, state = 'a'")
        database.run(f"update {table} set quantity = 50, state = case when n < 4 then 'b' else 'a' end")
    sandbox.decide(sandbox.incidents()[0], "edit-args", arguments={"skip_conflicts": True})
    [incident] = sandbox.incidents()
    assert re.search(r"Among the rows left, the row \(id = .*repair them and use mark-undone", incident.detail)
    sandbox.decide(incident, "accept-loss")
    assert re.search("needs a check: .*A counter is wrong", sandbox.status().steps[0].fate)


@pytest.mark.parametrize(("others", "left"), [(0, None), (2, 2)])
def test_a_counter_that_began_as_null_counts_from_zero(database, sandbox, others, left):
    database.run("create table pages (id int primary key, views int); insert into pages values (1, null)")
    database.install(counters=["views"])
    view = "update pages set views = coalesce(views, 0) + 1"
    with sandbox.failing_workflow():
        commit(database, view)
        for _ in range(others):
            database.run(view)
    assert (sandbox.incidents(), database.run("select views from pages")) == ([], [(left,)])

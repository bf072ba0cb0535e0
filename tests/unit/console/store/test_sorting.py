"""The order and the period of lists, across pages, in both databases, and the limits of their downloads."""

from __future__ import annotations

import pytest
from tests.support.console_pages import read_page
from tests.support.workflow_trees import WorkflowTrees

from amends.console.api import downloads
from amends.console.store import DeadLetterQuery, InvalidCursorError, WorkflowQuery
from amends.console.views.lists.order import DEAD_LETTER_KEYS, INCIDENT_KEYS, WORKFLOW_KEYS, parse_order
from amends.console.views.lists.period import InvalidFilterError
from amends.console.views.read_model import IncidentFilter
from amends.producers import workflow
from amends.schemas.commands import Phase

ORDERS = [  # oldest first: workflow id, amount, currency, tool
    ("d", "9", "EUR", "pay"),
    ("é", "5000", "JPY", "book"),
    ("B", "100", "EUR", "pay"),
    ("a", "-20.5", "EUR", "wire"),
    ("c", "9.0", "EUR", "book"),
    ("e", "1", "USD", "pay"),
]
NAMES = {
    "workflows": lambda row: row.workflow_id,
    "incidents": lambda row: row.incident.workflow_id,
    "dead_letters": lambda row: row.key,
}
KEYS = {"workflows": WORKFLOW_KEYS, "incidents": INCIDENT_KEYS, "dead_letters": DEAD_LETTER_KEYS}
EXPECTED = {
    "": "ecaBéd",
    "time": "déBace",
    "workflow": "Bacdeé",
    "-workflow": "éedcaB",
    "tool": "écdBea",
    "agent": "écdBea",
    "-tenant": "aeBdcé",
    "-calls": "ecaBéd",
    "-amount:EUR": "Bacdeé",
    "amount:eur": "dcaBée",
    "-amount:JPY": "éecaBd",
    "-amount:": "ecaBéd",
}


@pytest.fixture
def store(ledger, read):
    for name, amount, currency, tool in ORDERS:
        ledger.now_ms += 1_000
        ledger.stuck(name, amount, currency, tool=tool, agent=tool, tenant=tool)
    return read()


def walk(store, kind, sort="", query=None, after=None):
    names = ""
    while True:
        page = getattr(store, kind)(query, after, 2, parse_order(sort, KEYS[kind]))
        names += "".join(map(NAMES[kind], page.rows))
        if (after := page.next) is None:
            return names


@pytest.mark.parametrize("kind", KEYS)
def test_every_order_holds_across_pages_and_compares_amounts_in_one_currency(store, kind):
    expected = {sort: names for sort, names in EXPECTED.items() if sort.strip("-").split(":")[0] in ("", *KEYS[kind])}
    assert {sort: walk(store, kind, sort) for sort in expected} == expected


def test_a_run_that_matches_a_search_in_several_ways_is_sorted_in_once(store):
    query = WorkflowQuery(text="pay", phases=frozenset({Phase.TURNED, Phase.RUNNING}))
    assert [walk(store, "workflows", sort, query) for sort in ("-amount:EUR", "time")] == ["Bde", "dBe"]
    assert store.currencies() == ["EUR", "JPY", "USD"]


def test_rows_that_arrive_between_two_pages_do_not_shift_the_others(store, ledger, read):
    first = store.incidents(None, None, 2, parse_order("-amount:EUR", INCIDENT_KEYS))
    ledger.stuck("x", "700", "EUR")
    ledger.stuck("y", "10", "EUR")
    assert walk(read(), "incidents", "-amount:EUR", after=first.next) == "ycdeé"
    for cursor in (first.next, "%", "kQE=", "é"):
        with pytest.raises(InvalidCursorError):
            walk(store, "incidents", "-amount:JPY", after=cursor)


def test_a_period_includes_its_start_and_not_its_end(store):
    started = {row.workflow_id: row.started_at_ms for row in store.workflows().rows}
    opened = {row.incident.workflow_id: row.incident.opened_at_ms for row in store.incidents().rows}
    written = store.dead_letters().rows[0].dead_at_ms
    for sort in ("time", "workflow"):
        runs = WorkflowQuery(started_since_ms=started["B"], started_until_ms=started["e"])
        assert walk(store, "workflows", sort, runs) == "Bac"
        assert walk(store, "incidents", sort, IncidentFilter(since_ms=opened["B"], until_ms=opened["e"])) == "Bac"
    periods = [{"since_ms": written}, {"since_ms": written + 1}, {"until_ms": written}]
    assert [store.dead_letters(DeadLetterQuery(**period)).total for period in periods] == [6, 0, 0]


@pytest.mark.parametrize("sort", ["amount", "-amount:€", "tool:EUR", "calls", "--time", "id; DROP TABLE runs"])
def test_an_unknown_order_is_rejected(sort):
    with pytest.raises(InvalidFilterError):
        parse_order(sort, INCIDENT_KEYS)


def test_a_parent_is_sorted_by_the_amount_that_includes_its_descendants(pipeline, open_store):
    shop = WorkflowTrees(pipeline)
    shop.stuck |= {"a", "b", "m"}
    with pipeline.failing(id="P"), workflow("Q"):
        shop.child("a", 10)
        shop.child("b", 30)
    with pipeline.failing(id="m"):
        shop.charge("m", 35)
    pipeline.work(3)
    store = open_store()
    store.ingest(shop.records())
    assert walk(store, "workflows", "-amount:EUR") in ("PQmba", "QPmba")
    assert walk(store, "incidents", "-amount:EUR").replace("Q", "") == "Pmba"  # Q has an incident for each child


@pytest.mark.parametrize("database", ["sqlite"])
@pytest.mark.parametrize("path", ["/workflows.csv", "/api/v1/incidents.csv", "/dead-letters.csv"])
def test_a_download_is_whole_or_rejected(store, monkeypatch, path):
    monkeypatch.setattr(downloads, "ROWS_MAX", len(ORDERS))
    assert len(read_page(store, path).splitlines()) == 1 + len(ORDERS)
    monkeypatch.setattr(downloads, "ROWS_MAX", len(ORDERS) - 1)
    assert "More than 5 rows match" in read_page(store, path)
    store.progress.is_followed = True  # and it has not caught up yet
    assert "would be incomplete" in read_page(store, path)


@pytest.mark.parametrize("database", ["sqlite"])
def test_only_the_latest_run_of_an_id_can_be_selected(ledger, read):
    ledger.order("again", end="SUCCEEDED")
    ledger.now_ms += 2 * ledger.config.grace_ms
    ledger.order("again", end="SUCCEEDED")
    assert [row.is_superseded for row in read().workflows().rows] == [False, True]
    assert read_page(read(), "/workflows").count('name="ids" value="again"') == 1

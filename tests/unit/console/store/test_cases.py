"""A parent and its children are one case: one cause, one count and one total."""

from __future__ import annotations

import csv
import re
import sqlite3
from contextlib import closing
from decimal import Decimal

import pytest
from tests.compatibility.golden_records import GOLDEN
from tests.support.console_pages import read_page
from tests.support.workflow_trees import WorkflowTrees
from tests.unit.console.store.conftest import FakeKafka

from amends.console.metrics.exposition import render_metrics
from amends.console.store.runs import cases, old_links
from amends.console.views.causes import Cause
from amends.console.views.read_model import IncidentFilter
from amends.kafka.records import Record
from amends.processors.transitions.child_side import is_request
from amends.producers import workflow
from amends.schemas.facts import Decision
from amends.schemas.serialization.codec import decode


@pytest.fixture
def shop(pipeline):
    return WorkflowTrees(pipeline)


@pytest.fixture
def read(shop, open_store):
    store = open_store()
    store.ledger = FakeKafka(shop.records)

    def catch_up():
        shop.pipeline.work(3)
        store.ingest(shop.records())
        return store

    return catch_up


def fail_with_grandchildren(shop, count):
    for number in range(count):
        shop.stuck.add(f"7/pay-{number}")
        with shop.pipeline.failing(id=f"cart-{number}"), workflow(f"order-{number}"):
            shop.child(f"7/pay-{number}")


def read_counts(store):
    """Return the number of open incidents in the navigation, above the list and in the overview."""
    page = read_page(store, "/incidents")
    badge, heading = re.search(r'class="count bad">(\d+)', page), re.search(r"(\d+) open incident", page)
    return [int(badge[1]), int(heading[1]), store.overview(0).incidents_open]


def test_one_outage_below_many_parents_is_one_cause_and_is_counted_once(shop, read):
    fail_with_grandchildren(shop, 3)
    store = read()
    assert [(row.cause, row.count) for row in store.overview(0).causes] == [
        (Cause("undo_failed", "shop.charge", "shop"), 3)
    ]
    assert read_counts(store) == [3, 3, 3]
    assert "6 open incidents" in read_page(store, "/incidents?kind=child_waits")
    assert {cause: count for cause, (count, _) in store.totals().open_incidents.items()} == {
        Cause("undo_failed", "shop.charge", "shop"): 3,
        Cause("child_waits"): 6,
    }
    assert store.totals().stalled_parents == 0


def test_a_parent_whose_child_has_nothing_to_decide_is_listed_itself(shop, read):
    fail_with_grandchildren(shop, 3)
    store = read()
    lost = [row.incident for row in store.incidents().rows if row.incident.workflow_id in ("7/pay-0", "7/pay-1")]
    store.ingest(Record("amends.incidents", 0, 99 + n, 0, i.incident_id.encode(), None) for n, i in enumerate(lost))
    parents, refunds = store.overview(0).causes
    assert (parents.cause, parents.count, refunds.count) == (Cause("child_waits"), 2, 1)
    assert parents.example.incident.workflow_id.startswith("order-")
    store.progress.finish_round(1)
    assert b'amends_parents_stalled{kind="child_waits"} 2.0' in render_metrics(store, 1)
    assert read_counts(store) == [3, 3, 3]


def book_trip(shop):
    shop.stuck |= {"seat-2", "hotel"}
    with shop.pipeline.failing(id="trip"):
        shop.charge("fee", 15)
        shop.child("hotel", 640, "CHF")
        with workflow("flight"):
            shop.charge("ticket", 1200)
            shop.child("seat-1", 30)
            shop.child("seat-2", 45)
        shop.child("newsletter", 1, detached=True)


def describe(amounts):
    return {name: texts for name in amounts.__slots__ if (texts := list(map(str, getattr(amounts, name))))}


def read_text(store, path):
    return " ".join(re.sub(r"<[^>]+>", " ", read_page(store, path)).split())


def test_a_parent_adds_up_its_descendants_as_the_service_saw_them(shop, read):
    book_trip(shop)
    read()
    shop.decide("hotel", Decision.ACCEPT_LOSS)
    store = read()
    store.ledger.is_down = True
    detail = store.workflow("trip")
    assert shop.refunds == {"fee": 1, "ticket": 1, "seat-1": 1}
    assert [(each.workflow_id, each.depth, each.incidents_open) for each in detail.case.members] == [
        *(("trip", 0, 0), ("hotel", 1, 0), ("flight", 1, 0), ("seat-1", 2, 0), ("seat-2", 2, 1))
    ]
    assert describe(detail.case.amounts) == {
        "total": ["640.00 CHF", "1,290.00 EUR"],
        "undone": ["1,245.00 EUR"],
        "at_risk": ["45.00 EUR"],
        "lost": ["640.00 CHF"],
    }
    assert (store.case("trip"), store.case("unknown").members) == (detail.case, ())
    rows = store.incidents().rows
    assert len(rows) == 3
    at_risk = detail.case.amounts.at_risk
    assert {detail.row.at_risk, store.overview(0).at_risk, *(row.amounts for row in rows)} == {at_risk}


def test_a_parents_incident_stakes_only_the_child_that_it_waits_for(shop, read):
    book_trip(shop)
    rows = read().incidents(IncidentFilter(workflow="trip")).rows
    assert {row.incident.tool_name: str(*row.amounts) for row in rows} == {
        "workflow hotel": "640.00 CHF",
        "workflow flight": "45.00 EUR",
    }


def copy_as_released(source, target):
    """Write a database of 0.3.0: only its tables and columns, and no links to parents."""
    with closing(sqlite3.connect(target, isolation_level=None)) as db:
        db.executescript((GOLDEN / "0.3.0" / "console.sql").read_text("utf-8"))
        db.execute("ATTACH ? AS new", [str(source)])
        for (table,) in db.execute("SELECT name FROM sqlite_schema WHERE type = 'table' AND name != 'meta'").fetchall():
            columns = ", ".join(row[1] for row in db.execute(f"PRAGMA main.table_info({table})"))
            db.executescript(f"DELETE FROM {table}; INSERT INTO {table} SELECT {columns} FROM new.{table}")
        db.execute("DELETE FROM terms WHERE kind = 'parent'")


@pytest.mark.parametrize("database", ["sqlite"])  # 0.3.0 had no other
@pytest.mark.parametrize("begins_with", ["start", "something else"])
def test_a_parent_that_was_stored_by_0_3_0_has_its_childrens_amounts(
    shop, open_store, tmp_path, monkeypatch, begins_with
):
    book_trip(shop)
    shop.pipeline.work(3)
    new = open_store("new.db")
    new.ingest(shop.records())
    copy_as_released(tmp_path / "new.db", tmp_path / "old.db")
    monkeypatch.setattr(old_links, "AT_ONCE", 2)
    if begins_with != "start":
        monkeypatch.setattr(old_links, "parse_event", lambda _record: None)
    old = open_store("old.db")
    detail = old.workflow("trip")
    assert list(map(str, detail.row.at_risk)) == ["640.00 CHF", "45.00 EUR"]
    assert describe(detail.case.amounts) == {
        "total": ["640.00 CHF", "1,290.00 EUR"],
        "undone": ["1,245.00 EUR"],
        "at_risk": ["640.00 CHF", "45.00 EUR"],
    }
    assert sorted(str(*row.amounts) for row in detail.incidents) == ["45.00 EUR", "640.00 CHF"]
    assert old.workflows().rows == new.workflows().rows


def read_column(store, path, column):
    rows = csv.DictReader(read_page(store, path).lstrip("\ufeff").splitlines())
    return sorted((row["workflow_id"], Decimal(row[column])) for row in rows if row[column])


def test_a_download_counts_each_call_once_and_in_the_nearest_row_that_it_has(shop, read):
    book_trip(shop)
    store = read()
    assert read_column(store, "/workflows.csv", "at_risk_EUR") == [("seat-2", 45)]
    assert read_column(store, "/workflows.csv", "at_risk_CHF") == [("hotel", 640)]
    assert read_column(store, "/workflows.csv?q=trip", "at_risk_EUR") == [("trip", 45)]
    assert "640.00 CHF + 45.00 EUR" in read_page(store, "/workflows.csv")
    assert read_column(store, "/incidents.csv", "amount_EUR") == [("seat-2", 45)]
    assert [size for _, size in read_column(store, "/incidents.csv?kind=child_waits", "amount_EUR")] == [45]


def test_the_pages_lead_from_a_grandchild_to_its_case_and_back(shop, read):
    book_trip(shop)
    store = read()
    (incident,) = store.incident_records(IncidentFilter(workflow="seat-2"))
    assert "Workflows / trip / flight /" in read_text(store, "/workflows/show?id=seat-2")
    assert "which is part of trip" in read_text(store, f"/incidents/{incident.incident_id}")
    assert incident.incident_id in read_page(store, "/workflows/show?id=trip")
    assert "seat-2 Needs a decision shop.charge at risk 45.00 EUR" in read_text(store, "/workflows/show?id=trip")


def test_an_earlier_run_of_a_childs_id_is_not_counted(shop, read):
    for parent, amount in (("monday", 7), ("tuesday", 9)):
        with workflow(parent):
            shop.child("report", amount)
        shop.pipeline.pass_by(2 * 3_600_000)
    store = read()
    assert [describe(store.workflow(parent).case.amounts) for parent in ("monday", "tuesday")] == [
        {"total": [amount], "in_effect": [amount]} for amount in ("7.00 EUR", "9.00 EUR")
    ]


def test_a_total_is_incomplete_if_only_the_parents_request_is_left_of_a_child(shop, read, open_store):
    book_trip(shop)
    read()
    partial = open_store()
    ledger = (record for record in shop.records() if record.topic == "amends.ledger")
    partial.ingest(record for record in ledger if record.key != b"seat-1" or is_request(decode(record.value)))
    assert "'seat-1'" in partial.case("trip").incomplete


def test_a_total_says_what_it_leaves_out(shop, read, open_store, monkeypatch):
    book_trip(shop)
    store, partial = read(), open_store()
    partial.ingest(record for record in shop.records() if record.key != b"seat-1")
    assert "The totals are incomplete. The ledger has no events of the child" in read_text(
        partial, "/workflows/show?id=trip"
    )
    assert store.workflow("trip").case.incomplete == ""
    monkeypatch.setattr(cases, "MEMBERS_MAX", 4)
    case = store.workflow("trip").case
    assert (len(case.members), case.incomplete) == (4, "Only the first 4 workflows are counted.")

"""The reports count each effect once, and agree with the service's own records."""

from __future__ import annotations

import csv
import io
from decimal import Decimal

import pytest
from msgspec.structs import replace
from tests.support.action_bench import ActionBench
from tests.support.console_pages import read_page
from tests.support.partition_ledger import contract_of
from tests.support.reports import decide, in_sqlite, totals
from tests.support.workflow_trees import WorkflowTrees

from amends.console.decisions.model import Action, ActionRequest, Outcome, Target
from amends.console.store.audit.coverage import Coverage
from amends.console.store.audit.entries import Result, ResultEntry
from amends.console.store.audit.report import Calls, Grouping, ReportQuery, UndoTime, build_report
from amends.console.store.audit.tables import store_results
from amends.console.store.database.base import _define_row
from amends.console.views.lists.period import InvalidFilterError
from amends.producers import workflow
from amends.schemas.attributes.undos import CALLBACK
from amends.schemas.contract import Idempotency
from amends.schemas.facts import Decision, Party, StepStatus, UndoStatus, WorkflowStatus
from amends.schemas.topics import DAY_MS
from amends.tools import KEY, compensable, irreversible


def test_the_report_agrees_with_the_bank_after_retries_lost_answers_and_children(pipeline, open_store):
    bench, ledger, store = ActionBench(pipeline), WorkflowTrees(pipeline), open_store()
    bank, charged = bench.bank, {"retried": 70, "dropped": 300, "child": 4_000, "parent": 5}
    charge = bank.tool("bank.charge", keyed=True)

    def act(action, order):
        (incident,) = bench.open_incidents(order)
        request = ActionRequest(Action(action), Target.INCIDENT, incident.incident_id, "checked", accept_risk=True)
        assert bench.service().perform(request, "ann").outcome is Outcome.WRITTEN
        pipeline.work(10)
        store.ingest(ledger.records())

    bench.fail("lost", charge, 50_000)
    bench.fail("stuck", charge, 900, "JPY")
    bench.fail("retried", charge, 70)
    act("retry", "retried")
    bank.mode = "drop"
    bench.fail("dropped", charge, 300)
    bank.mode = "up"
    with pipeline.failing(id="parent"):
        charge("parent", 5)
        with workflow("child"):
            charge("child", 4_000)
    with workflow("succeeded"):
        charge("succeeded", 1)
    for action, order in (("retry", "retried"), ("retry", "dropped"), ("accept-loss", "lost")):
        act(action, order)
    refunded = sum(charged[order] * count for order, count in bank.refunds.items())
    expected = {"recovered EUR": refunded, "lost EUR": 50_000, "at_risk JPY": 900}
    assert (refunded, totals(store, pipeline.now_ms)) == (4_375, expected)
    rebuilt = open_store()
    rebuilt.ingest(ledger.records())
    for by in Grouping:
        assert rebuilt.report(ReportQuery(by=by), pipeline.now_ms) == store.report(ReportQuery(by=by), pipeline.now_ms)


@in_sqlite
@pytest.mark.parametrize(
    ("order_total", "expected"),
    [(True, {"recovered EUR": 100, "unconfirmed EUR": 100}), (False, {"recovered EUR": 100, "recovered None": 1})],
)
def test_the_items_of_a_cancelled_order_are_not_added_to_its_total(pipeline, open_store, order_total, expected):
    money = {"amount": "input.amount", "currency": "input.currency"}

    @compensable("orders.create", **(money if order_total else {}))
    def create(amount: int, currency: str = "EUR") -> dict:
        return {"id": "ord_8f3a91c2"}

    @compensable("orders.add", **money)
    def add(order: str, amount: int, currency: str = "EUR") -> None: ...

    @create.undo(arguments={"order": "output.id"}, covers=["orders.add"], lane="shop")
    def cancel(order: str, *, key: str = KEY) -> None: ...

    @add.undo(arguments={"order": "input.order"}, lane="shop")
    def remove(order: str, *, key: str = KEY) -> None:
        raise AssertionError

    with pipeline.failing(create, add):
        order = create(100)["id"]
        add(order, 60)
        add(order, 40)
    pipeline.work(10)
    (store := open_store()).ingest(WorkflowTrees(pipeline).records())
    assert totals(store, pipeline.now_ms) == expected


@in_sqlite
def test_an_undo_that_found_nothing_recovered_nothing(ledger, read):
    ledger.order("gone", "10", end="FAILED")
    ledger.undo("s", UndoStatus.STARTED)
    ledger.undo("s", UndoStatus.NOTHING_TO_UNDO)
    ledger.order("answer lost", "7", end="FAILED")
    ledger.undo("s", UndoStatus.STARTED)
    ledger.undo("s", UndoStatus.UNKNOWN)
    ledger.undo("s", UndoStatus.STARTED, attempt=1)
    ledger.undo("s", UndoStatus.NOTHING_TO_UNDO, attempt=1)
    assert totals(read()) == {"nothing_to_undo EUR": 10, "unconfirmed EUR": 7}


@in_sqlite
def test_the_undo_of_a_call_that_may_not_have_happened_is_unconfirmed(ledger, read):
    ledger.start()
    ledger.started("s", contract_of("pay", undo=Idempotency.NATURAL), attributes={"amount": "9", "currency": "EUR"})
    ledger.ended("s", StepStatus.UNKNOWN)
    ledger.report(WorkflowStatus.FAILED)
    ledger.wait(60_000, until=ledger.commanded)
    ledger.undone("s")
    assert totals(read()) == {"unconfirmed EUR": 9}


def test_a_late_success_replaces_an_accepted_loss(ledger, read):
    ledger.stuck("w", "20")
    decide(ledger, Decision.ACCEPT_LOSS)
    assert totals(read()) == {"lost EUR": 20}
    ledger.undo("s", UndoStatus.UNDONE)
    assert totals(read()) == {"recovered EUR": 20}


@in_sqlite
@pytest.mark.parametrize(("decision", "figure"), [("accept_loss", "lost"), ("mark_undone", "recovered")])
def test_a_refund_that_bounces_is_at_risk_until_an_operator_decides(ledger, read, decision, figure):
    ledger.order("w", "20", end="FAILED")
    ledger.undone("s")
    assert totals(read()) == {"recovered EUR": 20}
    ledger.undo("s", UndoStatus.FAILED, attributes={CALLBACK: "true"})
    assert totals(read()) == {"at_risk EUR": 20}
    decide(ledger, Decision(decision), "contradiction")
    assert totals(read()) == {f"{figure} EUR": 20}


@in_sqlite
def test_failed_work_that_an_operator_keeps_is_lost_until_it_is_rolled_back(ledger, read):
    ledger.order("w", "50000", end="SUCCEEDED")
    ledger.report(WorkflowStatus.FAILED)
    assert totals(read()) == {"at_risk EUR": 50_000}
    decide(ledger, Decision.ACCEPT_LOSS, "failed_after_success", None)
    assert totals(read()) == {"lost EUR": 50_000}
    ledger.report(WorkflowStatus.ROLLBACK_REQUESTED, writer=Party.PERSON)
    assert totals(read()) == {"at_risk EUR": 50_000}
    ledger.undone("s")
    assert totals(read()) == {"recovered EUR": 50_000}


def test_one_payment_that_two_workflows_received_under_one_key_counts_once(open_store):
    first = ResultEntry("a", 1, 1_000, Result.LOST, "", "agent", "pay", "20", "EUR", None, "one payment")
    others = (replace(first, identity=name, at_ms=2_000, result=Result.RECOVERED) for name in "bc")
    with (store := open_store()).database.writing() as db:
        store_results(db, [first, *others, replace(first, identity="d", shared_effect="another")])
    assert totals(store) == {"recovered EUR": 20, "lost EUR": 20}


def test_rows_and_filters_follow_the_tenant_agent_and_tool(ledger, read):
    for tenant, agent, tool, took_ms in (
        ("acme", "a", "pay", 1_000),
        ("acme", "b", "wire", 9_000),
        ("", "b", "pay", 0),
    ):
        ledger.order(f"{tenant}{agent}", "1.10", end="FAILED", tenant=tenant, agent=agent, tool=tool)
        ledger.now_ms += took_ms
        ledger.undone("s")
    ledger.stuck("stuck", "5", "USD", tenant="acme")
    store = read()
    rows = store.report(ReportQuery(0, by=Grouping.TENANT), 2_000_000).rows
    assert [(row.name, row.undo_time) for row in rows] == [
        ("", UndoTime(0, 0, 0)),
        ("acme", UndoTime(1_000, 9_000, 9_000)),
    ]
    assert totals(store, tenant="acme", agent="a") == {"recovered EUR": Decimal("1.10"), "at_risk USD": 5}
    assert totals(store, tool="pay") == {"recovered EUR": Decimal("2.20"), "at_risk USD": 5}
    later = store.report(ReportQuery(1_500_000), 2_000_000)
    assert (later.rows, list(map(str, later.at_risk_outside))) == ((), ["5.00 USD"])


def test_a_period_is_complete_only_if_all_of_it_is_asked_for_and_known():
    calls = [Calls(day, "lost", "1", "EUR", None, 1) for day in (0, 1, 2, 3, 4, 5)]
    coverage = Coverage(((0, 2 * DAY_MS + 1), (3 * DAY_MS, 6 * DAY_MS)))
    report = build_report(Grouping.DAY, (1, 5 * DAY_MS + 1), calls, (), coverage)
    assert [row.name for row in report.rows if row.complete] == ["1970-01-05", "1970-01-04", "1970-01-02"]
    assert not report.total.complete
    assert "from 1970-01-03 00:00:00 UTC to 1970-01-04 00:00:00 UTC" in report.warnings[0]
    weeks = build_report(Grouping.WEEK, (0, 6 * DAY_MS), calls, (), coverage).rows
    assert [(row.name, row.count_calls("lost")) for row in weeks] == [("1970-01-05", 2), ("1969-12-29", 4)]


@pytest.mark.parametrize("query", [ReportQuery(5, 5), ReportQuery(11)])
def test_an_empty_or_future_period_is_refused(query):
    with pytest.raises(InvalidFilterError):
        query.find_period(10)


@in_sqlite
def test_the_page_and_the_download_show_a_loss_and_keep_a_name_as_text(ledger, read):
    ledger.stuck("w", "50000", tenant="=<b>x")
    decide(ledger, Decision.ACCEPT_LOSS)
    store, query = read(), "?since=1970-01-01&by=tenant"
    page = read_page(store, f"/reports{query}")
    assert "50,000.00" in page
    assert "<b>x" not in page
    (row,) = csv.DictReader(io.StringIO(read_page(store, f"/reports.csv{query}").lstrip("\ufeff")))
    assert (row["tenant"], row["lost"], row["currency"]) == ("'=<b>x", "50000", "EUR")
    assert "is not a time" in read_page(store, "/reports?since=yesterday")


def test_a_later_report_defines_no_new_row_class(read):
    store = read()
    store.report(ReportQuery(by=Grouping.DAY), 2_000_000)
    defined = _define_row.cache_info().misses
    store.report(ReportQuery(by=Grouping.DAY), 2_000_001)
    assert _define_row.cache_info().misses == defined


@pytest.mark.parametrize(
    ("action", "options", "lost"),
    [("accept-harmless", {}, 0), ("accept-loss", {}, 1), ("accept-harmless", {"amount": "input.fee"}, 1)],
)
def test_a_call_that_destroyed_nothing_is_a_loss_only_if_it_cost_money(pipeline, open_store, action, options, lost):
    bench, store = ActionBench(pipeline), open_store()
    send = irreversible("mail.send", **options)(lambda fee: None)
    with pipeline.failing(send, id="mailed"):
        send(3)
    (incident,) = bench.open_incidents("mailed")
    request = ActionRequest(Action(action), Target.INCIDENT, incident.incident_id, "it can stay", accept_risk=True)
    assert bench.service().perform(request, "ann").outcome is Outcome.WRITTEN
    pipeline.work(10)
    store.ingest(WorkflowTrees(pipeline).records())
    total = store.report(ReportQuery(), pipeline.now_ms + 1).total
    assert (total.count_calls("lost"), total.count_calls("at_risk")) == (lost, 0)

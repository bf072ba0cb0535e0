"""What the store answers about a ledger that the real state machine has processed."""

from __future__ import annotations

from dataclasses import replace
from types import SimpleNamespace

import pytest
from tests.support.console_pages import read_page
from tests.support.partition_ledger import contract_of

from amends.console.client.api_backend import ApiBackend
from amends.console.decisions.model import Action
from amends.console.decisions.recommendation import choose_leading
from amends.console.store import (
    AuditQuery,
    DeadLetterQuery,
    InvalidCursorError,
    WorkflowQuery,
    workflow_queries,
)
from amends.console.views.causes import Cause
from amends.console.views.read_model import IncidentFilter
from amends.kafka.records import Record
from amends.processors.throttling.circuit_breaker import Breaker, build_breaker_incident
from amends.schemas.commands import Incident, IncidentState, Phase
from amends.schemas.facts import Decision, Party, RequestedApproval, StepEvent, StepStatus, UndoStatus, WorkflowStatus
from amends.schemas.rules.amounts import money_of
from amends.schemas.rules.approvals import APPROVAL_INCIDENT
from amends.schemas.rules.operator_actions import Target, build_pause, build_resume, destinations
from amends.schemas.serialization.codec import encode


def texts(amounts):
    return [str(money) for money in amounts]


def ids(page):
    return [row.workflow_id for row in page.rows]


def test_the_overview_groups_incidents_by_cause_and_adds_amounts_exactly(ledger, read):
    for number in range(3):
        ledger.stuck(f"e{number}", "0.10")
    ledger.stuck("big", "12345678901234567890.123456789012345678", "USD")
    ledger.stuck("small", "0.000000000000000001", "USD", tool="ship")
    ledger.order("fine", "99", end="SUCCEEDED")
    ledger.order("running", "99")
    overview = read().overview(ledger.now_ms)
    assert [(row.cause, row.count) for row in overview.causes] == [
        (Cause("undo_failed", "pay", "default"), 4),
        (Cause("undo_failed", "ship", "default"), 1),
    ]
    assert overview.causes[0].example.error == "X: no"
    assert texts(overview.at_risk) == ["0.30 EUR", "12,345,678,901,234,567,890.123456789012345679 USD"]
    assert (overview.incidents_open, overview.dead_letters_open) == (5, 5)
    assert overview.open_workflows == {"RUNNING": 1, "TURNED": 5}


def test_a_step_counts_once_however_many_incidents_concern_it(ledger, read):
    ledger.order("w", "25", end="FAILED", window_ms=4_000)
    ledger.wait(3_250)
    ledger.append(None, raw=b"junk", key=b"w")
    store = read()
    breaker = Incident("b", "breaker_open", IncidentState.OPEN, 1, "", "", tool_name="pay", opened_at_ms=1)
    store.ingest([Record("amends.incidents", 1, 0, 0, b"b", encode(breaker))])
    rows = store.incidents().rows
    assert {row.cause.kind: texts(row.amounts) for row in rows} == {
        kind: ["25.00 EUR"] for kind in ("window_closing", "unreadable", "breaker_open")
    }
    overview = store.overview(ledger.now_ms)
    assert texts(overview.at_risk) == ["25.00 EUR"]
    assert [each.window_closes_at_ms for each in overview.closing_windows] == [1_004_001]


def test_an_outage_shows_the_total_of_its_undos_and_asks_for_no_decision(ledger, read):
    ledger.order("a", "25", end="FAILED")
    ledger.order("b", "10", end="FAILED")
    store = read()
    outage = build_breaker_incident("pay", "default", Breaker(opened_at_ms=1), 1, 0, 1)
    share = replace(outage, attributes={**outage.attributes, "amount": "10", "currency": "EUR"})
    store.ingest([Record("amends.incidents", 1, 0, 0, outage.incident_id.encode(), encode(share))])
    backend = SimpleNamespace(_list=lambda *_, **__: store.incidents())
    (listed,) = ApiBackend.find_incidents(backend, IncidentFilter(), None).rows
    assert str(money_of(listed.attributes)) == "35.00 EUR"
    page = read_page(store, f"/incidents/{outage.incident_id}")
    assert ("Up to a day" in page, "until it is resolved" in page, "EUR) now" in page) == (True, False, False)
    retry = SimpleNamespace(action=Action.RETRY, risk="", unavailable="")
    assert choose_leading(outage, [retry], is_supported=True) == ([retry], False)


def test_a_call_that_waits_for_approval_puts_nothing_at_risk(ledger, read):
    ledger.start()
    request = {
        "approval": RequestedApproval("d", "ann"),
        "attributes": {"amount": "5000"},
        "input_payload": b'{"to": 1}',
    }
    ledger.append(StepEvent("w", "s", "p1", 0, StepStatus.REQUESTED, "wire", **request))
    store = read()
    (row,) = store.incidents(IncidentFilter(kind=APPROVAL_INCIDENT)).rows
    assert (texts(row.amounts), row.deadline_at_ms) == (["5,000"], 1_000_000 + 86_400_000)
    assert store.incident(row.incident.incident_id).step.arguments.text == '{"to": 1}'
    assert (store.overview(0).at_risk, store.open_counts()) == ((), (0, 1, 0))
    assert "Deadline passed" in read_page(store, f"/incidents/{row.incident.incident_id}")
    ledger.resolve("s", Decision.APPROVE, writer=Party.PERSON, version=1, step_epoch=0, argument_digest="other")
    (decision,) = read().audit().rows
    assert (decision.outcome, decision.note) == ("ignored", "the arguments have changed: review the current request")


SEARCHES = [
    (WorkflowQuery(), ["100%", "b-1", "a-2", "a-1"]),
    (WorkflowQuery("a-"), ["a-2", "a-1"]),
    (WorkflowQuery(" bot "), ["b-1", "a-2"]),
    (WorkflowQuery("ship"), ["b-1"]),
    (WorkflowQuery("acme"), ["b-1", "a-1"]),
    (WorkflowQuery("ch_a-2"), ["a-2"]),
    (WorkflowQuery("%"), []),
    (WorkflowQuery("CH"), ["100%", "b-1", "a-2", "a-1"]),
    (WorkflowQuery("1"), ["100%", "b-1", "a-1"]),
    (WorkflowQuery(id_prefix="1"), ["100%"]),
    (WorkflowQuery("' OR 1 --\x00\ud800"), []),
    (WorkflowQuery(tenant="acme", agent="bot"), ["b-1"]),
    (WorkflowQuery("a-", tool="pay", open_only=True), ["a-2"]),
    (WorkflowQuery(phases=frozenset({Phase.SUCCEEDED, Phase.TURNED})), ["100%", "b-1", "a-1"]),
    (WorkflowQuery(with_incidents=True), ["100%", "b-1"]),
    (WorkflowQuery(started_since_ms=1_000_003), ["100%", "b-1"]),
]


@pytest.mark.parametrize("few", [2, 10_000], ids=["common", "rare"])
def test_search_finds_the_same_workflows_page_by_page(ledger, read, monkeypatch, few):
    monkeypatch.setattr(workflow_queries, "FEW", few)
    ledger.order("a-1", tenant="acme", end="SUCCEEDED")
    ledger.order("a-2", agent="bot")
    ledger.stuck("b-1", agent="bot", tenant="acme", tool="ship")
    ledger.stuck("100%")
    store = read()
    for query, expected in SEARCHES:
        pages = [store.workflows(query, limit=1)]
        while pages[-1].next:
            pages.append(store.workflows(query, pages[-1].next, limit=1))
        assert ids(store.workflows(query)) == [name for page in pages for name in ids(page)] == expected, query


@pytest.mark.parametrize("name", ["workflows", "incidents", "dead_letters", "audit"])
def test_a_malformed_cursor_is_rejected(read, name):
    with pytest.raises(InvalidCursorError, match="first page"):
        getattr(read(), name)(after="nonsense")


def test_a_workflow_shows_its_calls_undos_and_what_it_waits_for(ledger, read):
    ledger.order("w", "7.50", tenant="acme")
    ledger.did("t", contract_of("ship"))
    ledger.report(WorkflowStatus.HEARTBEAT)
    ledger.report(WorkflowStatus.FAILED)
    ledger.undone("t")
    ledger.undo("s", UndoStatus.STARTED)
    ledger.undo("s", UndoStatus.FAILED)
    detail = read().workflow("w")
    pay, ship = detail.steps
    assert detail.plan == (ship, pay)
    assert (ship.fate, pay.fate) == ("undone", "waits for attempt 2 of its undo")
    assert (pay.arguments.text, pay.result.text, str(pay.amount)) == ('{"n": 1}', '"ok"', "7.50 EUR")
    assert [(each.status, each.error) for each in pay.undo_attempts] == [("failed", "X: no")]
    assert detail.next_retry_at_ms == ledger.step("s").undo.not_before_ms
    assert "to try its undo again" in detail.waits_for[0]
    assert [event.kind for event in detail.timeline] == ["workflow", *["call"] * 4, "workflow", *["undo"] * 4]
    assert (detail.row.tenant, texts(detail.row.at_risk)) == ("acme", ["7.50 EUR"])
    assert read().workflow("other") is read().workflow("w", 10**30) is None


def test_a_retry_settles_the_dead_letter_and_a_second_one_is_audited_as_ignored(ledger, read):
    ledger.stuck("w")
    (letter,) = read().dead_letters(DeadLetterQuery(open_only=True)).rows
    version = read().incident(letter.incident_id).row.incident.version
    for reason in ("first", "second"):
        ledger.resolve("s", Decision.RETRY, writer=Party.PERSON, version=version, reason=reason)
    store = read()
    detail = store.incident(letter.incident_id)
    assert [(row.reason, row.outcome) for row in detail.decisions] == [("second", "ignored"), ("first", "applied")]
    assert [row.reason for row in store.audit(AuditQuery(outcome="applied")).rows] == ["first"]
    assert [change.state for change in detail.history] == ["OPEN", "CLOSED"]
    assert store.dead_letter(letter.id).incident_open is False
    assert store.dead_letters(DeadLetterQuery(open_only=True)).total == store.incidents().total == 0
    assert store.incidents(IncidentFilter(closed_too=True, id_prefix=letter.incident_id[:6])).total == 1


def test_a_pause_is_audited_once_although_every_partition_has_a_copy(open_store):
    store, target = open_store(), Target("lane", "default")
    events = [
        build_pause(target, 0, by="ann", reason="outage", now_ms=1),
        build_pause(target, 0, by="bob", reason="me too", now_ms=2),
        build_resume(target, 1, by="ann", reason="over", now_ms=3),
    ]
    for offset, event in enumerate(events):
        copies = reversed(destinations(event, 3))
        store.ingest(Record("amends.ledger", number, offset, offset, key, encode(event)) for key, number in copies)
    assert [(row.id, row.by, row.action, row.lane, row.outcome) for row in store.audit().rows] == [
        ("0:2", "ann", "resume", "default", "applied"),
        ("0:1", "bob", "pause", "default", "ignored"),
        ("0:0", "ann", "pause", "default", "applied"),
    ]


def test_megabyte_values_are_truncated_in_lists_and_details(ledger, read):
    ledger.start()
    ledger.started("s", contract_of("pay"), input_payload=b"x" * 1_000_000)
    ledger.ended("s", StepStatus.SUCCEEDED, external_resource_ids={"id": "y" * 1_000_000})
    ledger.append(None, raw=b"z" * 1_000_000, key=b"w")
    store = read()
    shown = (store.workflows(), store.workflow("w"), store.incidents(), store.dead_letters(), store.overview(0))
    assert len(repr(shown)) < 30_000
    assert store.workflow("w").steps[0].arguments.size == 1_000_000
    (letter,) = store.dead_letters(DeadLetterQuery(open_only=True)).rows
    assert len(store.dead_letter(letter.id).original) == 1_000_000


def test_rates_and_totals_count_outcomes_and_the_time_to_undo(ledger, read):
    ledger.order("fine", end="SUCCEEDED")
    ledger.order("undone", end="FAILED")
    ledger.now_ms += 60_000
    ledger.undone("s")
    store = read()
    before, now = store.rates(ledger.now_ms, 120_000, 2)
    assert (before.started, before.succeeded, before.undone, now.compensated, now.undone) == (2, 1, 0, 1, 1)
    totals = store.totals()
    assert totals.workflows_closed == {"succeeded": 1, "compensated": 1, "closed_with_loss": 0}
    assert (totals.undo_time_sum_s, totals.undo_time_buckets[2:4]) == (60, ((15, 0), (60, 1)))

"""Lanes that no compensator serves, that lack a handler, or that hold unreadable commands."""

import pytest
from tests.support.partition_ledger import Ledger, contract_of
from tests.support.pipeline import memory_pipeline

from amends.processors.state_machine.partition import Partition
from amends.schemas.commands import Incident
from amends.schemas.contract import Idempotency
from amends.schemas.facts import Decision, Party, StepStatus, UndoStatus, WorkflowStatus
from amends.schemas.rules import operator_actions as actions
from amends.schemas.rules.lane_reports import build_busy_report, build_unreadable_report, lane_report_key
from amends.schemas.serialization.codec import decode
from amends.tools import KEY, compensable
from amends.tools.registry import HandlerRegistry

ANN = {"by": "ann", "reason": "outage", "now_ms": 1}
OPEN, CLOSED = {"lane_unserved": "OPEN"}, {"lane_unserved": "CLOSED"}


@pytest.fixture
def pipeline(monkeypatch):
    yield from memory_pipeline(monkeypatch)


def waiting(workflows=1, status=StepStatus.SUCCEEDED, **contract):
    ledger = Ledger()
    for number in range(workflows):
        ledger.workflow_id = f"w{number}"
        ledger.start()
        ledger.started("s", contract_of("t", **contract))
        ledger.ended("s", status, attributes={"amount": "0.10", "currency": "EUR"})
        ledger.report(WorkflowStatus.FAILED)
    return ledger


def write(ledger, event):
    ledger.append(event, key=actions.destinations(event, 1)[0][0])


@pytest.mark.parametrize(
    "options",
    [{}, {"status": StepStatus.UNKNOWN, "probe": True}, {"status": StepStatus.UNKNOWN, "call": Idempotency.KEY}],
    ids=["undo", "probe", "re-send"],
)
def test_commands_that_no_compensator_picks_up_become_one_incident(options):
    ledger = waiting(40, **options)
    ledger.wait(55_000)
    assert ledger.incidents() == {}
    ledger.wait(15_000)
    (incident,) = ledger.of(Incident)
    assert (incident.kind, incident.lane, incident.workflow_id) == ("lane_unserved", "default", "")
    assert incident.attributes == {"cause": "not_picked_up", "waiting": "40", "amount": "4.00", "currency": "EUR"}


@pytest.mark.parametrize("failover", [False, True])
def test_the_incident_closes_when_a_compensator_starts_and_reopens_when_it_stops(failover):
    ledger = waiting(2)
    ledger.wait(70_000)
    if failover:
        ledger.crash()
    ledger.wait(30_000)
    assert {each.state for each in ledger.of(Incident)} == {"OPEN"}
    ledger.undone("s")
    assert ledger.incidents() == CLOSED
    ledger.wait(70_000)
    closed, reopened = ledger.of(Incident)[-2:]
    assert (reopened.state, reopened.incident_id) == ("OPEN", closed.incident_id)
    assert reopened.folded_to > closed.folded_to


def test_the_incident_closes_when_nothing_waits_any_more():
    ledger = waiting()
    ledger.wait(70_000)
    ledger.resolve("s", Decision.MARK_UNDONE, writer=Party.PERSON)
    ledger.wait(20_000)
    assert ledger.incidents() == CLOSED


def test_a_rebuild_closes_the_incident_that_its_predecessor_opened():
    ledger = waiting()
    ledger.wait(70_000)
    (opened,) = ledger.of(Incident)
    ledger.partition = Partition(0, ledger.config)
    for entry in ledger.entries:
        ledger.partition.apply_record(entry)
    ledger.undone("s")
    assert (ledger.incidents(), ledger.of(Incident)[-1].folded_to) == (CLOSED, opened.folded_to)


@pytest.mark.parametrize("sign", ["undos end", "busy reports"])
def test_a_backlog_is_no_incident(sign):
    ledger = waiting(12)
    for number in range(10):
        ledger.wait(40_000)
        ledger.workflow_id = f"w{number}"
        if sign == "undos end":
            ledger.undone("s")
        else:
            ledger.append(build_busy_report("default", by="c", now_ms=1), key=lane_report_key("default"))
    assert ledger.incidents() == {}


@pytest.mark.parametrize("why", ["a compensator wrote first", "Kafka was down"])
def test_a_proposal_from_an_outdated_view_opens_nothing(why):
    ledger = waiting(2)
    for _ in range(13):
        ledger.now_ms += 5_000
        ledger.look()
    (proposal,) = ledger.partition.timeouts(ledger.now_ms)
    if why == "Kafka was down":
        ledger.now_ms += 45_000
    else:
        ledger.undone("s")
    ledger.append(decode(proposal.value))
    ledger.wait(30_000)
    assert ledger.incidents() == {}


@pytest.mark.parametrize("target", [("lane", "default"), ("tool", "t")], ids=["lane", "tool"])
def test_a_pause_replaces_the_incident(target):
    ledger = waiting()
    ledger.wait(70_000)
    write(ledger, actions.build_pause(actions.Target(*target), 0, **ANN))
    written = len(ledger.entries)
    ledger.wait(200_000)
    assert (len(ledger.entries), len(ledger.of(Incident))) == (written, 3)
    assert ledger.incidents() == {**CLOSED, "paused": "OPEN"}


@pytest.mark.parametrize("attempts", [2, 100])
def test_a_missing_handler_is_an_incident_until_the_handler_runs(pipeline, attempts):
    @compensable("shop.charge")
    def charge(): ...

    @charge.undo(attempts=attempts, backoff_cap="10s")
    def refund(*, key: str = KEY): ...

    def of_lane():
        return [(each.state, each.summary) for each in pipeline.incidents.values() if each.kind == "lane_unserved"]

    with pipeline.failing(charge):
        charge()
    deployed, pipeline.tools = pipeline.tools, HandlerRegistry()
    pipeline.work(50)
    assert of_lane() == []
    pipeline.work(30)
    assert of_lane() == [("OPEN", "the compensators of lane shop have no handler for shop.charge")]
    pipeline.tools = deployed
    pipeline.retry_all()
    pipeline.work(15)
    assert (of_lane()[0][0], pipeline.end()) == ("CLOSED", ["COMPENSATED"])


def report(ledger, key):
    ledger.append(
        build_unreadable_report("default", key, "bad bytes", by="c", now_ms=1), key=lane_report_key("default")
    )


def test_an_unreadable_command_is_an_incident_until_its_repeat_is_picked_up():
    ledger = waiting(2)
    for key in (b"w0", b"w1", b"w0"):
        report(ledger, key)
    assert len({each.incident_id for each in ledger.of(Incident)}) == 1
    assert "bad bytes" in ledger.of(Incident)[-1].detail
    ledger.crash()
    ledger.undo("s", UndoStatus.STARTED)
    assert ledger.incidents() == {"unreadable_command": "OPEN"}
    ledger.workflow_id = "w0"
    ledger.undo("s", UndoStatus.STARTED)
    assert ledger.incidents() == {"unreadable_command": "CLOSED"}


@pytest.mark.parametrize("key", [None, b"\xff" * 9_000], ids=["no key", "bad key"])
def test_a_redrive_sends_a_fresh_command_and_closes_the_incident(key):
    ledger = waiting()
    report(ledger, key)
    assert ledger.incidents() == {"unreadable_command": "OPEN"}
    write(ledger, actions.build_lane_redrive("default", **ANN))
    assert ledger.commanded() == [[("s", 0, 0)]] * 2
    assert (ledger.incidents(), ledger.of(Incident)[-1].closed_by) == ({"unreadable_command": "CLOSED"}, "ann")

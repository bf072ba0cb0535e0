"""An outage has one incident, whenever the processor restarts."""

import pytest
from tests.support.partition_ledger import contract_of
from tests.unit.processors.throttling.rollback_builders import ledger_of, start_rollback

from amends.schemas.attributes.undos import UNAVAILABLE
from amends.schemas.commands import DeadLetter, Incident, IncidentState, UndoCommand
from amends.schemas.facts import Decision, Party, UndoStatus
from amends.schemas.rules.retries import UNDO_ATTEMPTS

REFUND = contract_of("pay", attempts_max=UNDO_ATTEMPTS)


def serve(ledger, status, seconds):
    """Answer every undo command with `status` for a while, and return the incidents that are published."""
    incidents = []
    attributes = {UNAVAILABLE: "true"} if status is UndoStatus.FAILED else {}
    for _ in range(seconds):
        ledger.wait(1_000, step_ms=1_000)
        assert not ledger.of(DeadLetter)
        incidents += ledger.of(Incident)
        commands = ledger.of(UndoCommand)
        ledger.sent.clear()
        for command in commands:
            ledger.workflow_id = command.workflow_id
            [entry] = command.entries
            ledger.undo(entry.step_id, UndoStatus.STARTED, attempt=entry.attempt)
            ledger.undo(entry.step_id, status, attempt=entry.attempt, attributes=attributes)
    return incidents


def begin_outage(workflows):
    ledger = ledger_of()
    for number in range(workflows):
        start_rollback(ledger, f"w{number}", REFUND)
    return ledger


@pytest.mark.parametrize("workflows", [1, 8])
def test_the_incident_stays_the_same_across_restarts(workflows):
    ledger = begin_outage(workflows)
    during = []
    for _ in range(6):
        during += serve(ledger, UndoStatus.FAILED, 100)
        ledger.crash()
    assert len({(each.incident_id, each.opened_at_ms) for each in during}) == 1
    assert {each.state for each in during} == {IncidentState.OPEN}
    assert serve(ledger, UndoStatus.UNDONE, 100)[-1].state is IncidentState.CLOSED
    assert ledger.partition.open_workflows() == 0


@pytest.mark.parametrize("workflows", [1, 8])
def test_the_incident_closes_when_operators_have_stopped_every_undo(workflows):
    ledger = begin_outage(workflows)
    assert serve(ledger, UndoStatus.FAILED, 400)
    for number in range(workflows):
        ledger.workflow_id = f"w{number}"
        ledger.resolve(f"w{number}.pay", Decision.MARK_UNDONE, writer=Party.PERSON)
    assert serve(ledger, UndoStatus.FAILED, 20)[-1].state is IncidentState.CLOSED

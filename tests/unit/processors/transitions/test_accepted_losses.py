"""An operator's decision that meets an undo in flight, or a call that is reported late."""

import pytest
from tests.support.partition_ledger import Ledger, contract_of

from amends.processors.model.state.undo import UndoState
from amends.schemas.contract import Idempotency
from amends.schemas.facts import Decision, Party, StepStatus, UndoStatus, WorkflowStatus
from amends.schemas.rules.data_flow import RULES
from amends.schemas.rules.versions import RULES_OF_1_0


@pytest.fixture
def ledger() -> Ledger:
    """A parcel and its payment, whose undos have started as one batch."""
    made = Ledger()
    made.start(rules=str(RULES_OF_1_0))
    for name in ("charge", "ship"):
        made.started(name, contract_of(name), data_flow=RULES, touches=("order",))
        made.ended(name, StepStatus.SUCCEEDED)
    made.report(WorkflowStatus.FAILED)
    made.undo("ship", UndoStatus.STARTED)
    made.undo("charge", UndoStatus.STARTED)
    return made


@pytest.mark.parametrize(
    ("status", "end"), [(UndoStatus.FAILED, UndoState.LOSS), (UndoStatus.UNDONE, UndoState.UNDONE)]
)
def test_a_loss_that_waits_for_an_attempt_keeps_the_payment_only_if_the_parcel_stays(ledger, status, end):
    ledger.resolve("ship", Decision.ACCEPT_LOSS, writer=Party.PERSON)
    ledger.undo("ship", status, retryable=True)
    ledger.undo("charge", UndoStatus.FAILED, retryable=True)
    assert ledger.step("ship").undo.state is end
    assert ledger.step("charge").undo.state is (UndoState.LOSS if end is UndoState.LOSS else UndoState.DUE)


def test_a_payment_that_may_have_been_refunded_is_not_reported_as_kept(ledger):
    ledger.undo("ship", UndoStatus.FAILED, retryable=False)
    ledger.undo("charge", UndoStatus.UNKNOWN)
    ledger.resolve("ship", Decision.ACCEPT_LOSS, writer=Party.PERSON)
    assert [(step.tool_name, each.kind) for step, each in ledger.workflow.list_open_incidents()] == [
        ("charge", "undo_failed")
    ]


def test_an_undone_call_that_a_frozen_agent_reports_after_the_success_can_be_marked_undone():
    """The call may have landed after its undo, and a second undo could revert the next epoch's call."""
    contract = contract_of("hold", call=Idempotency.NATURAL, undo=Idempotency.NATURAL)
    ledger = Ledger()
    ledger.start(lease_ms=600_000)
    ledger.savepoint("start")
    ledger.started("first", contract, attempt="frozen", lease_ms=1_000)
    ledger.wait(3_000)
    ledger.undo_to("start")
    ledger.wait(3_000)
    ledger.undone("first")
    ledger.did("second", contract, epoch=1)
    ledger.report(WorkflowStatus.SUCCEEDED, epoch=1)
    ledger.ended("first", StepStatus.SUCCEEDED, attempt="frozen")
    assert (ledger.phase, ledger.step("first").undo.state) == ("SUCCEEDED", UndoState.DEAD)
    ledger.resolve("first", Decision.MARK_UNDONE, writer=Party.PERSON)
    assert (ledger.step("first").undo.state, ledger.workflow.list_open_incidents()) == (UndoState.UNDONE, [])

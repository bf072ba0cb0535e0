"""A producer in another language may write the largest long to mean "never". No such value stops a partition."""

from dataclasses import fields, replace

import pytest
from tests.support.partition_ledger import Ledger, contract_of

from amends.schemas.commands import StatusRecord, UndoCommand
from amends.schemas.contract import Idempotency
from amends.schemas.facts import (
    RequestedApproval,
    StepEvent,
    StepStatus,
    UndoEvent,
    UndoStatus,
    WorkflowEvent,
    WorkflowStatus,
)
from amends.schemas.serialization.codec import encode

LONGEST = 2**63 - 1
CONTRACT = contract_of("pay", call=Idempotency.KEY)
DURATIONS = [
    (part, field.name)
    for part in ("call", "undo")
    for field in fields(getattr(CONTRACT, part))
    if field.name.endswith("_ms")
]


def step(status, contract=CONTRACT, **more):
    return StepEvent(
        "w", "s", "a", 0, status, "pay", side_effect_classification=contract.effect, contract=encode(contract), **more
    )


def test_an_approval_request_that_never_expires_is_published():
    ledger = Ledger()
    ledger.append(WorkflowEvent("w", 0, WorkflowStatus.STARTED, lease_ms=LONGEST, deadline_ms=LONGEST))
    ledger.append(step(StepStatus.REQUESTED, approval=RequestedApproval("digest", "ann", LONGEST)))
    ledger.checkpoint()
    ledger.wait(60_000, step_ms=5_000)
    assert ledger.incidents() == {"approval": "OPEN"}
    assert ledger.of(StatusRecord)[-1].approvals[0].until_ms > ledger.now_ms


@pytest.mark.parametrize(("part", "name"), DURATIONS)
@pytest.mark.parametrize("outcome", [StepStatus.SUCCEEDED, StepStatus.UNKNOWN])
def test_a_contract_with_an_endless_duration_does_not_stop_other_rollbacks(part, name, outcome):
    contract = replace(CONTRACT, **{part: replace(getattr(CONTRACT, part), **{name: LONGEST})})
    ledger = Ledger()
    ledger.append(WorkflowEvent("w", 0, WorkflowStatus.STARTED))
    ledger.append(step(StepStatus.STARTED, contract))
    ledger.append(step(outcome, contract, undo_arguments=b"{}"))
    ledger.append(WorkflowEvent("w", 0, WorkflowStatus.FAILED))
    ledger.wait(10_000, step_ms=2_000)
    for status in (UndoStatus.STARTED, UndoStatus.UNKNOWN):
        ledger.append(UndoEvent("w", "s", 0, 0, status, "owner"))
    ledger.wait(10_000, step_ms=2_000)
    ledger.checkpoint()

    other = [WorkflowEvent("w", 0, WorkflowStatus.STARTED), step(StepStatus.STARTED)]
    other += [step(StepStatus.SUCCEEDED, undo_arguments=b"{}"), WorkflowEvent("w", 0, WorkflowStatus.FAILED)]
    for event in other:
        ledger.append(replace(event, workflow_id="other"))
    assert "other" in {command.workflow_id for command in ledger.of(UndoCommand)}

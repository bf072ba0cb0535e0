"""An agent resumes a workflow whose first agent is still alive, and both make a call without a key."""

from __future__ import annotations

import pytest
from tests.support.partition_ledger import Ledger, contract_of

from amends.schemas.facts import StepStatus, WorkflowEvent, WorkflowStatus

BOOK = contract_of("book")


def play(*events: str) -> dict[str, str]:
    """Each event is "resume", or an agent and the id of its call. Return the incidents after the success."""
    ledger = Ledger()
    ledger.append(WorkflowEvent("w", 0, WorkflowStatus.STARTED, lease_ms=30_000, instance="first"))
    for number, event in enumerate(events):
        ledger.wait(250)
        if event == "resume":
            attributes = {"on_existing": "resume"}
            ledger.append(
                WorkflowEvent("w", 0, WorkflowStatus.STARTED, lease_ms=30_000, instance="second", attributes=attributes)
            )
            continue
        agent, call_id = event.split()
        ledger.started(f"step{number}", BOOK, attempt=f"{agent}/{number}", call_id=call_id)
        ledger.ended(f"step{number}", StepStatus.SUCCEEDED, attempt=f"{agent}/{number}")
    ledger.append(WorkflowEvent("w", 0, WorkflowStatus.SUCCEEDED, instance="second"))
    assert ledger.partition.workflow("w").header.phase == "SUCCEEDED"
    return ledger.incidents()


@pytest.mark.parametrize("calls", [("first seat", "second seat"), ("second seat", "first seat")])
def test_a_call_that_both_agents_have_made_is_reported(calls: tuple[str, ...]) -> None:
    assert play("resume", *calls) == {"duplicate_effect": "OPEN"}


@pytest.mark.parametrize(
    "events",
    [
        ("first seat", "resume", "second seat"),  # the second agent knew of that call, and has repeated it on purpose
        ("resume", "second seat", "second seat"),
        ("resume", "first seat", "second meal"),
    ],
)
def test_other_calls_are_no_race(events: tuple[str, ...]) -> None:
    assert play(*events) == {}

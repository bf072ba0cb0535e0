"""Retrying a workflow retries exactly the abandoned undos that the operator was shown."""

from __future__ import annotations

import pytest
from tests.support.partition_ledger import Ledger, contract_of

from amends.console.decisions.retry import build_retry_event, find_retryable_incidents
from amends.console.decisions.rollback import OperatorRequest
from amends.processors.model.state.undo import UndoState
from amends.schemas.commands import Incident
from amends.schemas.contract import Effect
from amends.schemas.facts import Decision, Party, Resolution, UndoStatus, WorkflowStatus

TOOLS = ("pay", "book", "ship")
REQUEST = OperatorRequest("ann", "the remote is back")


def fails(ledger: Ledger, tool: str, generation: int = 0) -> None:
    ledger.undo(tool, UndoStatus.STARTED, generation=generation)
    ledger.undo(tool, UndoStatus.FAILED, generation=generation, retryable=False)


def given_up(*tools: str) -> Ledger:
    """Return a ledger whose workflow did all `TOOLS`, of which the undos of `tools` were given up on."""
    ledger = Ledger()
    ledger.start()
    for tool in TOOLS:
        ledger.did(tool, contract_of(tool))
    ledger.did("mail", contract_of("mail", effect=Effect.IRREVERSIBLE, undo=None))
    ledger.report(WorkflowStatus.FAILED)
    for tool in tools:
        fails(ledger, tool)
    return ledger


def shown(ledger: Ledger) -> list[Incident]:
    return find_retryable_incidents({incident.incident_id: incident for incident in ledger.of(Incident)}.values(), "w")


def states(ledger: Ledger) -> dict[str, UndoState]:
    return {tool: undo.state for tool in TOOLS if (undo := ledger.step(tool).undo) is not None}


@pytest.mark.failure_case("C32")
def test_all_shown_undos_are_retried_with_a_new_budget_and_new_keys() -> None:
    ledger = given_up(*TOOLS)
    assert [incident.tool_name for incident in shown(ledger)] == ["pay", "book", "ship"]
    ledger.append(build_retry_event(shown(ledger), REQUEST, ledger.now_ms))
    assert set(states(ledger).values()) == {UndoState.DUE}
    assert ledger.incidents() == {"undo_failed": "CLOSED", "irreversible": "OPEN"}
    for tool in reversed(TOOLS):
        ledger.undone(tool, generation=1)
    ledger.resolve("mail", Decision.MARK_UNDONE, writer=Party.PERSON)
    assert ledger.phase == "COMPENSATED"


@pytest.mark.failure_case("C32")
def test_an_undo_that_failed_after_the_list_was_shown_is_left_alone() -> None:
    ledger = given_up("pay")
    seen = shown(ledger)
    fails(ledger, "book")
    ledger.append(build_retry_event(seen, REQUEST, ledger.now_ms))
    assert states(ledger) == {"pay": UndoState.DUE, "book": UndoState.DEAD, "ship": UndoState.DUE}


@pytest.mark.failure_case("C32")
def test_an_undo_that_failed_again_is_left_alone_and_a_second_click_changes_nothing() -> None:
    ledger = given_up("pay", "book")
    event = build_retry_event(shown(ledger), REQUEST, ledger.now_ms)
    ledger.append(event)
    fails(ledger, "pay", generation=1)
    before = [ledger.step(tool) for tool in TOOLS]
    ledger.append(event)
    assert [ledger.step(tool) for tool in TOOLS] == before
    assert states(ledger)["pay"] is UndoState.DEAD


def test_a_request_that_names_nothing_does_nothing() -> None:
    ledger = given_up(*TOOLS)
    ledger.append(Resolution("w", Decision.REPLAY_PLAN, Party.PERSON, "ann"))
    assert set(states(ledger).values()) == {UndoState.DEAD}


def test_a_reused_id_refers_to_its_newest_run() -> None:
    ledger = given_up("pay")
    (old,) = shown(ledger)
    new = Incident("other", old.kind, old.state, 1, "", "", "w", old.workflow_offset + 9, step_id="s")
    assert find_retryable_incidents([old, new], "w") == [new]
    assert find_retryable_incidents([old, new], "another") == []

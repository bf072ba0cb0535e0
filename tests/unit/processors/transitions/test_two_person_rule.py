"""The two-person rule: which decisions wait for a second operator, and how they are reported meanwhile."""

from __future__ import annotations

from dataclasses import replace

import pytest
from tests.support.console_events import list_entries
from tests.support.partition_ledger import LEASE_MS, Ledger, contract_of

from amends.console.decisions.approvals import (
    PendingApproval,
    build_approval_decision,
    parse_approval_request,
    why_decision_has_no_effect,
)
from amends.console.decisions.incidents import IncidentDecision, Refused, build_resolutions
from amends.console.decisions.retry import build_retry_event, find_retryable_incidents
from amends.console.decisions.rollback import OperatorRequest
from amends.processors.model.state.undo import UndoState
from amends.processors.transitions.two_person_rule import UNCONFIRMED_MAX
from amends.schemas.attributes.decisions import KIND
from amends.schemas.commands import Incident, Phase
from amends.schemas.contract import Contract, Effect
from amends.schemas.facts import (
    Decision,
    Party,
    RequestedApproval,
    Resolution,
    StepEvent,
    StepStatus,
    UndoStatus,
    WorkflowEvent,
    WorkflowStatus,
)
from amends.schemas.policy import SECONDED, Policy, decode_policy, encode_policy
from amends.schemas.rules.incident_decisions import waits_for_another

BOTH = frozenset({Decision.ACCEPT_LOSS, Decision.RETRY, Decision.MARK_ABSENT, Decision.APPROVE, Decision.EDIT_ARGS})


def begun(policy: Policy | None = None) -> Ledger:
    ledger = Ledger()
    data = encode_policy(policy or Policy(second_person=BOTH))
    ledger.append(WorkflowEvent("w", 0, WorkflowStatus.STARTED, lease_ms=LEASE_MS, policy=data))
    return ledger


def given_up(ledger: Ledger, contract: Contract | None = None) -> Ledger:
    """Have the undo of the workflow's only call given up on."""
    ledger.did("pay", contract or contract_of("pay"))
    ledger.report(WorkflowStatus.FAILED)
    fails(ledger)
    return ledger


def fails(ledger: Ledger, generation: int = 0) -> None:
    ledger.undo("pay", UndoStatus.STARTED, generation=generation)
    ledger.undo("pay", UndoStatus.FAILED, generation=generation, retryable=False)


def incident_of(ledger: Ledger) -> Incident:
    return ledger.of(Incident)[-1]


def decides(ledger: Ledger, who: str, decision: Decision, arguments: bytes | None = None) -> None:
    """What `amends incidents resolve` does."""
    resolution = IncidentDecision(decision, who, "looked at it", arguments=arguments)
    found = list_entries(ledger)
    unread = [item.offset for item in found if item.event is None]
    for event in build_resolutions(
        incident_of(ledger), resolution, phase=Phase.TURNED, entries=found, unread=unread, now_ms=1
    ):
        ledger.append(event)


def state(ledger: Ledger) -> UndoState:
    undo = ledger.step("pay").undo
    assert undo is not None
    return undo.state


def test_one_operators_decision_is_shown_as_pending_and_counts_once_another_agrees() -> None:
    ledger = given_up(begun())
    decides(ledger, "ann", Decision.ACCEPT_LOSS)
    assert (ledger.phase, state(ledger)) == ("TURNED", UndoState.DEAD)
    shown = incident_of(ledger)
    assert shown.attributes == {"unconfirmed": "accept_loss", "unconfirmed_by": "ann"}
    assert "ann decided accept_loss (looked at it)" in shown.detail
    decides(ledger, "bob", Decision.ACCEPT_LOSS)
    assert (ledger.phase, state(ledger)) == ("CLOSED_WITH_LOSS", UndoState.LOSS)
    assert incident_of(ledger).closed_by == "ann and bob"
    assert incident_of(ledger).attributes == {"decided_by": "bob"}


@pytest.mark.parametrize("again", ["ann", " Ann "])
def test_a_repeated_decision_by_the_same_operator_counts_once_and_says_so(again: str) -> None:
    ledger = given_up(begun())
    decides(ledger, "ann", Decision.ACCEPT_LOSS)
    with pytest.raises(Refused, match="takes effect once a second operator confirms it"):
        decides(ledger, again, Decision.ACCEPT_LOSS)
    told = len(ledger.of(Incident))
    for event in (
        Resolution("w", Decision.ACCEPT_LOSS, Party.PERSON, again, step_id="pay", version=1),
        Resolution("w", Decision.ACCEPT_LOSS, Party.PERSON, "ann", step_id="pay", version=1, approved_by=again),
    ):
        ledger.append(event)
    assert (state(ledger), len(ledger.of(Incident))) == (UndoState.DEAD, told)


def test_one_event_that_names_two_operators_counts_as_one() -> None:
    ledger = given_up(begun())
    event = Resolution("w", Decision.ACCEPT_LOSS, Party.PERSON, "ann", step_id="pay", version=1, approved_by="bob")
    ledger.append(event)
    ledger.append(event)
    assert state(ledger) is UndoState.DEAD


def test_two_operators_who_disagree_decide_nothing() -> None:
    ledger = given_up(begun(Policy(second_person=BOTH | {Decision.MARK_UNDONE})))
    decides(ledger, "ann", Decision.ACCEPT_LOSS)
    decides(ledger, "bob", Decision.MARK_UNDONE)
    assert state(ledger) is UndoState.DEAD
    assert incident_of(ledger).attributes["unconfirmed_by"] == "bob"
    decides(ledger, "ann", Decision.MARK_UNDONE)
    assert state(ledger) is UndoState.UNDONE


def test_edited_arguments_are_confirmed_only_by_an_equal_edit() -> None:
    ledger = given_up(begun())
    decides(ledger, "ann", Decision.EDIT_ARGS, b'{"id": 1}')
    decides(ledger, "bob", Decision.EDIT_ARGS, b'{"id": 2}')
    assert state(ledger) is UndoState.DEAD
    decides(ledger, "ann", Decision.EDIT_ARGS, b'{"id": 2}')
    assert state(ledger) is UndoState.DUE


def test_a_decision_on_an_older_version_cannot_be_confirmed() -> None:
    ledger = given_up(begun(Policy(second_person=frozenset({Decision.ACCEPT_LOSS}))))
    decides(ledger, "ann", Decision.ACCEPT_LOSS)
    decides(ledger, "bob", Decision.RETRY)  # takes one
    fails(ledger, generation=1)
    assert incident_of(ledger).attributes == {}
    decides(ledger, "bob", Decision.ACCEPT_LOSS)
    assert state(ledger) is UndoState.DEAD
    decides(ledger, "ann", Decision.ACCEPT_LOSS)
    assert state(ledger) is UndoState.LOSS


@pytest.mark.parametrize("stale", [Decision.ACCEPT_LOSS, Decision.RETRY, Decision.EDIT_ARGS])
def test_a_decision_on_an_older_version_does_not_replace_a_pending_one(stale: Decision) -> None:
    ledger = given_up(begun())
    decides(ledger, "ann", Decision.ACCEPT_LOSS)
    ledger.append(Resolution("w", stale, Party.PERSON, "carl", step_id="pay", version=0, undo_arguments=b"{}"))
    assert incident_of(ledger).attributes["unconfirmed_by"] == "ann"
    decides(ledger, "bob", Decision.ACCEPT_LOSS)
    assert (state(ledger), incident_of(ledger).closed_by) == (UndoState.LOSS, "ann and bob")


def test_a_tool_can_require_two_operators_if_the_policy_does_not() -> None:
    ledger = given_up(begun(Policy()), replace(contract_of("pay"), second_person=("accept_loss",)))
    decides(ledger, "ann", Decision.ACCEPT_LOSS)
    assert state(ledger) is UndoState.DEAD
    decides(ledger, "ann", Decision.MARK_UNDONE)  # of which it says nothing
    assert state(ledger) is UndoState.UNDONE


def test_two_operators_can_retry_all_undos_of_a_workflow() -> None:
    ledger = given_up(begun())
    for who, after in (("ann", UndoState.DEAD), ("ann", UndoState.DEAD), ("bob", UndoState.DUE)):
        seen = find_retryable_incidents([incident_of(ledger)], "w")
        attributes = seen[0].attributes
        assert waits_for_another(attributes, Decision.RETRY, who) is (who == "ann" and "unconfirmed" in attributes)
        ledger.append(build_retry_event(seen, OperatorRequest(who, "it is back"), 1))
        assert state(ledger) is after


def test_unreadable_records_are_resolved_by_two_operators() -> None:
    ledger = begun()
    for _ in range(2):
        ledger.append(None, raw=b"junk", key=b"w")
    ledger.report(WorkflowStatus.FAILED)
    decides(ledger, "ann", Decision.MARK_ABSENT)
    assert ledger.incidents() == {"unreadable": "OPEN"}
    decides(ledger, "bob", Decision.MARK_ABSENT)
    assert ledger.incidents() == {"unreadable": "CLOSED"}


def test_an_unreadable_record_that_arrives_between_two_decisions_needs_two_operators_too() -> None:
    ledger = begun()
    ledger.append(None, raw=b"junk", key=b"w")
    ledger.report(WorkflowStatus.FAILED)
    decides(ledger, "ann", Decision.MARK_ABSENT)
    ledger.append(None, raw=b"more junk", key=b"w")
    decides(ledger, "bob", Decision.MARK_ABSENT)  # the second person for one record, the first for the other
    assert incident_of(ledger).attributes["unconfirmed_by"] == "bob"
    with pytest.raises(Refused, match="takes effect once a second operator confirms it"):
        decides(ledger, "bob", Decision.MARK_ABSENT)
    decides(ledger, "ann", Decision.MARK_ABSENT)
    assert (ledger.phase, ledger.incidents()) == ("COMPENSATED", {"unreadable": "CLOSED"})


def test_an_acknowledged_incident_counts_as_any_other() -> None:
    ledger = begun()
    ledger.did("pay", contract_of("pay"))
    ledger.report(WorkflowStatus.SUCCEEDED)
    ledger.report(WorkflowStatus.FAILED)
    assert ledger.incidents() == {"failed_after_success": "OPEN"}
    decides(ledger, "ann", Decision.ACCEPT_LOSS)
    assert ledger.incidents() == {"failed_after_success": "OPEN"}
    decides(ledger, "bob", Decision.ACCEPT_LOSS)
    assert ledger.incidents() == {"failed_after_success": "CLOSED"}


def test_acknowledging_an_older_version_does_not_replace_a_pending_decision() -> None:
    ledger = begun()
    ledger.did("pay", contract_of("pay"))
    ledger.report(WorkflowStatus.SUCCEEDED)
    ledger.report(WorkflowStatus.FAILED)
    decides(ledger, "ann", Decision.ACCEPT_LOSS)
    older = Resolution("w", Decision.ACCEPT_LOSS, Party.PERSON, "carl", version=0)
    ledger.append(replace(older, attributes={KIND: "failed_after_success"}))
    decides(ledger, "bob", Decision.ACCEPT_LOSS)
    assert ledger.incidents() == {"failed_after_success": "CLOSED"}


# --- approvals --------------------------------------------------------------------------------------------------------


def asked() -> Ledger:
    ledger = begun()
    ledger.append(
        StepEvent(
            "w",
            "mail",
            "p1",
            0,
            StepStatus.REQUESTED,
            "mail",
            side_effect_classification=Effect.IRREVERSIBLE,
            approval=RequestedApproval("digest", requested_by="carol"),
        )
    )
    return ledger


def approves(ledger: Ledger, who: str) -> str:
    """What `amends approvals approve` does; return why it would not."""
    request = parse_approval_request(incident_of(ledger))
    assert isinstance(request, PendingApproval)
    event = build_approval_decision(request, Decision.APPROVE, who, "looked at it", ledger.now_ms, 60_000)
    why = why_decision_has_no_effect(request, event, None, ledger.now_ms, request.short_id)
    if not why:
        ledger.append(event)
    return why


def granted(ledger: Ledger) -> bool:
    approval = ledger.step("mail").approval
    assert approval is not None
    return approval.state == "granted"


def test_a_call_is_approved_by_two_operators_other_than_its_requester() -> None:
    ledger = asked()
    assert "requested this call and cannot approve" in approves(ledger, "carol")
    assert approves(ledger, "ann") == ""
    assert not granted(ledger)
    assert incident_of(ledger).attributes["unconfirmed_by"] == "ann"
    assert "once a second operator confirms it" in approves(ledger, "ann")
    assert "requested this call and cannot approve" in approves(ledger, "carol")
    assert approves(ledger, "bob") == ""
    assert granted(ledger)
    assert ledger.incidents() == {"approval": "CLOSED"}


def test_one_operator_can_reject_a_call() -> None:
    ledger = asked()
    request = parse_approval_request(incident_of(ledger))
    assert request is not None
    ledger.append(build_approval_decision(request, Decision.REJECT, "ann", "no", ledger.now_ms, None))
    assert ledger.incidents() == {"approval": "CLOSED"}


# --- as data ----------------------------------------------------------------------------------------------------------


def test_pending_decisions_survive_a_crash_and_are_bounded() -> None:
    ledger = given_up(begun())
    decides(ledger, "ann", Decision.ACCEPT_LOSS)
    before, told = ledger.workflow.header, len(ledger.of(Incident))
    ledger.crash()
    assert (ledger.workflow.header, len(ledger.of(Incident))) == (before, told)
    for number in range(UNCONFIRMED_MAX * 2):
        ledger.append(Resolution("w", Decision.MARK_ABSENT, Party.PERSON, "ann", unread_offset=number))
    assert len(ledger.workflow.header.unconfirmed) == UNCONFIRMED_MAX


def test_a_policy_says_which_decisions_need_two_operators() -> None:
    policy = Policy(second_person=SECONDED)
    assert decode_policy(encode_policy(policy)) == policy
    with pytest.raises(ValueError, match="second_person accepts accept_loss"):
        Policy(second_person=frozenset({Decision.REJECT}))

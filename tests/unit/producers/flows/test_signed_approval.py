"""With signing on, an agent calls only after it has seen the approval in the ledger, whatever the status says."""

from __future__ import annotations

import contextlib
from dataclasses import replace

import pytest
from tests.support.processed_ledger import processed_runtime

from amends.producers import workflow
from amends.producers.flows.signed_approval import find_approvers, is_misstated
from amends.producers.model.ledger import OLDEST, HistoryGone
from amends.schemas.facts import Decision, Party, RequestedApproval, Resolution, StepEvent, StepStatus
from amends.tools import irreversible
from amends.tools.errors import NotApproved

STARTED = StepEvent(
    "w", "s", "a", 0, StepStatus.STARTED, "t", workflow_offset=0, approval=RequestedApproval("d", "ann")
)
APPROVAL = Resolution(
    "w", Decision.APPROVE, Party.PERSON, "cfo", "s", 0, 1, step_epoch=0, argument_digest="d", expires_at_ms=2**50
)


def test_a_request_that_showed_other_arguments_is_not_an_approval():
    transfers = []

    @irreversible("misstated.wire", approval="1h")
    def wire(cents: int) -> None:
        transfers.append(cents)

    with processed_runtime() as made, contextlib.ExitStack() as stack:
        made.runtime.signed_approvals = True
        stack.enter_context(workflow("w"))
        with pytest.raises(NotApproved):
            wire.options(approval_within="1ms")(5_000_000)
        (request,) = made.ledger.steps("w")
        made.ledger.add(replace(request, approval=RequestedApproval("other")))
        made.ledger.add(replace(request, input_payload=b'{"cents":5}'))
        digest = request.approval.argument_digest
        made.ledger.add(replace(APPROVAL, step_id=request.step_id, argument_digest=digest, version=3))
        with pytest.raises(NotApproved, match="other arguments"):
            wire(5_000_000)
    assert transfers == []


@pytest.mark.parametrize(
    ("shown", "differs"), [(b'{"b":2.0,"a":1}', False), (b'{"a":1}', True), (b"[", True), (b"1", True), (None, True)]
)
def test_the_shown_arguments_are_compared_by_value(shown, differs):
    started = replace(STARTED, input_payload=b'{"a":1,"b":2}')
    assert is_misstated(replace(started, status=StepStatus.REQUESTED, input_payload=shown), started) is differs


@pytest.mark.parametrize("has_expired_start", [False, True])
def test_a_granted_status_is_not_enough(monkeypatch, has_expired_start):
    transfers, signed = [], []

    @irreversible("signed.wire", approval="1h")
    def wire(cents: int) -> None:
        transfers.append(cents)

    with processed_runtime() as made:
        made.runtime.signed_approvals, ledger, history = True, made.ledger, made.ledger.history

        def screened(workflow_id, from_offset, to_offset):
            if has_expired_start and from_offset != OLDEST:
                raise HistoryGone("expired")
            found = history(workflow_id, max(0, from_offset), to_offset)
            return tuple(each for each in found if not isinstance(each[1], Resolution) or each[1] in signed)

        monkeypatch.setattr(ledger, "history", screened)
        with workflow("w"):
            with pytest.raises(NotApproved):
                wire.options(approval_within="1ms")(5)
            (request,) = ledger.steps("w")
            approval = replace(APPROVAL, step_id=request.step_id, argument_digest=request.approval.argument_digest)
            ledger.add(approval)  # this processor has no keys, and grants it
            with pytest.raises(NotApproved, match="no valid signed approval"):
                wire(5)
            assert transfers == []
            signed.append(approval)
            wire(5)
    assert transfers == [5]


@pytest.mark.parametrize(
    "changes",
    [
        {"workflow_offset": 9},
        {"step_id": "x"},
        {"argument_digest": "x"},
        {"step_epoch": 1},
        {"expires_at_ms": 5},
        {"by": "Ann"},
    ],
    ids=str,
)
def test_an_approval_covers_only_its_own_call(changes):
    assert find_approvers(STARTED, ((1, APPROVAL),), 10, is_resend=False) == {"cfo"}
    assert find_approvers(STARTED, ((1, replace(APPROVAL, **changes)),), 10, is_resend=False) == set()


def test_a_rejection_takes_an_approval_back_unless_the_call_was_made():
    history = ((1, APPROVAL), (2, replace(APPROVAL, decision=Decision.REJECT)))
    assert find_approvers(STARTED, history, 10, is_resend=False) == set()
    assert find_approvers(STARTED, history, 10, is_resend=True) == {"cfo"}


def test_one_record_is_one_operator():
    assert find_approvers(STARTED, ((1, replace(APPROVAL, approved_by="ceo")),), 10, is_resend=False) == {"ceo"}

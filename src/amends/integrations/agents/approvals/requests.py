"""The approval requests of a paused run, as the ledger records them and as the application sees them. No I/O.

A run that pauses writes a heartbeat that lists the calls which wait for an operator. Each entry names the model's call
and the step that made the request, which may belong to a child workflow. The latest list is the valid one.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field, replace
from typing import Any, Literal, NamedTuple

from amends.integrations.agents.conversation.notes import Note, WaitingCalls, read_note
from amends.producers.extension.model import History, StatusView
from amends.schemas.commands import Phase, StatusRecord
from amends.schemas.facts import StepEvent, StepStatus
from amends.schemas.keys import incident_id
from amends.schemas.payload.codec import decode_payload
from amends.schemas.rules.approvals import APPROVAL_INCIDENT, ApprovalState, is_withdrawal


@dataclass(frozen=True, slots=True)
class ApprovalRequest:
    """A call that needs an operator's approval, because its contract says so.

    Attributes:
        id: The request's id in `amends approvals`, which shows its first eight characters and a request number.
        tool: The tool's name in the ledger.
        arguments: The arguments that the operator sees. Secrets are redacted.
        state: `pending`, `approved`, `rejected`, `expired`, or `obsolete` if the call has been made or declined, or
            its workflow has ended. A run that is resumed with an expired request asks again.
        by: The operator who decided.
        reason: The reason that the operator gave.
    """

    id: str
    tool: str
    arguments: Mapping[str, Any] = field(hash=False)
    state: Literal["pending", "approved", "rejected", "expired", "obsolete"] = "pending"
    by: str = ""
    reason: str = ""


class HeldStep(NamedTuple):
    """The step that has requested an approval.

    Attributes:
        child: The child of the paused workflow in or below which the step lies, or "" for a step of its own.
    """

    workflow_id: str
    workflow_offset: int
    step_id: str
    child: str = ""

    def describe(self, tool: str, arguments: Mapping[str, Any]) -> ApprovalRequest:
        """Return the step's request, as pending."""
        id = incident_id(self.workflow_id, self.workflow_offset, APPROVAL_INCIDENT, self.step_id)
        return ApprovalRequest(id, tool, arguments)


class RecordedRequest(NamedTuple):
    """The latest REQUESTED event of a step, and its offset."""

    step: HeldStep
    offset: int
    event: StepEvent

    def describe(self) -> ApprovalRequest:
        """Return the request, as pending."""
        return self.step.describe(self.event.tool_name, decode_payload(self.event.input_payload or b"{}"))


class HeldCall(NamedTuple):
    """A model's call that waits for an operator.

    Attributes:
        own_id: The id that is unique in the workflow, whereas a later response may reuse the model's.
        is_confirmed: As in `ToolCall`.
        digest: A digest of the tool and of the arguments that are not secret, or "" if that is unknown.
    """

    own_id: str
    is_confirmed: bool
    steps: Mapping[HeldStep, ApprovalRequest]
    digest: str = ""


def build_list(calls: Mapping[str, HeldCall], declined: Iterable[str]) -> Note:
    """Return the note that lists the calls which wait."""
    entries = [(id, call.own_id, call.is_confirmed, [step[:4] for step in call.steps]) for id, call in calls.items()]
    digests = {id: call.digest for id, call in calls.items()}
    return Note(awaits_approvals=WaitingCalls(entries, sorted(declined), digests))


def find_list(history: History) -> tuple[int, WaitingCalls]:
    """Return the latest list and its offset, or an empty list and -1."""
    lists = ((offset, read_note(event).awaits_approvals) for offset, event in reversed(history))
    return next(((offset, each) for offset, each in lists if each is not None), (-1, WaitingCalls([], [])))


def list_steps(listed: WaitingCalls) -> list[HeldStep]:
    """Return the steps of all calls in a list."""
    return [HeldStep(*step) for *_, steps in listed.calls for step in steps]


def find_requests(history: History) -> dict[str, tuple[int, StepEvent]]:
    """Return, by step id, the latest REQUESTED event and its offset, unless the request has been withdrawn."""
    latest = {
        event.step_id: (offset, event)
        for offset, event in history
        if isinstance(event, StepEvent) and event.status is StepStatus.REQUESTED
    }
    return {id: each for id, each in latest.items() if each[1].approval and not is_withdrawal(each[1].approval)}


def judge_request(recorded: RecordedRequest, status: StatusRecord | StatusView | None, now_ms: int) -> ApprovalRequest:
    """Return a request with its state, given the latest status of its own workflow."""
    request = recorded.describe()
    event = recorded.event
    assert event.approval is not None
    if status is None or status.folded_to < recorded.offset:  # the processor has not seen the request yet
        return request if now_ms < event.timestamp_ms + event.approval.stands_ms else replace(request, state="expired")
    published = next((each for each in status.approvals if each.step_id == event.step_id), None)
    is_running = status.workflow_offset == event.workflow_offset and status.phase is Phase.RUNNING
    if published is not None and published.state == ApprovalState.REJECTED:
        return replace(request, state="rejected", by=published.by, reason=published.reason)
    if published is None or not is_running:
        return replace(request, state="obsolete")
    if published.state == ApprovalState.USED or not published.until_ms:  # the call was made or declined
        return replace(request, state="obsolete")
    if published.until_ms <= now_ms:
        return replace(request, state="expired")
    if published.state == ApprovalState.GRANTED:
        return replace(request, state="approved", by=published.by, reason=published.reason)
    return request

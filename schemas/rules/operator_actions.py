"""Build and recognise the operator actions that have no `Decision` of their own.

Each is a `Resolution` with the decision `retry` and the attribute `ACTION`, so check `action_of` before the decision.
An action that belongs to no workflow has the form of a circuit breaker reset for a tool that cannot exist.

- `retry_now` ends the backoff of the granted attempt that it names, and starts a trial if the circuit breaker is open.
  After an unknown attempt, `settles_in` still has to pass.
- `redrive` of an abandoned undo is a `retry` of the incident version that the dead letter names. For a lane, it causes
  fresh commands, computed from state. An unreadable ledger record cannot be redriven.
- `pause` and `resume` hold and release a tool or lane. Undo windows, `retry_within` and key lifetimes keep running.
- `block` and `unblock` are the pause and resume of an agent. See `blocks`.
- `acknowledge` has the open incident published again with `acknowledged_by`. One that reports an ignored decision, or
  an unreadable record of no workflow, closes.

An action that belongs to no workflow is written to every partition, under a key that starts with a NUL byte.
"""

from __future__ import annotations

from enum import StrEnum
from typing import NamedTuple

from amends.schemas.attributes.decisions import (
    ACTION,
    ATTEMPT,
    BREAKER_RESET_TOOL,
    GENERATION,
    INCIDENT_ID,
    INCIDENT_VERSION,
    OFFSET,
    OPENED_AT_MS,
    TARGET,
    TARGET_KIND,
)
from amends.schemas.attributes.undo_requests import UNDO_REQUEST
from amends.schemas.commands import DeadLetter, Incident, IncidentState
from amends.schemas.facts import Decision, LedgerEvent, Party, Resolution, WorkflowEvent, WorkflowStatus
from amends.schemas.keys import breaker_reset_key, incident_id, record_key
from amends.schemas.rules.incident_decisions import BLOCKED_KIND, PAUSED_KIND, UNVERIFIED_DECISION, decision_word

TOOL = "tool"
LANE = "lane"
AGENT = "agent"
TARGET_CHARACTERS_MAX = 256
_NO_VERSION = -1
"""Matches no undo, so a processor that does not know the action ignores it."""

UNREADABLE_RECORD_REFUSAL = (
    "an unreadable ledger record cannot be redriven: the processor would reject the same bytes again. Find out what "
    "the record meant, then resolve its incident"
)


class Action(StrEnum):
    """An operator action."""

    RETRY_NOW = "retry_now"
    PAUSE = "pause"
    RESUME = "resume"
    REDRIVE = "redrive"
    ACKNOWLEDGE = "acknowledge"
    BLOCK = "block"
    UNBLOCK = "unblock"


SWITCHES = frozenset({Action.PAUSE, Action.RESUME, Action.BLOCK, Action.UNBLOCK})
_ACTIONS = {action.value: action for action in Action}


class Target(NamedTuple):
    """The tool or lane that is paused, or the agent that is blocked."""

    kind: str
    name: str

    @property
    def incident_kind(self) -> str:
        return BLOCKED_KIND if self.kind == AGENT else PAUSED_KIND

    @property
    def incident_id(self) -> str:
        """The id of its `paused` or `blocked` incident."""
        return incident_id("", -1, self.incident_kind, f"{self.kind}:{self.name}")


def action_of(event: LedgerEvent | None) -> Action | None:
    """Return the action that an event states, or None for any other event."""
    if not isinstance(event, Resolution) or event.decision is not Decision.RETRY or event.writer is not Party.PERSON:
        return None
    return _ACTIONS.get(event.attributes.get(ACTION, ""))


def action_name(event: Resolution | WorkflowEvent) -> str:
    """Return the name under which the audit trail lists an operator's event."""
    if isinstance(event, WorkflowEvent):
        is_undo = event.status is WorkflowStatus.ROLLBACK_REQUESTED or UNDO_REQUEST in event.attributes
        return "undo" if is_undo else event.status.lower()
    action = action_of(event) or (Decision.RETRY if event.decision is Decision.REPLAY_PLAN else None)
    return decision_word(event) if action is None else action.value


def target_of(record: LedgerEvent | Incident) -> Target | None:
    """Return the tool or lane that a record names, or None if it names no valid one."""
    target = Target(record.attributes.get(TARGET_KIND, ""), record.attributes.get(TARGET, ""))
    return target if _is_valid(target) else None


def destinations(event: Resolution | WorkflowEvent, partitions: int) -> list[tuple[bytes, int | None]]:
    """Return the (key, partition) pairs to write an operator's event to. A partition of None is chosen by the key.

    Each partition has its own circuit breakers, pauses and lane incidents, so such an event goes to all of them.
    """
    subject = event.attributes.get(BREAKER_RESET_TOOL)
    if subject is None or event.workflow_id:
        return [(record_key(event.workflow_id), None)]
    return [(breaker_reset_key(subject), partition) for partition in range(partitions)]


def build_retry_now(
    workflow_id: str,
    workflow_offset: int,
    step_id: str,
    generation: int,
    attempt: int,
    *,
    by: str,
    reason: str,
    now_ms: int,
) -> Resolution:
    """Build the decision that ends the backoff of the attempt that waits. Any other attempt ignores it."""
    return Resolution(
        workflow_id,
        Decision.RETRY,
        Party.PERSON,
        by,
        step_id=step_id,
        workflow_offset=workflow_offset,
        version=_NO_VERSION,
        reason=reason,
        timestamp_ms=now_ms,
        attributes={ACTION: Action.RETRY_NOW.value, GENERATION: str(generation), ATTEMPT: str(attempt)},
    )


def build_pause(target: Target, seen_version: int, *, by: str, reason: str, now_ms: int) -> Resolution:
    """Build a pause or a block. Pauses have odd versions and resumes even ones, and the highest version holds.

    Args:
        seen_version: The version of the target's `paused` incident, open or closed, or 0 if it has none.

    Raises:
        ValueError: The target is not a valid tool or lane.
    """
    action = Action.BLOCK if target.kind == AGENT else Action.PAUSE
    return _on_target(action, target, seen_version | 1, by, reason, now_ms)


def build_resume(target: Target, seen_version: int, *, by: str, reason: str, now_ms: int) -> Resolution:
    """Build a resume, which ends the pause that the operator saw and no later one. See `build_pause`."""
    action = Action.UNBLOCK if target.kind == AGENT else Action.RESUME
    return _on_target(action, target, seen_version + seen_version % 2, by, reason, now_ms)


def build_redrive(letter: DeadLetter, incident: Incident, *, by: str, reason: str, now_ms: int) -> Resolution:
    """Build the redrive of an abandoned undo: a `retry` of the incident version that the dead letter was written for.

    Raises:
        ValueError: The undo has been decided on, or retried and abandoned again, since.
    """
    version = letter.attributes.get(INCIDENT_VERSION)  # 0.2.0 did not write it
    is_current = incident.folded_to <= letter.folded_to if version is None else version == str(incident.version)
    if incident.state is IncidentState.CLOSED:
        raise ValueError(f"the dead letter is settled: incident {incident.incident_id} is closed")
    if incident.incident_id != letter.incident_id or not is_current:
        raise ValueError(f"the dead letter is out of date: decide on incident {letter.incident_id} instead")
    return Resolution(
        letter.workflow_id,
        Decision.RETRY,
        Party.PERSON,
        by,
        step_id=letter.step_id,
        workflow_offset=letter.workflow_offset,
        version=incident.version,
        reason=reason,
        timestamp_ms=now_ms,
        attributes={ACTION: Action.REDRIVE.value},
    )


def build_lane_redrive(lane: str, *, by: str, reason: str, now_ms: int) -> Resolution:
    """Build the redrive of a lane's unreadable commands, which also closes its `unreadable_command` incident.

    The processor computes fresh commands for whatever still waits in the lane.
    """
    return _on_target(Action.REDRIVE, Target(LANE, lane), None, by, reason, now_ms)


def build_acknowledgement(incident: Incident, *, by: str, reason: str, now_ms: int) -> Resolution:
    """Build an acknowledgement. The incident gains `ACKNOWLEDGED_BY`, unless `closes_when_acknowledged` is true."""
    attributes = {INCIDENT_ID: incident.incident_id, INCIDENT_VERSION: str(incident.version)}
    if is_unattributed_record(incident):
        attributes |= {OFFSET: str(incident.folded_to), OPENED_AT_MS: str(incident.opened_at_ms)}
    if not incident.workflow_id:
        return _without_workflow(Action.ACKNOWLEDGE, incident.incident_id, attributes, None, by, reason, now_ms)
    return Resolution(
        incident.workflow_id,
        Decision.RETRY,
        Party.PERSON,
        by,
        workflow_offset=incident.workflow_offset,
        version=_NO_VERSION,
        reason=reason,
        timestamp_ms=now_ms,
        attributes={**attributes, ACTION: Action.ACKNOWLEDGE.value},
    )


def is_unattributed_record(incident: Incident) -> bool:
    """Return whether an incident reports an unreadable record of no workflow, which blocks nothing."""
    return incident.kind == "unreadable" and not incident.workflow_id


def closes_when_acknowledged(incident: Incident) -> bool:
    """Return whether an incident only reports a past event that takes no decision."""
    return incident.kind == UNVERIFIED_DECISION or is_unattributed_record(incident)


def _is_valid(target: Target) -> bool:
    return (
        target.kind in (TOOL, LANE, AGENT)
        and 0 < len(target.name) <= TARGET_CHARACTERS_MAX
        and target.name.isprintable()
    )


def _on_target(action: Action, target: Target, version: int | None, by: str, reason: str, now_ms: int) -> Resolution:
    if not _is_valid(target):
        raise ValueError(
            f"cannot {action.value} {target.kind} {target.name[:TARGET_CHARACTERS_MAX]!r}: give a name of "
            f"1 to {TARGET_CHARACTERS_MAX} printable characters"
        )
    attributes = {TARGET_KIND: target.kind, TARGET: target.name}
    return _without_workflow(action, f"{target.kind} {target.name}", attributes, version, by, reason, now_ms)


def _without_workflow(
    action: Action, subject: str, attributes: dict[str, str], version: int | None, by: str, reason: str, now_ms: int
) -> Resolution:
    attributes = {**attributes, ACTION: action.value, BREAKER_RESET_TOOL: f"({action.value} {subject})"}
    return Resolution(
        "", Decision.RETRY, Party.PERSON, by, version=version, reason=reason, timestamp_ms=now_ms, attributes=attributes
    )

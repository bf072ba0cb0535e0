"""Validates an operator's decision on an incident and builds its ledger events. No I/O.

A decision names what it was based on: the incident's version and, for evidence (`present`, `mark-absent`), the attempts
it covers. The processor has the final say. This module rejects only what the processor would certainly ignore, so that
the operator does not wait for a decision that will never apply.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from amends.console.views.steps import LedgerEntry, StepRow, build_step_rows, recorded_contract
from amends.schemas._record import Record
from amends.schemas.attributes.decisions import ALLOWS_NEW_KEY, BREAKER_RESET_TOOL, DESTROYED_NOTHING, KIND
from amends.schemas.attributes.incidents import OUTSTANDING_UNDO, UNCONFIRMED
from amends.schemas.commands import Incident, IncidentState, Phase
from amends.schemas.facts import Decision, Party, Resolution, StepStatus
from amends.schemas.payload.codec import decode_payload
from amends.schemas.rules.incident_decisions import (
    ACCEPT_HARMLESS,
    ACKNOWLEDGED,
    BREAKER_OPEN,
    UNDO_ANYWAY,
    confirming,
    decision_cli_name,
    decision_names,
    is_same_person,
    why_invalid_arguments,
)

EVIDENCE = frozenset({Decision.PRESENT, Decision.MARK_ABSENT})


class IncidentDecision(Record):
    """An operator's decision, with its author, reason and evidence."""

    decision: Decision
    by: str
    reason: str
    evidence: str = ""
    arguments: bytes | None = None  # edit_args and present: a JSON object
    no_effect: bool = False  # retry: the operator confirms that no earlier attempt took effect
    other_names: bool = False  # edit_args: the names need not be those of the recorded undo
    forced: bool = False  # retry: run the undo although it was withheld, or others have changed its target
    is_harmless: bool = False  # accept_loss: the operator confirms that the call destroyed no data
    holds_back: bool = False  # the call relies on earlier calls, whose undos wait for this decision


class Refused(Exception):  # noqa: N818 - named after the condition
    """The decision would have no effect, or is unsafe. The message says why.

    Attributes:
        late: The incident is already closed.
        related: The ids of the incidents to decide instead.
    """

    def __init__(self, message: str, *, late: bool = False, related: tuple[str, ...] = ()) -> None:
        super().__init__(message)
        self.late = late
        self.related = related


def build_resolutions(
    incident: Incident,
    resolution: IncidentDecision,
    *,
    phase: Phase | None,
    entries: Sequence[LedgerEntry],
    unread: Iterable[int],
    now_ms: int,
) -> list[Resolution]:
    """Build the events for a decision: normally one, or one per record for an `unreadable` incident.

    Args:
        phase: The workflow's phase in its latest status record, or None if there is no record.
        entries: All ledger records with the workflow's key, in order.
        unread: The offsets of the records that the processor could not read or apply.

    Raises:
        Refused: The decision does not apply to this incident.
    """
    _check_kind(incident, resolution)
    _check_arguments(resolution)
    if resolution.no_effect and (resolution.decision is not Decision.RETRY or resolution.forced):
        raise Refused("only retry takes --no-effect")
    if resolution.no_effect and incident.kind in (BREAKER_OPEN, "child_waits", "unknown"):
        raise Refused(f"an incident of kind {incident.kind!r} has no idempotency key: retry without --no-effect")
    if resolution.decision is Decision.EDIT_ARGS:
        _check_argument_names(incident, resolution, entries)
    found = _build_events(incident, resolution, phase, entries, unread, now_ms)
    return [_apply_two_person_rule(event, incident) for event in found]


def _build_events(
    incident: Incident,
    resolution: IncidentDecision,
    phase: Phase | None,
    entries: Sequence[LedgerEntry],
    unread: Iterable[int],
    now_ms: int,
) -> list[Resolution]:
    if incident.kind == "unreadable":
        return [
            _resolution(incident, resolution, now_ms, unread_offset=o)
            for o in _undecided_offsets(incident, unread, entries)
        ]
    if resolution.decision in EVIDENCE:
        return [_resolution(incident, resolution, now_ms, attempts=_attempts(incident, resolution, entries))]
    if incident.kind in ("window_closing", "unknown") and _is_in_flight(incident, entries):
        raise Refused(
            "the call is still in progress, and any effect it has later would be undone: decide after it ends"
        )
    if (
        incident.kind == "unknown"
        and resolution.decision is not Decision.RETRY
        and phase in (Phase.RUNNING, Phase.FINISHING)
        and OUTSTANDING_UNDO not in incident.attributes
    ):
        raise Refused(
            "the workflow is not being rolled back, so there is no undo to decide on. It is waiting for the outcome of "
            "this call: find out whether the call took effect, then decide present or mark-absent"
        )
    return [_resolution(incident, resolution, now_ms)]


def _apply_two_person_rule(ledger_event: Resolution, incident: Incident) -> Resolution:
    """Return the event, turned into a confirmation if the same decision is waiting for a second operator."""
    event = confirming(ledger_event, incident.attributes)
    if event is None:
        raise Refused(
            f"{ledger_event.by} has already made this decision; it takes effect once a second operator confirms it"
        )
    return event


def _check_kind(incident: Incident, resolution: IncidentDecision) -> None:
    if incident.state is IncidentState.CLOSED:
        by = f" by {incident.closed_by}" if incident.closed_by else ""
        raise Refused(f"incident {incident.incident_id} was closed{by}: nothing is left to decide", late=True)
    possible = decision_names(incident.kind, holds_back=resolution.holds_back)
    if not possible or (not incident.workflow_id and incident.kind != BREAKER_OPEN):
        raise Refused(
            f"an incident of kind {incident.kind!r} cannot be closed by a decision: "
            "follow its `To do` in `amends incidents show`"
        )
    name = ACCEPT_HARMLESS if resolution.is_harmless else decision_cli_name(resolution.decision)
    if (UNDO_ANYWAY if resolution.forced else name) not in possible:
        message = ", ".join(possible)
        raise Refused(f"an incident of kind {incident.kind!r} accepts only these decisions: {message}")


def _check_arguments(resolution: IncidentDecision) -> None:
    if resolution.arguments is None and resolution.decision is not Decision.EDIT_ARGS:
        return
    if resolution.decision not in (Decision.EDIT_ARGS, Decision.PRESENT):
        raise Refused("only edit-args and present take arguments")
    unfit = why_invalid_arguments(resolution.arguments)
    if unfit is not None:
        raise Refused(f"invalid undo arguments: {unfit} (--arguments takes a JSON object)")


def _check_argument_names(incident: Incident, resolution: IncidentDecision, entries: Sequence[LedgerEntry]) -> None:
    """Compare the names with the recorded undo's. With a misspelt name, the undo could use a default value."""
    contract = recorded_contract(incident.step_id, entries)
    if resolution.arguments is None or resolution.other_names or contract is None or contract.undo is None:
        return
    given = decode_payload(resolution.arguments)
    known = contract.undo.arguments
    if not known or not isinstance(given, dict):  # a contract without argument names gives nothing to compare
        return
    # A missing name is allowed: it may be optional, or a secret that the compensator supplies.
    if unknown := [repr(name) for name in given if name not in known]:
        raise Refused(
            f"the undo of {contract.tool_name} has no argument {' or '.join(unknown)}; its arguments are "
            f"{', '.join(known)}. If the handler takes other names, use --other-names"
        )


def _attempts(incident: Incident, resolution: IncidentDecision, entries: Sequence[LedgerEntry]) -> tuple[str, ...]:
    """Return all attempts of the incident's step, because evidence applies only to the attempts that it names."""
    row = next((row for row in build_step_rows(entries) if row.step_id == incident.step_id), None)
    if row is None:
        raise Refused("the ledger no longer holds this step's calls: use mark-undone or accept-loss")
    ends = {end for _, end in row.attempts}
    is_decided_present = row.evidence == Decision.PRESENT and UNCONFIRMED not in incident.attributes
    # If the processor has read a `present` and the incident is still open, that decision was ignored.
    if is_decided_present and incident.kind == "unknown":
        late = (p.event for p in entries if p.offset > incident.folded_to and isinstance(p.event, Resolution))
        is_decided_present = any((f.step_id, f.decision) == (incident.step_id, Decision.PRESENT) for f in late)
    if StepStatus.SUCCEEDED in ends or is_decided_present:
        raise Refused(f"{row.tool} is already known to have taken effect: use mark-undone or accept-loss")
    if StepStatus.STARTED in ends:
        raise Refused(f"a call of {row.tool} is still in progress: decide after it ends")
    if StepStatus.UNKNOWN not in ends:
        raise Refused(
            f"the outcome of every call of {row.tool} is already known, "
            f"so {decision_cli_name(resolution.decision)} does not apply"
        )
    return _names(row)


def _is_in_flight(incident: Incident, entries: Sequence[LedgerEntry]) -> bool:
    # Once a call's STARTED has left the ledger, a late duplicate of it can look like a call in progress. Decisions are
    # then refused until the duplicate has expired too, usually some hours later.
    rows = (row for row in build_step_rows(entries) if row.step_id == incident.step_id)
    return any(end is StepStatus.STARTED for row in rows for _, end in row.attempts)


def _names(row: StepRow) -> tuple[str, ...]:
    return tuple(name for name, _ in row.attempts)


def _undecided_offsets(incident: Incident, unread: Iterable[int], entries: Sequence[LedgerEntry]) -> list[int]:
    waits = UNCONFIRMED in incident.attributes  # two-person rule: one operator's decision does not count yet
    deciders: dict[int, list[str]] = {}
    for item in entries:
        if isinstance(item.event, Resolution) and item.event.unread_offset is not None:
            deciders.setdefault(item.event.unread_offset, []).append(item.event.approved_by or item.event.by)
    ruled = {offset for offset, people in deciders.items() if not waits or _are_two(people)}
    found = sorted({*unread, *(item.offset for item in entries if item.event is None)} - ruled)
    if not found:
        raise Refused("neither the ledger nor its dead-letter topic holds an undecided record of this workflow")
    return found


def _are_two(people: Sequence[str]) -> bool:
    return any(not is_same_person(people[0], other) for other in people[1:])


def _resolution(
    incident: Incident,
    resolution: IncidentDecision,
    now_ms: int,
    *,
    attempts: tuple[str, ...] = (),
    unread_offset: int | None = None,
) -> Resolution:
    flags = {ALLOWS_NEW_KEY: resolution.no_effect, DESTROYED_NOTHING: resolution.is_harmless}
    return Resolution(
        workflow_id=incident.workflow_id,
        decision=resolution.decision,
        writer=Party.PERSON,
        by=resolution.by,
        step_id=incident.step_id,
        workflow_offset=incident.workflow_offset,
        version=incident.version,
        attempts=attempts,
        reason=resolution.reason,
        evidence=resolution.evidence,
        undo_arguments=resolution.arguments,
        unread_offset=unread_offset,
        timestamp_ms=now_ms,
        forced=resolution.forced,
        attributes=_attributes(incident) | {name: "true" for name, is_set in flags.items() if is_set},
    )


def _attributes(incident: Incident) -> dict[str, str]:
    if incident.kind == BREAKER_OPEN:
        return {BREAKER_RESET_TOOL: incident.tool_name}
    return {KIND: incident.kind} if incident.kind in ACKNOWLEDGED else {}

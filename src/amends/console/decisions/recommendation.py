"""Chooses the actions with which an incident's page leads. No I/O.

amends recommends an action only if the recorded facts show that it gives the right record. Where the right action
depends on what the operator finds at the service, it offers one for each finding instead.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from amends.console.decisions.model import Action, ActionOption
from amends.console.views.steps import LedgerEntry
from amends.schemas.commands import Incident
from amends.schemas.facts import UndoEvent, UndoStatus

_RECOMMENDED = {
    "undo_failed": Action.RETRY,
    "unreadable_command": Action.REDRIVE,
    "changed_since": Action.ACCEPT_LOSS,
    "arguments_missing": Action.EDIT_ARGS,
    "window_closing": Action.RETRY_NOW,
}
_FINDINGS = {
    "unknown": (Action.PRESENT, Action.MARK_ABSENT),
    "undo_failed": (Action.RETRY, Action.MARK_UNDONE),
    "window_closed": (Action.RETRY, Action.MARK_UNDONE),
    "child_waits": (),
}


def can_retry_help(incident: Incident, entries: Iterable[LedgerEntry]) -> bool:
    """Return whether the last attempt of an incident's undo failed for a reason that can pass."""
    events = (each.event for each in entries if incident.workflow_offset <= each.offset <= incident.folded_to)
    undos = [each for each in events if isinstance(each, UndoEvent) and each.step_id == incident.step_id]
    outcomes = [each for each in undos if each.status is not UndoStatus.STARTED]
    last = max(reversed(outcomes), key=lambda each: (each.generation, each.attempt), default=None)
    return last is not None and last.retryable and last.status in (UndoStatus.FAILED, UndoStatus.UNKNOWN)


def choose_leading(
    incident: Incident, options: Sequence[ActionOption], *, is_supported: bool
) -> tuple[list[ActionOption], bool]:
    """Return the leading options, and whether they are a recommendation, which the facts must support."""
    holds_back = any(option.action is Action.ACCEPT_HARMLESS for option in options)
    may_keep_others = holds_back and _RECOMMENDED.get(incident.kind) is Action.ACCEPT_LOSS
    for option in options if is_supported and not may_keep_others else ():
        if option.action is _RECOMMENDED.get(incident.kind) and not (option.risk or option.unavailable):
            return [option], True
    findings = _FINDINGS.get(incident.kind, [action for action in Action if action is not Action.ACKNOWLEDGE])
    return sorted((each for each in options if each.action in findings), key=lambda each: bool(each.risk)), False

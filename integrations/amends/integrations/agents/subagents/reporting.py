"""Tells the runs above a sub-agent which of their steps it has changed. Never waits."""

from __future__ import annotations

from collections.abc import Sequence

from amends.integrations.agents.conversation.notes import save_notes
from amends.integrations.agents.subagents.changes import MIRROR, Attempt, Changes
from amends.producers.extension import WorkflowHandle
from amends.producers.extension.model import Call
from amends.schemas.commands import Phase
from amends.schemas.contract import Contract, Effect
from amends.schemas.serialization.codec import encode

Ancestor = tuple[Changes, WorkflowHandle]


def report_changes(own: Changes, ancestors: Sequence[Ancestor], *, has_succeeded: bool = False) -> None:
    """Report a run's new calls to its `ancestors`, nearest first. Once it `has_succeeded`, its effects are kept."""
    for attempt in own.take_unreported(again=has_succeeded) if ancestors else ():
        is_permanent = attempt.contract.undo is None
        for depth, (changes, handle) in enumerate(ancestors):
            found = list(changes.apply(attempt, is_kept=is_permanent or (has_succeeded and depth == 0)))
            save_notes(handle, [note for note, _ in found].copy)
            if is_permanent and any(has_undone for _, has_undone in found):
                _record_undo(attempt, handle)


def _record_undo(attempt: Attempt, handle: WorkflowHandle) -> None:
    """Record a sub-agent's undo in the workflow whose step it undid, so that a rollback does not undo that step again.

    An undo that has an undo of its own needs no record: a rollback reverts it first.
    """
    status = handle.status
    if status is not None and status.phase is Phase.RUNNING:
        contract = Contract(attempt.contract.tool_name, Effect.IRREVERSIBLE)
        call_id = f"{attempt.started.step_id}{MIRROR}"
        handle.record_past_undo(Call(contract, encode(contract), attempt.read_arguments(), call_id), status)

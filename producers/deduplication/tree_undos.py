"""Announces a call of an undo's `agent_tool` to the other workflows of a tree whose steps it may undo.

A rollback carries such calls through the tree (`processors.aggregate.safeguards.relative_undos`), but a child can
also fail by itself, or be rolled back alone. So the workflows of a tree that run in one process share this record of
their undoable steps. The agent writes the announcement before it makes the call, and withdraws it if the call fails.
A child with such steps leaves a note in the workflows above it, so that a process that resumes one of them knows whom
to tell. Where an announcement may not reach a step, `warn_of_repeat` says so.
"""

from __future__ import annotations

import functools
import logging
from collections import OrderedDict
from typing import NamedTuple

from amends.producers.deduplication.known_steps import STARTED, WITHOUT_EFFECT, decoded_contract
from amends.schemas._record import replace
from amends.schemas.attributes.children import UNDOABLE_CHILD, UNDOABLE_CHILD_JSON, UndoableChild
from amends.schemas.contract import Idempotency, UndoTerms
from amends.schemas.facts import Party, RelativeCall, StepEvent, WorkflowEvent, WorkflowStatus
from amends.schemas.rules.data_flow import UNKNOWN_ID, UndoTargetIds, deciding, newly_made, target_of

logger = logging.getLogger(__name__)

STEPS_MAX = 10_000
_NO_EPOCH = -1

_Run = tuple[str, int]  # a workflow's id and start offset


class _Undoable(NamedTuple):
    run: _Run
    undo: UndoTerms
    uses: tuple[str, ...]
    target: UndoTargetIds | None = None  # None until the outcome gives the undo's arguments

    def may_be_undone_by(self, call: StepEvent) -> bool:
        target = self.target
        uses = call.uses
        if self.undo.agent_tool != call.tool_name:
            return False
        if target is None or UNKNOWN_ID in uses:
            return True
        return target.is_named_by(uses) or target.may_be_meant_by(uses)


class TreeUndos:
    """The latest steps of a workflow tree that an `agent_tool` can undo. Atomic enough for parallel calls.

    Attributes:
        deciding: For each such tool, the arguments that say which step a call of it undoes.
        has_reference: A member has made a reference, with which another process can start a child.
    """

    def __init__(self) -> None:
        self.deciding: dict[str, frozenset[str]] = {}
        self.has_reference = False
        self._attempts: OrderedDict[tuple[str, str], _Undoable] = OrderedDict()
        self._earlier_children: dict[str, frozenset[_Run]] = {}  # by `agent_tool`, those of earlier processes

    def declare(self, undo: UndoTerms) -> None:
        """Register an undo that has an `agent_tool`."""
        self.deciding[undo.agent_tool] = self.deciding.get(undo.agent_tool, frozenset()) | deciding(undo.arguments)

    def note(self, event: StepEvent) -> UndoTerms | None:
        """Apply an event of any workflow of the tree. If it starts a step of this kind, return the step's undo."""
        key = event.step_id, event.attempt
        if event.status is STARTED:
            contract = decoded_contract(event.contract)
            if contract is not None and contract.undo is not None and contract.undo.agent_tool:
                self.declare(contract.undo)
                self._attempts[key] = _Undoable((event.workflow_id, event.workflow_offset), contract.undo, event.uses)
                if len(self._attempts) > STEPS_MAX:
                    self._attempts.popitem(last=False)
                return contract.undo
        elif event.status in WITHOUT_EFFECT:
            self._attempts.pop(key, None)
        elif event.undo_arguments is not None and (step := self._attempts.get(key)) is not None:
            target = target_of(event.undo_arguments, step.undo.arguments, newly_made(event.makes, step.uses))
            self._attempts[key] = step._replace(target=target)
        return None

    def note_earlier_child(self, event: WorkflowEvent) -> None:
        """Apply an event of a resumed workflow's history, which may be one of `build_child_note`."""
        if UNDOABLE_CHILD in event.attributes:
            child = UNDOABLE_CHILD_JSON.decode(event.attributes[UNDOABLE_CHILD])
            tool = child.agent_tool
            run = child.workflow_id, child.workflow_offset
            self.deciding[tool] = self.deciding.get(tool, frozenset()).union(child.deciding)
            self._earlier_children[tool] = self._earlier_children.get(tool, frozenset()) | {run}

    def build_announcements(self, started: StepEvent) -> list[WorkflowEvent]:
        """Return the events that announce a call. Its own workflow gets one too, so that it reports how it ended."""
        if started.tool_name not in self.deciding:
            return []
        own = started.workflow_id, started.workflow_offset
        others = {step.run for step in tuple(self._attempts.values()) if step.may_be_undone_by(started)}
        others = (others | self._earlier_children.get(started.tool_name, frozenset())) - {own}
        call = RelativeCall(started.step_id, started.tool_name, started.timestamp_ms, started.uses)
        runs = (*sorted(others), own) if others else ()
        return [replace(build_heartbeat(run, started), relative_calls=(call,)) for run in runs]


def build_child_note(ancestor: _Run, started: StepEvent, undo: UndoTerms) -> WorkflowEvent:
    """Return the event that tells a workflow of a step below it that the `agent_tool` of `undo` can revert."""
    note = UndoableChild(
        started.workflow_id, started.workflow_offset, undo.agent_tool, sorted(deciding(undo.arguments))
    )
    return replace(build_heartbeat(ancestor, started), attributes={UNDOABLE_CHILD: UNDOABLE_CHILD_JSON.encode(note)})


def build_heartbeat(run: _Run, started: StepEvent) -> WorkflowEvent:
    """Return a heartbeat that can carry news of a call to a run in any state."""
    return WorkflowEvent(
        run[0],
        _NO_EPOCH,
        WorkflowStatus.HEARTBEAT,
        started.agent_id,
        run[1],
        Party.PARENT,  # not the workflow's agent, so it neither renews the lease nor ends a pause
        timestamp_ms=started.timestamp_ms,
    )


def build_withdrawal(announcement: WorkflowEvent) -> WorkflowEvent:
    """Return the event that says that an announced call had no effect."""
    calls = tuple(replace(call, is_gone=True) for call in announcement.relative_calls)
    return replace(announcement, relative_calls=calls)


def warn_of_repeat(undo: UndoTerms, why: str) -> None:
    """Warn, once for each undo and reason, that a rollback may miss a call of its `agent_tool` and do harm."""
    if undo.idempotency is not Idempotency.NATURAL:
        _log_warning(undo.handler, undo.agent_tool, why)


@functools.lru_cache(maxsize=1_024)
def _log_warning(handler: str, agent_tool: str, why: str) -> None:
    logger.warning(
        "the undo of %s may be repeated: %s, so a rollback can miss a call of %s in a related workflow. Make both "
        "calls in one workflow, or have the undo check whether the effect is still there.",
        handler,
        why,
        agent_tool,
    )

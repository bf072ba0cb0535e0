"""Tell the relatives of a workflow that one of its calls has destroyed data for good. No I/O.

An agent may read data, delete it, and have its parent or a child store it elsewhere. The undo of that call would delete
the last copy, but its processor sees only its own workflow. So a deletion is reported upwards at once, under the key of
each parent that this process knows, and downwards in the reference with which a later child starts.
"""

from __future__ import annotations

from collections.abc import Iterable

from amends.producers.deduplication.known_steps import STARTED, WITHOUT_EFFECT, decoded_contract
from amends.producers.flows.child_workflows import build_child_finished
from amends.producers.flows.intent import ScopeConfig
from amends.producers.model.effects import StatusView
from amends.schemas._record import replace
from amends.schemas.commands import Phase
from amends.schemas.contract import is_restorable
from amends.schemas.facts import LedgerEvent, Origin, StepEvent, WorkflowEvent


def find_deletion(events: Iterable[LedgerEvent]) -> str:
    """Name a call that may have destroyed data and kept no before-image, or return "". The events are in order."""
    deletions: dict[str, str] = {}
    for event in events:
        if isinstance(event, WorkflowEvent) and event.child_workflow_id and event.destroyed_by:
            return event.destroyed_by
        if not isinstance(event, StepEvent):
            continue
        if event.status in WITHOUT_EFFECT or event.origin is Origin.EXISTED:
            deletions.pop(event.attempt, None)
        elif event.status is STARTED and event.destroys and not is_restorable(decoded_contract(event.contract)):
            deletions[event.attempt] = f"{event.tool_name} (in workflow {event.workflow_id})"
    return next(iter(deletions.values()), "")


def build_deletion_notice(config: ScopeConfig, status: StatusView, wall_ms: int, deletion: str) -> WorkflowEvent:
    """Return the event with which a running child tells its parent of a deletion inside it."""
    finished = build_child_finished(config, status, wall_ms)
    return replace(finished, closed_as=Phase.RUNNING.value, attributes={}, destroyed_by=deletion)

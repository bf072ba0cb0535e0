"""Start a rollback of a whole workflow or to a savepoint, and record savepoints.

A full rollback moves the workflow to TURNED, and no agent continues. A rollback to a savepoint leaves it RUNNING in the
next epoch: the steps after the savepoint are marked for compensation, and the agent waits while they are undone. In
both cases the ended epoch and the target offset are stored permanently, so that steps whose events arrive later are
marked too.

A savepoint is void if it was taken while a call was open or unknown or a record was unreadable, because that call could
fall on either side of it. The previous valid savepoint, or the start of the workflow, is used instead.

- A resumed agent that takes its savepoints again keeps their original positions.
- Repeating a completed idempotent call after the savepoint does not mark it for compensation. The status record lists
  such steps as `spared`.
- An unknown savepoint name from the agent rolls back everything. From an operator it only opens an incident, so that a
  typing error undoes nothing. An operator's request for a savepoint must also name the current epoch.
"""

from __future__ import annotations

from typing import NamedTuple

from amends.processors.aggregate.opposite_calls import close_opposite_calls
from amends.processors.aggregate.workflow import Workflow
from amends.processors.model.state.base import NOWHERE, truncate_text
from amends.processors.model.state.header import CLOSED_PHASES, RUNNING, Savepoint, StoredRollback
from amends.processors.transitions import acknowledgements
from amends.processors.transitions.compensation import advance_all_steps, renew_probes
from amends.schemas._record import replace
from amends.schemas.commands import Phase
from amends.schemas.rules.savepoints import PARTIAL_ROLLBACKS_MAX, SAVEPOINTS_MAX

REASON_MAX = 120
"""How many characters of the reason each rollback stores. The header keeps the latest reason in full."""


class RollbackTarget(NamedTuple):
    """The offset to roll back to, and a description of it for the rollback's reason."""

    offset: int
    message: str


def start_rollback(
    workflow: Workflow, reason: str, offset: int, at_ms: int, target: RollbackTarget | None = None
) -> None:
    """End the epoch and mark the steps after `target`, or all steps, for compensation.

    Do nothing if a final rollback already reaches that far back.
    """
    header = workflow.header
    is_over_limit = target is not None and len(header.rollbacks) >= PARTIAL_ROLLBACKS_MAX
    if is_over_limit and not workflow.is_rolled_back:
        reason = f"{reason}; it had been undone to savepoints {len(header.rollbacks)} times"
        target = None
    at = NOWHERE if target is None else target.offset
    final = target is None or header.phase in CLOSED_PHASES or workflow.is_rolled_back
    if workflow.is_rolled_back and any(t.final and t.offset <= at for t in header.rollbacks):
        return
    if target is not None:
        reason = truncate_text(f"{reason}; {target.message}")
    made = StoredRollback(header.epoch, at, at_ms, reason[:REASON_MAX], final)
    kept = () if target is None else header.rollbacks  # a full rollback subsumes the earlier ones
    savepoints = tuple(s for s in header.rollback.savepoints if s.offset <= at)
    changed = replace(
        header,
        phase=Phase.TURNED if final else RUNNING,
        epoch=header.epoch + 1,
        rollbacks=(*kept, made),
        rollback=replace(header.rollback, at_ms=at_ms, reason=reason, savepoints=savepoints),
        lease=replace(header.lease, stop=None, awaits_agent=False),
        failures=replace(header.failures, calls=()),
    )
    if not final:  # the agent continues with a full lease
        changed = replace(changed, armed_offset=offset, armed_at_ms=at_ms)
    renew_probes(workflow)
    workflow.put_header(changed)
    acknowledgements.close_obsolete_incidents(workflow, at_ms, "it was rolled back")
    workflow.reindex()  # which steps are marked follows from the header's rollbacks
    if not header.observe:
        close_opposite_calls(workflow, offset, at_ms)
    advance_all_steps(workflow, offset, at_ms)


def take_savepoint(workflow: Workflow, name: str, epoch: int, offset: int, behind: int = NOWHERE) -> None:
    """Record a savepoint of the current epoch.

    A void savepoint does not replace a valid one of the same name. A duplicate event does not move a savepoint past
    calls made since, because the agent still assumes the original position.

    Args:
        behind: The last offset that had been acknowledged to the agent, or NOWHERE if the event does not say.
    """
    header = workflow.header
    is_current = header.phase is RUNNING and epoch == header.epoch
    if not is_current or not name:
        return
    before = next((s for s in header.rollback.savepoints if s.name == truncate_text(name)), None)
    if before is not None:
        is_duplicate = NOWHERE < behind < before.offset  # the agent had not seen the earlier event acknowledged
        if is_duplicate and _was_called_since(workflow, before.offset):
            return
    void = bool(workflow.expected() or header.replay.unread)
    made = Savepoint(truncate_text(name), offset, epoch, void)
    kept = tuple(s for s in header.rollback.savepoints if s.name != made.name or (void and not s.void))
    workflow.update_rollback(savepoints=(*kept, made)[-SAVEPOINTS_MAX:])


def _was_called_since(workflow: Workflow, offset: int) -> bool:
    return any(attempt.started_offset > offset for step in workflow.steps for attempt in step.attempts)


def find_rollback_target(workflow: Workflow, name: str) -> RollbackTarget | None:
    """Return where a rollback to the savepoint `name` goes, or None if there is no such savepoint."""
    header = workflow.header
    meant = next((s for s in reversed(header.rollback.savepoints) if s.name == truncate_text(name)), None)
    if meant is None:
        return None
    if not meant.void:
        return RollbackTarget(meant.offset, f"back to savepoint {meant.name!r}")
    sound = next((s for s in reversed(header.rollback.savepoints) if s.offset < meant.offset and not s.void), None)
    why = f"savepoint {meant.name!r} was taken while a call was open or unknown, so back to"
    if sound is None:
        return RollbackTarget(header.started_offset, f"{why} the start of the workflow")
    return RollbackTarget(sound.offset, f"{why} savepoint {sound.name!r} before it")

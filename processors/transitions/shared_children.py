"""Hold back the rollback of a child that other callers may rely on, until a watcher or an operator decides.

| verdict | the child                              | its answer to the parent                  |
|---------|----------------------------------------|-------------------------------------------|
| PENDING | stays in memory                        | none                                      |
| OVERDUE | as for UNKNOWN, until a verdict comes  | TURNED, until a verdict or a decision     |
| IN_USE  | stays in memory for a later verdict    | SUCCEEDED: the parent has nothing to undo |
| KEEP    | is left as it is                       | SUCCEEDED                                 |
| UNDO    | is rolled back                         | as for any child                          |
| UNKNOWN | opens a `shared_work` incident         | TURNED, until an operator has decided     |

A verdict says how many joined callers it considers, and is ignored if another has joined since. The ledger thus orders
a join and a rollback: either the join comes first and prevents it, or the caller sees it and fails.

The child's STARTED says `shared`, and each join is a HEARTBEAT with `joined_by`. If the last caller of a kept child is
rolled back after succeeding, an operator has to undo the shared workflow separately.

Some callers join without a trace, and are not protected: a Temporal client without the plugin, a DBOS client in a
process without `protect`, and a request that a service answers from its own cache.
"""

from __future__ import annotations

from amends.processors.aggregate.workflow import Workflow
from amends.processors.model.state.base import truncate_text
from amends.processors.model.state.relatives import Sharing
from amends.processors.model.step_queries import find_open_incident
from amends.processors.transitions import child_side, rollback
from amends.schemas.attributes.children import CALLERS_CONSIDERED, JOINED_BY, VERDICT
from amends.schemas.facts import WorkflowEvent
from amends.schemas.rules.parent_child import int_attribute
from amends.schemas.rules.shared_work import OUTSIDE, UNDECIDED, Verdict

CALLERS_MAX = 32
VERDICT_WITHIN_MS = 5 * 60_000
"""How long a parent's request waits for a watcher before an operator is asked instead."""


def apply_heartbeat(workflow: Workflow, event: WorkflowEvent, offset: int, at_ms: int) -> None:
    """Apply the join or the verdict that a heartbeat carries, if any."""
    header = workflow.header
    if header.parent_link is None or workflow.is_rolled_back:
        return
    sharing = header.relatives.sharing or Sharing()
    if (caller := event.attributes.get(JOINED_BY)) is not None:
        if caller != header.parent_link.parent_id:
            workflow.update_relatives(sharing=_with_caller(sharing, caller))
        return
    verdict = event.attributes.get(VERDICT)
    is_overdue = sharing.verdict == Verdict.OVERDUE and _has_incident(workflow)
    is_current = (is_overdue or sharing.verdict in UNDECIDED) and int_attribute(event, CALLERS_CONSIDERED) == len(
        sharing.callers
    )
    if is_current and verdict in (Verdict.IN_USE, Verdict.KEEP, Verdict.UNDO, Verdict.UNKNOWN):
        _decide(workflow, sharing, Verdict(verdict), event.reason, offset, at_ms)


def holds_request(workflow: Workflow, offset: int, at_ms: int) -> bool:
    """Note the parent's rollback request, and return whether it must wait for a verdict."""
    sharing = workflow.header.relatives.sharing
    if sharing is None or workflow.is_rolled_back:
        return False
    if sharing.verdict == Verdict.NOT_ASKED:
        asked = sharing._replace(verdict=Verdict.PENDING.value, asked_at_ms=at_ms)
        workflow.update_relatives(sharing=asked)
    elif sharing.verdict == Verdict.PENDING and at_ms - sharing.asked_at_ms > VERDICT_WITHIN_MS:
        _decide(workflow, sharing, Verdict.OVERDUE, "no watcher has listed its other callers", offset, at_ms)
    return True


def _has_incident(workflow: Workflow) -> bool:
    return find_open_incident(workflow.header.incidents, child_side.SHARED_WORK) is not None


def _with_caller(sharing: Sharing, caller: str) -> Sharing:
    if caller not in sharing.callers and len(sharing.callers) >= CALLERS_MAX:
        caller = OUTSIDE
    return sharing if caller in sharing.callers else sharing._replace(callers=(*sharing.callers, caller))


def _decide(workflow: Workflow, sharing: Sharing, verdict: Verdict, reason: str, offset: int, at_ms: int) -> None:
    assert workflow.header.parent_link is not None
    workflow.update_relatives(sharing=sharing._replace(verdict=verdict.value))
    why = truncate_text(f"rollback requested by its parent {workflow.header.parent_link.parent_id}: {reason}")
    if verdict is Verdict.UNDO:
        rollback.start_rollback(workflow, why, offset, at_ms)
    elif verdict in (Verdict.UNKNOWN, Verdict.OVERDUE):
        workflow.with_incident(child_side.SHARED_WORK, why, offset, at_ms)
    elif _has_incident(workflow):
        workflow.without_incident(child_side.SHARED_WORK, at_ms, "a watcher")
    child_side.answer(workflow)

"""Keeps a decision on a parent workflow from disagreeing with its child. No I/O.

A parent holds each child as one step, and closing that step tells the child nothing. If an operator reverted the
child's call and marked only the parent's step as undone, the child's undo could still run and revert the call again.
"""

from __future__ import annotations

from amends.console.decisions.incidents import Refused
from amends.console.decisions.planning.context import Context
from amends.console.views.causes import CHILD_DECISIONS, find_awaited_child
from amends.processors.model.state.header import Header
from amends.processors.model.state.undo import CLOSED_UNDO
from amends.processors.transitions.parent_side import CHILD_WAITS, step_id_of
from amends.schemas.commands import Incident, IncidentState, Phase
from amends.schemas.keys import incident_id
from amends.schemas.text import format_count, shell_command

DESCENDANTS_MAX = 200
LINKS_MAX = 5


def require_finished_child(incident: Incident, context: Context) -> None:
    """Raise Refused if the child of a `child_waits` incident has an undo that could still run."""
    child = find_awaited_child(incident)
    if found := _find_undecided(incident, context):
        links = tuple(each.incident_id for each in found[:LINKS_MAX])
        commands = "; ".join(f"amends incidents show {each[:8]}" for each in links)
        raise Refused(
            f"the child workflow {child!r} has {format_count(len(found), 'open incident')}, which a decision on its "
            "parent would leave open, so a later retry could still run the child's undos. Decide on the child "
            f"instead, and this incident then closes too. See: {commands}",
            related=links,
        )
    status = context.state.status(child)
    if status is not None and status.phase is Phase.TURNED:
        raise Refused(
            f"the child workflow {child!r} is still being rolled back, and a decision on its parent would not stop its "
            f"undos. This incident closes with the child. See: {shell_command('amends workflows show', child)}"
        )


def find_deciding_ancestor(header: Header, context: Context) -> str:
    """Return the ancestor in which an operator has closed the step that contains this run, or "".

    The console of release 0.3.0 allowed that decision while the child's incidents were open.
    """
    for _ in range(DESCENDANTS_MAX):
        link = header.parent_link
        if link is None or not link.asks:
            break
        run = (link.parent_id, link.parent_offset)
        status = context.state.status(link.parent_id)
        step_ids = [step_id_of(header.workflow_id, request.announced) for request in link.asks]
        waits = (context.state.incident(incident_id(*run, CHILD_WAITS, step_id)) for step_id in step_ids)
        is_top = status is not None and not status.parent_workflow_id
        if is_top and all(each is not None and each.state is IncidentState.OPEN for each in waits):
            break  # the common case, which needs no read of the parent's ledger
        parent = context.history(*run).workflow
        if parent is None:
            break
        for step in filter(None, map(parent.find, step_ids)):
            if step.undo is not None and step.undo.state in CLOSED_UNDO and step.undo.decision.pending_by:
                return link.parent_id
        header = parent.header
    return ""


def _find_undecided(incident: Incident, context: Context) -> list[Incident]:
    """Return the open incidents below a `child_waits` incident, following those that wait for a child in turn."""
    found = list[Incident]()
    waiting = [incident]
    seen = {incident.incident_id}
    for parent in waiting:  # also visits the incidents that it appends
        for each in context.state.open_incidents(find_awaited_child(parent)):
            if each.kind in CHILD_DECISIONS and each.incident_id not in seen and len(seen) < DESCENDANTS_MAX:
                seen.add(each.incident_id)
                (waiting if each.kind == CHILD_WAITS else found).append(each)
    return found or waiting[1:]

"""Apply an operator's `edit_args` decision, which replaces the arguments of an undo.

- Only an abandoned undo can be edited. One that is due, open or closed keeps its arguments.
- The edited undo runs in a new generation with a new idempotency key, because the service would answer the old key with
  the old result. The ledger must therefore show that no attempt of the old generation can have taken effect.
- The undo stores the new arguments, the operator and the decision's offset, separately from the call's own undo
  arguments. The edit does not apply to an effect that is discovered after the undo has closed.
- Large arguments stay in the decision's event, from which the compensator reads them.
- A rejected edit changes only the incident, which tells the operator why it was rejected.
"""

from __future__ import annotations

from typing import Final

from amends.processors.model.state.base import StoredIncident, truncate_text
from amends.processors.model.state.step import EditRejection, Step
from amends.processors.model.state.undo import UNDO_DEAD, Undo, UndoEdit
from amends.processors.model.undo_window import CLOSED
from amends.processors.steps.operator_decisions import matches_version, regrant_undo
from amends.schemas._record import replace
from amends.schemas.contract import Contract
from amends.schemas.facts import Decision, Party, Resolution
from amends.schemas.payload.codec import encode_payload
from amends.schemas.payload.placeholders import EDITED_AT
from amends.schemas.rules.incident_decisions import decisions_for, why_invalid_arguments

_COPIED_BYTES_MAX: Final = 4_096
_REFUSED: Final = "; the other arguments that "


def apply_edit(step: Step, event: Resolution, contract: Contract | None, offset: int, at_ms: int) -> Step:
    """Return the step after an edit. An edit of another version, or of an undo that is not abandoned, is ignored."""
    undo = step.undo
    if undo is None or undo.state is not UNDO_DEAD or not matches_version(event, undo):
        return step
    why = _obstacle(step, undo, event, contract)
    if why is not None:
        return _refused(step, event, why)
    given = event.undo_arguments or b""
    if len(given) > _COPIED_BYTES_MAX:
        given = encode_payload({EDITED_AT: offset})
    edited = replace(undo, edit=UndoEdit(truncate_text(event.by), offset, given.decode()))
    return regrant_undo(step, edited, event.by, contract, at_ms, fresh=True)


def _obstacle(step: Step, undo: Undo, event: Resolution, contract: Contract | None) -> str | None:
    if event.writer is not Party.PERSON:
        return f"only an operator can edit arguments, but the writer was {event.writer.value}"
    unfit = why_invalid_arguments(event.undo_arguments)
    if unfit is not None:
        return unfit
    open_kinds = {incident.kind for incident in step.incidents if incident.closed_at_ms is None}
    if contract is None or contract.undo is None:
        return f"{step.tool_name} has no undo that could take them"
    if not any(Decision.EDIT_ARGS in decisions_for(kind) for kind in open_kinds):
        return f"an incident of the kind {', '.join(sorted(open_kinds)) or 'that is closed'} does not allow edits"
    if undo.doubt or _began_too_late(undo, open_kinds):
        return "an attempt with the old arguments may have taken effect: check the service, then mark undone or retry"
    return None


def _began_too_late(undo: Undo, open_kinds: set[str]) -> bool:
    """Whether the granted attempt started after the window closed, in which case its outcome is not tracked."""
    return CLOSED in open_kinds and any(attempt == undo.attempt for attempt, _ in undo.started)


def _refused(step: Step, event: Resolution, why: str) -> Step:
    """Append the rejection to the undo's open incidents, replacing any earlier one, and raise their versions."""
    message = f"{_REFUSED}{truncate_text(event.by)} gave are refused: {why}"
    earlier = {(each.kind, each.opened_offset): each.position for each in step.decisions.edit_rejections}
    incidents: list[StoredIncident] = []
    rejections: list[EditRejection] = []
    for incident in step.incidents:
        if incident.closed_at_ms is not None or incident.kind == "contradiction":
            incidents.append(incident)
            continue
        position = earlier.get((incident.kind, incident.opened_offset), len(incident.reason))
        reason = incident.reason[:position]
        incidents.append(replace(incident, version=incident.version + 1, reason=reason + message))
        rejections.append(EditRejection(incident.kind, incident.opened_offset, len(reason)))
    return replace(step, incidents=tuple(incidents)).with_decisions(edit_rejections=tuple(rejections))

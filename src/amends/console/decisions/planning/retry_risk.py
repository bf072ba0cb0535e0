"""Decides whether a retry could do harm, above all by undoing a call twice. No I/O.

If all earlier attempts of an undo were refused, `retry` sends a new idempotency key. If one may have taken effect, as
after a timeout or a 5xx, it sends the same key, so that the service can recognise the repeat. The incident says which
case applies. It shows a key only if the undo sent one. Otherwise, look for the undo at the service by its arguments and
time.

`--no-effect` takes a new key even then. Use it when a service replays a saved error for the old key. First check at the
service that no attempt took effect and that none is still pending: otherwise the undo happens twice. Under the
two-person rule, both operators must pass the flag. A retry without it, including `amends workflows retry`, replaces the
waiting decision instead of confirming it.

An undo without a key that has reported success, or may have re-created a record, is sent again only with `--no-effect`.
"""

from __future__ import annotations

from amends.console.decisions.planning.child_workflows import find_deciding_ancestor
from amends.console.decisions.planning.context import Context
from amends.console.decisions.planning.history import RunHistory
from amends.processors.model.state.undo import Undo
from amends.processors.steps.undo_attempts import UNDO_FAILED, can_be_tried_again
from amends.schemas._record import Record
from amends.schemas.commands import Incident
from amends.schemas.contract import Contract, Idempotency
from amends.schemas.facts import UndoEvent, UndoStatus
from amends.schemas.rules.incident_decisions import BREAKER_OPEN

KEY_MARGIN_MS = 60_000
"""How long a key must still be remembered. A retry that reaches the ledger after the key expires is sent anyway."""

# The kinds of risk, as the ledger stores them.
HELD_BACK = "held_back"
UNDONE_TWICE = "undone_twice"


class Risk(Record):
    """A warning for the operator, and the kinds of harm that it names. Both are empty if a retry is safe."""

    text: str = ""
    kinds: frozenset[str] = frozenset()


def find_retry_risk(incident: Incident, context: Context) -> Risk:
    """Return how a retry could do harm."""
    if incident.kind in (BREAKER_OPEN, "child_waits", "unknown"):
        return Risk()
    history = context.history_of(incident)
    now_ms = context.now_ms
    workflow = history.workflow
    step = history.step(incident.step_id)
    stored = history.find_open(incident)
    contract = workflow.contract_of(step) if workflow is not None and step is not None else None
    if workflow is None or step is None or step.undo is None or stored is None or contract is None:
        return _warn_of_repeat("The ledger no longer shows whether an earlier attempt took effect")
    undo = step.undo
    if workflow.header.replay.unread:
        return _warn_of_repeat("An unreadable record of this workflow may report that the undo succeeded")
    if ancestor := find_deciding_ancestor(workflow.header, context):
        return _warn_of_repeat(
            f"An operator has closed this rollback in {ancestor!r} and may have reverted the call by hand"
        )
    if incident.kind == UNDO_FAILED and undo.failures.is_held_back:
        return Risk(f"amends held this undo back: {stored.reason}. A retry runs it anyway.", frozenset({HELD_BACK}))
    is_untracked = incident.kind == "window_closed" and any(attempt == undo.attempt for attempt, _ in undo.started)
    if not (undo.doubt or is_untracked):
        return Risk()
    return _find_repeat_risk(contract, _first_sent_at_ms(step.step_id, undo, history) or now_ms, now_ms)


def _first_sent_at_ms(step_id: str, undo: Undo, history: RunHistory) -> int | None:
    """Return when the current key was first sent.

    The processor restarts its own clock when an operator retries with an expired key, but the service has still
    forgotten the attempt that may have taken effect.
    """
    for entry in history.entries:
        event = entry.event
        if isinstance(event, UndoEvent) and (event.step_id, event.generation, event.status) == (
            step_id,
            undo.generation,
            UndoStatus.STARTED,
        ):
            return entry.appended_at_ms
    return None


def _find_repeat_risk(contract: Contract, first_at_ms: int, now_ms: int) -> Risk:
    terms = contract.undo
    if terms is None or can_be_tried_again(terms, contract, first_at_ms, now_ms + KEY_MARGIN_MS):
        return Risk()
    if terms.idempotency is Idempotency.KEY:
        return _warn_of_repeat(
            "An earlier attempt may have taken effect and its idempotency key has expired or is about to"
        )
    return _warn_of_repeat("An earlier attempt may have taken effect and the service cannot recognise a repeat")


def _warn_of_repeat(why: str) -> Risk:
    return Risk(f"{why}, so a retry could undo the call twice. Check the service first.", frozenset({UNDONE_TWICE}))

"""Decides what became of each call's effect, for the reports. No I/O.

A workflow rolls back, and an undo succeeds or an operator accepts a loss. The ledger writer applies that event, and
then asks this module which calls have a new result.

Results are taken after every event, so they do not depend on how the events were batched. Only calls count: a child
workflow reports its own. A parent's step for it is a loss only if an operator keeps the parent's work, and then stands
in for the child's calls until `completion` has listed them.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import NamedTuple

from msgspec.structs import replace

from amends.console.store.audit.entries import Result, ResultEntry
from amends.console.store.runs.parent_links import format_parent_term
from amends.console.store.runs.step_rows import find_marked_at_ms
from amends.console.views.effects.footprint import has_remaining_effect, is_at_risk
from amends.processors.aggregate.covered_steps import may_cover
from amends.processors.aggregate.workflow import Workflow
from amends.processors.model.edited_undos import find_share
from amends.processors.model.state.base import truncate_text
from amends.processors.model.state.header import Header
from amends.processors.model.state.step import ABSENT, PRESENT, Step
from amends.processors.model.state.undo import CLOSED_UNDO, UNDONE, ClosedBy, Undo, UndoState
from amends.processors.model.step_queries import call_status, find_open_incident
from amends.processors.transitions.child_side import CHILD_GONE, SHARED_WORK
from amends.schemas.attributes.decisions import KIND
from amends.schemas.commands import Phase
from amends.schemas.facts import Decision, LedgerEvent, Origin, Party, Resolution, WorkflowEvent
from amends.schemas.keys import digest

_CONTRADICTION = "contradiction"
_DUPLICATE = "duplicate_effect"
_KEEPS_FAILED_WORK = ("agent_failed", "failed_after_success", SHARED_WORK)


class Settlement(NamedTuple):
    """The end of an undo on which an operator has decided. A decision that waited for it now has an outcome."""

    workflow_id: str
    run: int
    step_id: str
    applied: str  # the decision that closed the undo, or "" if an attempt did


class Moment(NamedTuple):
    """A run just after one of its events."""

    workflow: Workflow
    tenant: str
    event: LedgerEvent | None
    offset: int
    at_ms: int


class ResultTracker:
    """Follows one run. `results` and `settlements` collect what has not been stored yet."""

    __slots__ = ("_accepted", "_last", "_may_be_restored", "_until_success", "results", "settlements")

    def __init__(self, *, has_start: bool) -> None:
        """Begin with a run. Without its start, the first state comes from a snapshot, which has no times."""
        self.results: list[ResultEntry] = []
        self.settlements: list[Settlement] = []
        self._may_be_restored = not has_start
        self._last: dict[int, tuple[int, Result]] = {}  # by step: the floor of its closed undo, and what that gave
        self._accepted: dict[int, bool] = {}  # the accepted losses without an undo, and whether each counts now
        self._until_success: set[int] = set()  # those of them that are no loss if the workflow succeeds after all

    def note(self, now: Moment) -> set[int | None]:
        """Take the run's next event. This empties the run's `changed`, and returns what it held."""
        workflow, event, is_restored, self._may_be_restored = now.workflow, now.event, self._may_be_restored, False
        changed, workflow.changed = workflow.changed, set()
        if (
            isinstance(event, WorkflowEvent)
            and event.writer is Party.PERSON
            and workflow.header.parent_link is not None
        ):
            # An ancestor may have counted these calls as lost, and does not learn of this rollback.
            due = (workflow.steps[number] for number in workflow.outstanding if number not in self._last)
            self.results += (_build(now, step, Result.WITHDRAWN) for step in due if step.child is None)
        self._review_accepted(now)
        for step in workflow.steps if is_restored else (workflow.steps[n] for n in changed if n is not None):
            if step.child is None and step.undo is not None:
                self._note_undo(now, step, step.undo, is_restored and step.undo.over_offset != now.offset)
        if isinstance(event, Resolution) and KIND in event.attributes:
            self._note_acknowledgement(now, event)
        return changed

    def list_kept_calls(self, now: Moment, kept_by: str) -> Iterator[ResultEntry]:
        """Yield this run's share of an ancestor's accepted loss. Any later result of the run itself replaces it."""
        own = {each.identity: each for each in self.results}
        for step in list_kept_steps(now.workflow):
            entry = _build(now, step, Result.LOST)
            before = own.get(entry.identity)
            if step.child is None and (before is None or before.result is Result.WITHDRAWN):
                yield replace(entry, version=before.version + 1 if before else step.first_offset, kept_by=kept_by)

    def _review_accepted(self, now: Moment) -> None:
        """Withdraw an accepted loss while it is at risk again, and permanently after an undo or a success."""
        has_succeeded = now.workflow.header.phase is Phase.SUCCEEDED
        for number, counted in list(self._accepted.items()):
            step = now.workflow.steps[number]
            is_over = step.undo is not None or (has_succeeded and number in self._until_success)
            counts = self._accepted[number] = not is_over and not is_at_risk(now.workflow, step)
            if counts != counted:
                self.results.append(_build(now, step, Result.LOST if counts else Result.WITHDRAWN))
            if is_over:
                del self._accepted[number]
                self._until_success.discard(number)

    def _note_undo(self, now: Moment, step: Step, undo: Undo, is_restored: bool) -> None:
        if undo.state not in CLOSED_UNDO:
            return
        result = judge_undo(now.workflow, step, undo)
        before = self._last.get(step.number)
        if (undo.floor, result) == before:
            return
        self._last[step.number] = undo.floor, result
        if result is not Result.WITHDRAWN or before is not None:
            self.results += _divide(
                now, step, _build(now, step, result, is_restored=is_restored, is_timed=before is None)
            )
        if undo.decision.pending_by:
            header = now.workflow.header
            decision = "mark_undone" if undo.state is UNDONE else "accept_loss"
            applied = decision if undo.closed_by is ClosedBy.OPERATOR else ""
            self.settlements.append(Settlement(header.workflow_id, header.started_offset, step.step_id, applied))

    def _note_acknowledgement(self, now: Moment, event: Resolution) -> None:
        """Take a decision that closes an incident without closing an undo, as for a refund that bounced."""
        workflow = now.workflow
        kind = event.attributes[KIND]
        step = now.workflow.find(event.step_id or "")
        closed = ((each.kind, each.closed_at_ms, each.closed_by) for each in (step or workflow.header).incidents)
        if (kind, now.at_ms, truncate_text(event.by)) not in closed:
            return
        result = Result.LOST if event.decision is Decision.ACCEPT_LOSS else Result.RECOVERED
        if step is None and result is Result.LOST:
            self._accept_workflow(now, kind)
        elif step is None or step.child is not None:
            return
        elif kind == _DUPLICATE and (result is Result.RECOVERED or step.undo is not None):
            self.results.append(_build(now, step, result, effect=_DUPLICATE))
        elif kind == _CONTRADICTION and step.undo is not None and _overrules(result, step.undo):
            self._last[step.number] = step.undo.floor, judge_undo(workflow, step, step.undo)
            self.results += _divide(now, step, _build(now, step, result))
        elif result is Result.LOST and step.undo is None and has_remaining_effect(step):
            self._accepted.setdefault(step.number, False)
        self._review_accepted(now)

    def _accept_workflow(self, now: Moment, kind: str) -> None:
        """Take the losses of a workflow that is left as it is."""
        if kind == CHILD_GONE:
            self.results.append(_build(now, Step(0, kind, "", 0, 0), Result.LOST))
        may_succeed = kind != SHARED_WORK and now.workflow.header.phase is not Phase.SUCCEEDED
        for step in now.workflow.steps if kind in _KEEPS_FAILED_WORK else ():
            if step.undo is None and step.number not in self._accepted and has_remaining_effect(step):
                self._accepted[step.number] = False
                if may_succeed:
                    self._until_success.add(step.number)


def list_kept_steps(workflow: Workflow) -> list[Step]:
    """Return the calls and children that remain in effect, and for which no undo or operator is awaited."""
    return [s for s in workflow.steps if s.undo is None and has_remaining_effect(s) and not is_at_risk(workflow, s)]


def name_effect(header: Header, step: Step, effect: str | int = 0) -> str:
    """Return the identity of the result for one of a step's effects, by default its first."""
    return name_result((header.workflow_id, header.started_offset), step.step_id, effect)


def name_result(run: tuple[str, int], step_id: str, effect: str | int = 0) -> str:
    return _name((*run, step_id, effect))


def may_have_results(workflow: Workflow) -> bool:
    """Return whether a run has had a rollback or an incident. Most runs never have, and need no tracker."""
    return bool(workflow.marked or workflow.with_incidents or workflow.header.incidents)


def judge_undo(workflow: Workflow, step: Step, undo: Undo) -> Result:
    """Return the result of a closed undo."""
    status = call_status(step)
    is_untried_loss = undo.was_lost and not (undo.decision.pending_by or undo.started)
    if status is ABSENT or step.origin is Origin.EXISTED or is_untried_loss:
        return Result.WITHDRAWN
    if find_open_incident(step.incidents, _CONTRADICTION) is not None:
        return Result.WITHDRAWN  # the amount is at risk again
    if undo.state is UndoState.LOSS:
        return Result.WITHDRAWN if _is_harmless(workflow, step) else Result.LOST
    if undo.state is UndoState.NOTHING:
        if not undo.started:
            return Result.WITHDRAWN
        return (
            Result.UNCONFIRMED if undo.doubt and undo.failures.counted else Result.NOTHING_TO_UNDO
        )  # after a lost answer
    if any(each.kind == _CONTRADICTION and each.opened_offset > undo.over_offset for each in step.incidents):
        return Result.UNCONFIRMED
    share = find_share(step, workflow.contract_of(step))
    if share is not None and share.sent is None:
        return Result.UNCONFIRMED
    is_certain = undo.closed_by is ClosedBy.OPERATOR or (
        status is PRESENT and not _may_be_part_of_another(workflow, step, undo)
    )
    return Result.RECOVERED if is_certain else Result.UNCONFIRMED


def _is_harmless(workflow: Workflow, step: Step) -> bool:
    """Whether a call has no undo and no amount, and has destroyed nothing, as with an email."""
    contract = workflow.contract_of(step)
    has_undo = contract is not None and contract.undo is not None
    return step.destroys is False and step.amount is None and not has_undo


def _overrules(result: Result, undo: Undo) -> bool:
    """Whether an operator's verdict on a contradiction replaces what an undo has reported."""
    return undo.state is UNDONE or (undo.state is UndoState.NOTHING and result is Result.LOST)


def _may_be_part_of_another(workflow: Workflow, step: Step, undo: Undo) -> bool:
    """Whether a step was undone with one that has an amount too, which may include its own, as an order's total."""
    if step.amount is None or undo.closed_by is not ClosedBy.COVER:
        return False
    return any(each.amount is not None for each in may_cover(workflow, step))


def _build(
    now: Moment, step: Step, result: Result, *, effect: str = "", is_restored: bool = False, is_timed: bool = False
) -> ResultEntry:
    header = now.workflow.header
    undo = step.undo
    money = step.amount
    began_ms = find_marked_at_ms(header, step)
    is_timed = is_timed and result is Result.RECOVERED and step.number in now.workflow.marked and not is_restored
    is_shared = step.duplicates.shared_key and bool(step.generated_id) and not effect
    inherits_agent = header.parent_link is not None and not header.agent_id
    return ResultEntry(
        identity=name_effect(header, step, effect or (undo.floor if undo else 0)),
        version=0 if is_restored else now.offset,
        at_ms=began_ms if is_restored else now.at_ms,
        result=result,
        tenant=now.tenant,
        agent=truncate_text(header.agent_id),
        tool="" if step.child is not None else truncate_text(step.tool_name),
        amount=None if money is None else f"{money.amount.copy_abs():f}",
        currency=None if money is None else money.currency,
        took_ms=max(0, now.at_ms - began_ms) if is_timed and undo and not undo.overlap.by_agent_at_ms else None,
        shared_effect=_name((step.tool_name, step.generated_id, step.undo_arguments)) if is_shared else "",
        child=format_parent_term(header.workflow_id, header.started_offset) if inherits_agent else "",
    )


def _divide(now: Moment, step: Step, entry: ResultEntry) -> list[ResultEntry]:
    """Return an undo's result as the part that an operator's edit has sent, and the part that remains in effect."""
    if step.undo is None or not step.undo.edit.arguments:
        return [entry]
    entry = replace(entry, version=entry.version + 1)  # it replaces the undivided entry of an older console
    share = find_share(step, now.workflow.contract_of(step))
    if share is None or share.sent is None:
        return [entry]
    is_divided = entry.result in (Result.RECOVERED, Result.UNCONFIRMED)
    parts = [replace(entry, amount=f"{share.sent.amount.copy_abs():f}") if is_divided else entry]
    if share.rest is not None:
        rest = _build(now, step, Result.LOST if is_divided else Result.WITHDRAWN, effect=f"rest {step.undo.floor}")
        parts.append(
            replace(rest, version=entry.version, at_ms=entry.at_ms, amount=f"{share.rest.amount.copy_abs():f}")
        )
    return parts


def _name(parts: tuple[object, ...]) -> str:
    return digest(ascii(parts).encode())[:32]

"""Checks that the application has taken back only what it may, and all that was accepted.

The oracle checks its receipts.

`invariants.py` reports any effect that is undone outside a rollback, as by a dry check. A request that has begun no
rollback has therefore changed nothing.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from itertools import dropwhile, islice
from math import inf

from tests.simulation.application import Application
from tests.simulation.decoding import decoded
from tests.simulation.external_services import AppliedEffect
from tests.simulation.invariants import JITTER_MS, gone_at_ms, is_held
from tests.simulation.last_operator import read_open_incidents
from tests.simulation.ledger_history import Case, Seen
from tests.simulation.pipeline import Pipeline
from tests.simulation.scripts import Script
from tests.simulation.violation import Violation

from amends.producers.undoing.calls import Call
from amends.schemas.attributes.jobs import REVOKED
from amends.schemas.attributes.undo_requests import FINDING, INTENT_OFFSET, NEWER_TASK, UNDO_REQUEST
from amends.schemas.commands import Phase
from amends.schemas.payload.codec import decode_payload
from amends.schemas.rules.undo_requests import INTEND, UNCHECKED, WITHDRAW, CallState


class UndoChecker:
    def __init__(
        self, pipeline: Pipeline, cases: Sequence[Case], application: Application, scripts: Sequence[Script]
    ) -> None:
        self._pipeline = pipeline
        self._cases = cases
        self._application = application
        self._undo_for_ms = {script.workflow_id: script.undo_for_ms for script in scripts}

    def violations(self) -> Iterator[Violation]:
        for case in self._cases:
            for seen in case.confirmed:
                if NEWER_TASK in seen.event.attributes and seen.header.undo_request.withheld_for:
                    continue  # an operator decides on each of its undos
                for why in (*self._list_bans(case, seen), *self._list_objections(seen)):
                    yield Violation(4, f"{seen.event.by} took {seen.event.workflow_id} back {why}")

    def list_unfinished(self) -> Iterator[Violation]:
        """Yield a violation for each task of an accepted request that is neither undone nor named in an incident."""
        incidents = read_open_incidents(self._pipeline)

        def is_named(id: str) -> bool:
            return any(it.workflow_id == id or f"- {id}: " in it.detail for it in incidents)

        for id in self._undo_for_ms:
            runs = self._cases[self._pipeline.partition_of(id)].runs(id)
            if any(is_held(it.header) for it in runs) and not is_named(id):
                yield Violation(6, f"{id} waits for the undo of a newer turn, and no incident names it")
        accepted = {seen.event.by for case in self._cases for seen in case.confirmed}
        for by in sorted(accepted & self._application.clicks.keys()):
            newer_ms = 0
            for task in reversed(self._application.clicks[by].work.tasks):
                id, run = task.workflow_id, task.workflow_offset
                case = self._cases[self._pipeline.partition_of(id)]
                header = next(it.header for it in case.runs(id) if it.header.started_offset == run)
                if header.phase not in (Phase.COMPENSATED, Phase.CLOSED_WITH_LOSS) and not is_named(id):
                    yield Violation(1, f"the undo by {by} was accepted, but {id} is {header.phase} without an incident")
                began_ms, ended_ms = _find_first_undos(case, run, by)
                if began_ms < newer_ms:
                    yield Violation(3, f"the undo by {by} began with {id} before it had finished with a newer turn")
                newer_ms = max(newer_ms, ended_ms)

    def _list_bans(self, case: Case, seen: Seen) -> Iterator[str]:
        """Yield why the processor should have ignored a confirmation, whichever client wrote it.

        Only the real client sees a child's points of no return.
        """
        id, run = seen.header.workflow_id, seen.header.started_offset
        if not self._undo_for_ms[id]:
            yield "without consent"
        succeeded = case.succeeded.get(run)
        if NEWER_TASK in seen.event.attributes:
            succeeded = None  # an older task follows the newest one, however late
        if succeeded and seen.at_ms > case.ledger[succeeded].appended_at_ms + self._undo_for_ms[id] + JITTER_MS:
            yield "after its window"
        announced = int(seen.event.attributes[INTENT_OFFSET])
        since = [decoded(it.value) for it in case.ledger[announced : seen.offset] if it.key == id.encode()]
        kinds = [it.attributes.get(UNDO_REQUEST) for it in since if it.workflow_offset == run]
        if kinds[:1] != [INTEND] or WITHDRAW in kinds:
            yield "without an intent, or after a withdrawal"
        if seen.header.chat.thread and case.opened.get(seen.header.lease.instance, -1) > announced:
            yield "after an agent had resumed the turn"
        for at, effect in self._list_remaining(id, run, seen.at_ms):
            step_id = at.steps[effect.reference]
            is_kept = not at.was_marked(run, step_id, seen.offset)
            owner = at.workflow_of(step_id)
            # A running child can make the call while the confirmation is on its way.
            began_ms = at.ledger[owner.find(step_id).first_offset].appended_at_ms
            was_read = seen.event.by in self._application.clicks and began_ms <= seen.event.timestamp_ms + JITTER_MS
            is_visible = owner.header.workflow_id == id or was_read
            is_kept &= not self._was_child_marked(case, seen, effect)
            if self._pipeline.tools[effect.tool].kind.irreversible and is_kept and is_visible:
                yield f"past irreversible effect {effect.number}"

    def _was_child_marked(self, case: Case, seen: Seen, effect: AppliedEffect) -> bool:
        """Whether an earlier rollback of the parent had already reached the child that made this effect."""
        run = seen.header.started_offset
        parents = (it for it in case.runs(seen.header.workflow_id) if it.header.started_offset == run)
        child = effect.subject.partition("/")[0]
        steps = [step for it in parents for step in it.steps if step.child and step.child.workflow_id == child]
        steps = [step for step in steps if case.ledger[step.first_offset].appended_at_ms <= effect.landed_at_ms]
        spans = [range(rollback.offset, at) for rollback, at in case.rollbacks[run] if at < seen.offset]
        return bool(steps) and all(any(step.first_offset in span for span in spans) for step in steps)

    def _list_objections(self, seen: Seen) -> Iterator[str]:
        """Yield why `undo` should not have confirmed."""
        if (click := self._application.clicks.get(seen.event.by)) is None:
            return
        run = seen.header.workflow_id, seen.header.started_offset
        refusals = ["", "unfinished", "replaced"]
        if click.work.request.again and any(REVOKED in each.attributes for each in click.work.tasks):
            refusals.append("cancelled")
        if any(call.is_unconfirmed and call.cause and not call.was_found for call in click.work.calls):
            refusals.append("missed")  # nothing shows whether it never landed, or is back under a new id
        if self._has_recreated_after_missed_call(click.work.calls):
            refusals.append("missed")  # an undo by the old id reports success, whether or not it finds the record
        if click.receipt and click.receipt.refusal not in refusals:
            yield f"and was told that it is refused as {click.receipt.refusal}"
        for task, name, answered_ms in self._application.relied_on:
            runs = self._cases[self._pipeline.partition_of(name)].runs(name)
            until_ms = min([answered_ms, *(it.header.rollback.at_ms for it in runs if it.is_rolled_back)])
            if (task.workflow_id, task.workflow_offset) == run and seen.at_ms < until_ms - JITTER_MS:
                yield "while a new message relied on it"
        accounts = {effect.account for _, effect in self._list_remaining(*run, seen.at_ms)} - {""}
        for task in click.work.listed.values() if click.work.request.keep_later else ():
            if task.phase is Phase.SUCCEEDED and task.started_at_ms > click.work.own.started_at_ms:
                for _, kept in self._list_remaining(task.workflow_id, task.workflow_offset, seen.at_ms):
                    if kept.account in accounts:
                        yield f"although a later turn has made {kept} on the same account"
        # Older calls may get no dry check. A call gets none if it was unknown at the click, or already being undone.
        newest = [call.started.step_id for call in click.work.calls[-1:]]
        for case, effect in self._list_remaining(*run, seen.at_ms):
            step_id = case.steps[effect.reference]
            was_known = any(case.ledger[at].appended_at_ms < click.began_ms for at in case.present[step_id])
            is_own = case.workflow_ids[step_id] == seen.header.workflow_id
            is_being_undone = is_own and case.was_marked(run[1], step_id, seen.offset)
            is_excused = is_being_undone or (
                click.work.has_open_job and is_own and _has_check_failed(case, step_id, seen)
            )
            was_newest = step_id in newest and not self._was_named_by_open_call(effect, click.began_ms)
            if effect.number in click.overwritten and was_newest and was_known and not is_excused:
                yield f"although effect {effect.number} had been overwritten"

    def _has_recreated_after_missed_call(self, calls: Sequence[Call]) -> bool:
        """Whether a deletion has been undone under a new id, after a call that the receipt reports as not found."""
        later = dropwhile(lambda call: call.was_found, calls)
        undone = (call for call in islice(later, 1, None) if call.state is CallState.UNDONE)
        return any(self._pipeline.tools[call.started.tool_name].kind.recreates for call in undone)

    def _was_named_by_open_call(self, effect: AppliedEffect, at_ms: int) -> bool:
        """Whether a later call had an effect's id among its arguments, and proved to be absent only after this time.

        The receipt leaves that call out, but it was the newer one when the dry checks were chosen.
        """
        for case in self._cases:
            for attempt, (_, offset) in case.attempted.items():
                if case.absent.get(attempt, 0) < at_ms:
                    continue
                given = decode_payload(decoded(case.ledger[offset].value).input_payload or b"{}")
                if effect.id in given.get("on", ()):
                    return True
        return False

    def _list_remaining(self, id: str, run: int, at_ms: int) -> Iterator[tuple[Case, AppliedEffect]]:
        """Yield the effects of a run and its descendants that the services held at a time, except late requests."""
        world, case = self._pipeline.world, self._cases[self._pipeline.partition_of(id)]
        for workflow in (it for it in case.runs(id) if it.header.started_offset == run):
            for effect in (it for it in world.effects if it.undid < 0):  # an agent's own undo leaves nothing
                if workflow.find(case.steps.get(effect.reference, "")) and effect.attempt not in world.late_senders:
                    gone_ms = gone_at_ms(case, world, workflow, effect)
                    if effect.landed_at_ms < at_ms - JITTER_MS and (gone_ms is None or gone_ms > at_ms):
                        yield case, effect
            for child in sorted({step.child.workflow_id for step in workflow.steps if step.child}):
                for each in self._cases[self._pipeline.partition_of(child)].runs(child):
                    if (each.header.parent_link or ())[:2] == (id, run):
                        yield from self._list_remaining(child, each.header.started_offset, at_ms)


def _find_first_undos(case: Case, run: int, by: str) -> tuple[float, int]:
    """Return when a click began its first and its last undo of the calls that it found in a run."""
    times = []
    for seen in (it for it in case.confirmed if (it.header.started_offset, it.event.by) == (run, by)):
        workflow = next(it for it in case.runs(seen.header.workflow_id) if it.header.started_offset == run)
        for step in workflow.steps:
            was_present = any(at < seen.offset for at in case.present[step.step_id])
            if was_present and not case.was_marked(run, step.step_id, seen.offset):
                times += [case.ledger[at].appended_at_ms for at, *_ in case.undo_started[step.step_id][:1]]
    return min(times, default=inf), max(times, default=0)


def _has_check_failed(case: Case, step_id: str, seen: Seen) -> bool:
    """Whether a service's error has answered this click's dry check, which does not keep a job from being stopped."""
    during = case.ledger[int(seen.event.attributes[INTENT_OFFSET]) : seen.offset]
    events = (decoded(it.value) for it in during if it.key == case.workflow_ids[step_id].encode())
    return any(it.attributes.get(FINDING) == UNCHECKED and it.step_id == step_id for it in events)

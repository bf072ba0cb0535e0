"""Maps each tool call to a new or an already recorded step, across all scopes that have run the workflow.

A step is at most one effect. If no earlier call concerns a call, `admit` begins a new step at once. Otherwise:

1. `call_matching` finds the step that the call may repeat.
2. `repeated_steps` describes that step, and `kept_calls` adds what only a job's retry knows.
3. `schemas.rules.repeat_table` decides.

A call that is then made is a new attempt of the same step, with the same key, if the service applies the two at most
once. It becomes a new step if the service has no keys, or if its step had no effect and has a before-image, which is
stale by then. For an agent that is resumed from the top after a rollback to a savepoint, see `rollback_replay`.
"""

from __future__ import annotations

from collections.abc import Iterable

from amends.producers.deduplication.call_counts import MAY_BE_LATER_TRY, CallCounts
from amends.producers.deduplication.call_matching import CallMatcher, asks_the_same, retries_with_new_objects
from amends.producers.deduplication.earlier_inputs import EarlierInputs
from amends.producers.deduplication.kept_calls import KeptCalls
from amends.producers.deduplication.known_steps import (
    ENDS,
    STARTED,
    SUCCEEDED,
    WITHOUT_EFFECT,
    KnownStep,
    KnownSteps,
    can_fetch,
    decoded_contract,
    is_key_expired,
)
from amends.producers.deduplication.open_writes import DROPPED_MAX, OpenWrites
from amends.producers.deduplication.own_keys import continues_step, needs_own_step
from amends.producers.deduplication.repeated_steps import build_answer, describe_step
from amends.producers.deduplication.retries import (
    Retries,
    TriedCall,
    is_matched_by_arguments,
)
from amends.producers.deduplication.rollback_replay import RollbackReplay
from amends.producers.deduplication.self_undone import SelfUndoTracker
from amends.producers.flows.child_workflows import KnownChildren
from amends.producers.model.effects import (
    Admission,
    Admit,
    AdmitAgain,
    Admitted,
    Closed,
    Diverged,
    NotMade,
    Pending,
    Recorded,
    Repeated,
    ReplayRollback,
    ReportStillGone,
    StatusView,
)
from amends.producers.model.savepoints import IN_FLIGHT, LedgerPosition, SavepointRef, Savepoints, is_rolled_back
from amends.schemas._record import replace
from amends.schemas.attributes.calls import LATE
from amends.schemas.attributes.workflows import BEHIND
from amends.schemas.commands import Phase
from amends.schemas.contract import ALLOW, REFUSE, Contract, Effect, Idempotency
from amends.schemas.facts import (
    LedgerEvent,
    Party,
    Resolution,
    StepEvent,
    StepStatus,
    Timeout,
    TimeoutKind,
    WorkflowEvent,
    WorkflowStatus,
)
from amends.schemas.keys import forward_key, retried_step, retry_attempt, step_id
from amends.schemas.payload.codec import holds_opaque
from amends.schemas.rules.repeat_table import decide

_WAS_ROLLED_BACK = "the call gave no result before the resume, and the workflow then went back to a savepoint"
REPLAYED_MAX = 1_000


class CallLog:
    """The calls of one workflow that its agent knows about. Not thread-safe: the caller holds the scope's lock."""

    def __init__(self, workflow_id: str, call_id_prefix: str = "") -> None:
        self._workflow_id = workflow_id
        self._steps = KnownSteps()
        self._matched_as: dict[str, str] = {}  # id of a re-planned call -> the step that it was matched to
        self._self_undos = SelfUndoTracker(self._steps)
        self._savepoints = Savepoints()
        self._counts = CallCounts(self._steps, self._savepoints, call_id_prefix)
        self._retries = Retries()
        self._has_other_scopes = False  # with steps of their own
        self._requested: set[str] = set()  # digests of the calls for which an earlier scope asked approval
        self._replayed: set[str] = set()  # the steps that have answered a call in place of a new attempt
        self._reported: set[str] = set()  # the tools for which this scope has caused a `duplicate_effect`
        self._tools_with_undo: set[str] = set()
        self._tools_of_dropped: set[str] = set()  # of the steps that `release` has dropped and that may be in effect
        self.has_shared_key = False  # a call with an undo has a key that another workflow can repeat
        self.unanswered: set[str] = set()  # this scope's attempts that are running or have an unknown outcome
        self.unavailable: set[str] = set()  # see `Call`
        self.salt = ""  # part of the ids of new steps; the status record supplies it
        self.replay = RollbackReplay(self._steps)
        self.children = KnownChildren()
        self.earlier = EarlierInputs()
        self.open_writes = OpenWrites()
        self.kept: KeptCalls | None = None  # set if the scope continues a job's earlier tries
        self._matcher = CallMatcher(
            self._steps, self._counts, self._retries, self._self_undos, self.earlier, self.open_writes
        )

    def __len__(self) -> int:
        return len(self._steps)

    def remember(self, history: Iterable[tuple[int, LedgerEvent]]) -> None:
        """Add the events written by other scopes of this workflow, in ledger order."""
        for offset, event in history:
            self.open_writes.remember(event)
            if isinstance(event, StepEvent):
                self._has_other_scopes = True
                self._register_contract(decoded_contract(event.contract))
                self._steps.apply(event, here=False, kept=True)
                if event.status is STARTED:
                    self._steps.inherited[event.call_digest] = holds_opaque(event.input_payload or b"")
                    self._matcher.own_keys.remember(self._steps[event.step_id])
                    self.earlier.add(event)
                elif event.status is StepStatus.REQUESTED:
                    self._requested.add(event.call_digest)
                    continue  # a savepoint may lie between the request and the attempt's STARTED
                if event.status is STARTED or event.attempt not in self._steps[event.step_id].positions:
                    self.record_position(event, offset)  # if STARTED was not seen, this offset is an upper bound for it
            elif isinstance(event, WorkflowEvent) and event.status is WorkflowStatus.SAVEPOINT and event.savepoint:
                written = (event.timestamp_ms, event.attributes.get(BEHIND, ""))
                self._savepoints.remembered(event.savepoint, LedgerPosition(event.epoch, offset), written)
            elif isinstance(event, WorkflowEvent) and event.status is WorkflowStatus.ROLLBACK_REQUESTED:
                self.replay.requests.setdefault(event.epoch, event if event.writer is Party.AGENT else None)
            elif isinstance(event, WorkflowEvent):
                self.children.remember([(offset, event)])
            elif isinstance(event, Resolution):
                self._steps.resolve(event)
            elif isinstance(event, Timeout) and event.kind is TimeoutKind.STEP:
                step = self._steps.get(event.step_id or "")
                if step is not None and event.attempt is not None and step.attempts.get(event.attempt) is STARTED:
                    step.attempts[event.attempt] = StepStatus.UNKNOWN

    def keep(self, history: Iterable[tuple[int, LedgerEvent]], status: StatusView) -> None:
        """Note which calls a job's earlier tries have left in effect. Their history must be remembered first."""
        standing = {id: step for id, step in self._steps.items() if step.may_stand() and not step.marked(status)}
        self.kept = KeptCalls([event for _, event in history], standing, self.open_writes.lost)
        self._matcher.kept_ids = self.kept.step_ids
        self.open_writes.dropped -= self.kept.list_inside_choices() | self.kept.lost_again  # no retry needs those

    def knows(self, call_digest: str) -> bool:
        """Return whether another scope made, or asked approval for, a call with this digest."""
        return call_digest in self._steps.inherited or call_digest in self._requested

    def admit(self, call: Admit, attempt: str, wall_ms: int) -> Admission:
        """Assign a call to a step and an attempt, or return why it must not be made."""
        if call.gone:
            step = self._steps[call.gone]
            step.is_doubted = True
            return self._begin(call, step.call_id, step, attempt, wall_ms)
        if self._may_concern(call):
            return self._admit_repeat(call, attempt, wall_ms)
        self._register_contract(call.contract)
        return self._begin(call, self._matcher.name_new(call), None, attempt, wall_ms)

    def _may_concern(self, call: Admit) -> bool:
        """Return whether any earlier call may concern this one."""
        steps = self._steps
        has_past = bool(self._has_other_scopes or self.kept or call.status.turns or self.replay.misleading)
        has_known_id = call.call_id in steps.newest or call.tool_call_id in steps.newest
        return has_past or has_known_id or call.call_digest in steps.digests or bool(call.own_key)

    def _admit_repeat(self, call: Admit, attempt: str, wall_ms: int) -> Admission:
        undone = self.replay.take_undone(call) if call.status.turns else None
        if undone is not None and SUCCEEDED in undone.attempts.values():
            return Recorded(undone.step_id, undone.payload)
        if undone is not None and StepStatus.UNKNOWN in undone.attempts.values():
            return Pending(undone.step_id, open=False, why=_WAS_ROLLED_BACK)
        retried = self._retries.find(call)
        resent = None if retried is None else self._retries.step_for(retried, call, wall_ms)
        identity, step = self._matcher.match(call, resent, wall_ms)
        if step is not None and self._steps.ambiguous.get(step.step_id) is MAY_BE_LATER_TRY:
            return Pending(step.step_id, open=False, why=MAY_BE_LATER_TRY)  # a job must not start afresh
        if step is not None and (step is resent or retries_with_new_objects(call, step)):
            step.unrecorded = call.unrecorded  # the retry may have made new objects
        self._register_contract(call.contract)
        if call.own_key and call.contract.undo is not None:  # a repeat would receive a replay of what is being undone
            self.has_shared_key |= call.is_key_shared
        if self.kept is not None:
            self.kept.follow(call, step)
        answer = None if step is None else self._answer(call, identity, step, wall_ms)
        if self.kept is not None and self.kept.divergence:
            return Diverged(self.kept.divergence)
        if step is not None and answer is not None:
            self._note_answer(call, step, answer, retried, is_resent=resent is not None)
            if isinstance(answer, Recorded) and can_fetch(call, answer.payload, wall_ms - step.first_wall_ms):
                return self._offer_fetch(call, step, answer)
            return answer
        is_new_write = undone is None and call.contract.effect is not Effect.NONE
        if is_new_write and self.replay.misleading and call.status.phase is Phase.RUNNING:
            return Diverged()
        if step is not None and step.is_doubted and call.contract.captures:
            identity += f"/{attempt}"  # its before-image needs a new step
            step = None
        if retried is not None and retried.may_double(call, step if continues_step(call, step) else resent):
            attempt = retry_attempt(attempt, retried.first_step_id)
        elif step is None and self.kept is None:
            attempt = self._mark_if_similar(call, attempt)
        return self._begin(call, identity, step, attempt, wall_ms, retried)

    def _answer(self, call: Admit, identity: str, step: KnownStep, wall_ms: int) -> NotMade | None:
        """Ask the table about a call that matches a step. Return what it gets, or None if it is to be made."""
        id = step.step_id
        is_replanned = identity != step.call_id
        is_renewed = id in self.earlier.renewed
        ambiguity = self._steps.ambiguous.get(id, "") if call.tool_call_id is None else ""
        earlier = describe_step(
            call,
            step,
            wall_ms,
            is_replanned=is_replanned,
            is_ambiguous=bool(ambiguity),
            is_doubted=is_renewed or id in self.open_writes.lost,
            may_be_reverted=is_replanned and self._self_undos.may_have_reverted(step, call),
        )
        is_same_call = not (earlier.is_of_other_tool or ambiguity or earlier.may_have_other_objects)
        if is_replanned and is_same_call:
            self._matched_as[identity] = id
        if not (step.here or is_renewed):
            self.earlier.met.add(id)
        if self.kept is None or id not in self.kept.step_ids:
            return build_answer(decide(earlier, "workflow"), identity, step, ambiguity)
        is_reverted = self._self_undos.has_reverted(step, call) or self._self_undos.has_tried_to_revert(step, call)
        decision = decide(self.kept.describe(call, step, earlier, is_reverted=is_reverted), "job")
        return self.kept.carry_out(decision, call, step) or build_answer(decision, identity, step, ambiguity)

    def _note_answer(
        self, call: Admit, step: KnownStep, answer: NotMade, retried: TriedCall | None, *, is_resent: bool
    ) -> None:
        """Note that a call has got an answer from `step`, in place of being made."""
        self._replayed.add(step.step_id)
        self._matcher.own_keys.record(call, step)
        self.replay.note(step)
        self.replay.learn(call, step)
        if isinstance(answer, Recorded):
            step.is_unanswered = False
            if retried is not None and (answer.payload is not None or not is_resent):
                self._retries.take(retried, call)
            elif is_matched_by_arguments(call):
                self._retries.forget(step)
        elif isinstance(answer, Pending):
            if retried is None and not step.present:
                self._retries.expect(call, step)
            elif self.kept is not None and step.step_id in self.kept.step_ids:
                self.withdraw_replay(call, step.step_id)

    def _offer_fetch(self, call: Admit, step: KnownStep, known: Recorded) -> Recorded:
        """Return the answer to a call whose result lacks a credential, with the attempt that can fetch it."""
        if step.call_digest != call.call_digest:
            return known
        later = [each for each in self._steps.values() if each.sent_at() > step.sent_at()]
        fetch = Admitted(step.step_id, step.call_id, next(reversed(step.attempts), ""), key=step.key)
        return replace(known, fetch=fetch, is_built_on=any(not each.here for each in later))

    def describe_unanswered(self, *, only_dropped: bool) -> str:
        """Return `UNANSWERED`. With `only_dropped`, leave out the calls that have given no result."""
        unanswered = {each.step_id for each in tuple(self._steps.values()) if each.is_unanswered}
        dropped = sorted(self.open_writes.dropped - unanswered)[:DROPPED_MAX]
        return " ".join(dropped if only_dropped else [*dropped, *sorted(unanswered)])

    def describe_replayed(self) -> str:
        """Return `REPLAYED`."""
        steps = filter(None, map(self._steps.get, tuple(self._replayed)))
        return " ".join(each.step_id for each in sorted(steps, key=KnownStep.sent_at)[-REPLAYED_MAX:])

    def _mark_if_similar(self, call: Admit, attempt: str) -> str:
        """Return the attempt of a resumed workflow's new call, named as a retry if an earlier call is similar.

        An incident then opens if both take effect. Without resources, all calls of a tool are similar, so one incident
        stands for a whole batch.
        """
        if not call.touches and call.contract.tool_name in self._reported:
            return attempt
        earlier = max(self._matcher.list_similar(call), key=lambda step: step.present, default=None)
        return attempt if earlier is None else retry_attempt(attempt, earlier.step_id)

    def _begin(
        self,
        call: Admit,
        identity: str,
        step: KnownStep | None,
        attempt: str,
        wall_ms: int,
        retried: TriedCall | None = None,
    ) -> Admission:
        """Begin an attempt of `step`, or of a new step if the service could apply the two attempts twice."""
        if call.status.phase is not Phase.RUNNING:
            return Closed()
        tool_name = call.contract.tool_name
        epoch = call.status.epoch
        can_reuse_step = False
        keyed = call.contract.call.idempotency is not Idempotency.NEITHER
        if step is not None:
            keyed = keyed and not needs_own_step(call, step)
            has_old_image = call.contract.captures and not (step.open() or step.unknown())
            is_safe_under_key = keyed and not has_old_image
            can_reuse_step = continues_step(call, step) or is_safe_under_key or _is_first(step, call.contract)
        if step is None or not can_reuse_step:
            own = attempt if call.repeatable or not keyed else None
            named = step_id(self._workflow_id, call.status.workflow_offset, identity, epoch, own, self.salt)
            while call.contract.captures and named in self._steps:  # each before-image needs its own step
                named = step_id(self._workflow_id, call.status.workflow_offset, identity, epoch, named, self.salt)
            kept = call.call_id is not None or call.tool_call_id is not None
            step = KnownStep(named, identity, epoch, wall_ms, True, kept, tool_name, call.call_digest)
            self._steps[named] = step
            if call.own_key and call.own_key != forward_key(named):
                step.key = call.own_key
                step.kept = True
        if call.own_key is not None:
            self._matcher.own_keys.record(call, step)
        if call.status.turns and call.contract.effect is not Effect.NONE:
            self.replay.note(step)
        if self._savepoints.has_any and (call.status.superseded or not call.status.own):  # it takes a second scope
            self.replay.learn(call, step)
        if self.kept is not None:
            self.kept.made.append(step)
        self._steps.newest[identity] = step.step_id
        self._matched_as.pop(identity, None)
        self._steps.digests.add(call.call_digest)
        again = bool(step.attempts) and step.may_stand()
        step.here = True
        step.call_digest = call.call_digest
        step.unrecorded = call.unrecorded
        self._retries.begin(call, step, attempt, retried, again=again)
        step.attempts[attempt] = STARTED
        step.own_attempt = attempt
        self.unanswered.add(attempt)
        step.positions[attempt] = LedgerPosition(epoch, IN_FLIGHT)
        after = call.after and self._step_ids(call.after)
        deciding = self._self_undos.deciding(tool_name)
        admitted = Admitted(step.step_id, step.call_id, attempt, after, step.captured, again, deciding, step.key)
        if self.kept is None:
            return admitted
        was_gone = step.step_id if step.step_id in self.kept.lost_again else call.gone
        return replace(admitted, was_gone=was_gone, to_verify=None if was_gone else self.kept.sent.get(step.step_id))

    def judge_still_gone(self, report: ReportStillGone) -> NotMade:
        """Answer `ReportStillGone`."""
        assert self.kept is not None
        if report.step_id != report.first_step_id:
            return self.kept.diverge_unseen(report.call.contract.tool_name)
        self.withdraw_replay(report.call, report.step_id)  # or the job's own loop would make a new call
        return self.kept.note_still_gone(report.step_id)

    def withdraw_replay(self, call: Admit, step_id: str) -> None:
        """Stop counting a call that has matched a kept step, but has not got its result."""
        assert self.kept is not None
        self.kept.verified.discard(step_id)
        self._counts.give_back(call.canonical, self._steps[step_id].call_id)

    def remembers(self, call_digest: str | None) -> bool:
        """Return whether another scope made the call with this digest or, without one, any call."""
        return bool(self._steps.inherited) if call_digest is None else call_digest in self._steps.inherited

    def may_need_undo(self) -> bool:
        """Return whether a call with an undo may have taken effect, or an earlier scope has started a child."""
        in_effect = self._tools_of_dropped | {step.tool_name for step in self._steps.values() if step.may_stand()}
        return bool(self.children.announced or in_effect & self._tools_with_undo)

    def _register_contract(self, contract: Contract | None) -> None:
        if contract is not None and contract.undo is not None:
            self._tools_with_undo.add(contract.tool_name)
            if contract.undo.agent_tool or contract.undo.covers:
                self._self_undos.declared(contract.tool_name, contract.undo)

    def admit_again(self, again: AdmitAgain) -> Admission:
        """Decide whether a call should still be made, after its STARTED was written and earlier events were read.

        If several processes make the same call, the one with the earliest STARTED proceeds.
        """
        call = again.asked
        admitted = again.admitted
        if call.repeatable:
            return admitted
        by_what_it_asks = call.tool_call_id is not None and call.contract.duplicates != ALLOW
        terms = call.contract.call
        keyed = terms.idempotency is not Idempotency.NEITHER
        for step in self._steps.values():
            same = step.call_id == admitted.call_id or (by_what_it_asks and asks_the_same(step, call))
            if not same:
                continue
            if step.is_doubted or step.marked(call.status) or self._self_undos.has_reverted(step, call):
                continue
            own = step.step_id == admitted.step_id
            statuses = step.statuses_before(again.offset, admitted.attempt) - WITHOUT_EFFECT
            once = own and keyed and not is_key_expired(terms, step, again.wall_ms)  # the service sees one call
            read_late = step.images.get(admitted.attempt) != step.captured  # our capture may show the other's effect
            once = once and not read_late
            if own and read_late and not statuses:  # the step's before-image is stale, so the next try is a new step
                return Pending(step.step_id, open=True)
            fetches_result = (self.kept is not None and step.payload is None) or step.step_id in self.open_writes.lost
            joins_the_request = once and (fetches_result or not step.present)
            if not statuses or joins_the_request:
                continue
            self._matched_as[admitted.call_id] = step.step_id
            self._replayed.add(step.step_id)
            self.replay.learn(call, step)
            if call.contract.effect is not Effect.NONE:
                self.replay.note(None)  # no earlier rollback has undone this call
            if step.present:
                self._retries.answered(admitted.attempt)
                refused = call.contract.duplicates == REFUSE and step.call_id != admitted.call_id
                return Repeated(step.step_id, step.payload) if refused else Recorded(step.step_id, step.payload)
            return Pending(step.step_id, open=STARTED in statuses)
        return admitted

    def withdraw(self, admitted: Admitted) -> None:
        """Discard an attempt for which nothing was written."""
        self._retries.end(admitted.attempt)
        self.unanswered.discard(admitted.attempt)
        step = self._steps.get(admitted.step_id)
        if step is not None:
            step.attempts.pop(admitted.attempt, None)
            step.positions.pop(admitted.attempt, None)
            if not step.attempts and not step.requested:
                del self._steps[step.step_id]
                self._steps.newest.pop(step.call_id, None)

    def started(self, event: StepEvent) -> None:
        """Keep the before-image of one of this scope's attempts, for use by the next attempt."""
        step = self._steps.get(event.step_id)
        if step is not None and event.captured is not None:
            step.images.setdefault(event.attempt, event.captured)

    def record_position(self, event: StepEvent, offset: int) -> None:
        """Record the offset of an attempt's STARTED."""
        step = self._steps.get(event.step_id)
        if step is not None:
            if not step.present or event.attempt in step.positions:  # a new attempt of a successful step adds no effect
                known = step.positions.get(event.attempt)
                first = offset if known is None else min(known.offset, offset)  # a duplicate may arrive much later
                step.positions[event.attempt] = LedgerPosition(event.epoch, first)
                if known is not None and known.offset == IN_FLIGHT and len(step.positions) > 1:
                    step.ended_before(offset)  # this is our own attempt, sent after those that had ended
            if step.kept or self._self_undos.needs(step):
                step.uses = event.uses
                step.touches = event.touches
                step.is_irreversible = event.side_effect_classification is Effect.IRREVERSIBLE
                step.may_destroy = step.is_irreversible if event.destroys is None else event.destroys

    def name_savepoints(self, status: StatusView) -> dict[str, SavepointRef]:
        """Return the savepoints available for a rollback, by name and oldest first."""
        calls = [step.sent_at() for step in self._steps.values() if step.may_stand() and not step.marked(status)]
        calls += [
            position.offset for position in self.children.announced if not is_rolled_back((position,), status.turns)
        ]
        dropped = self._savepoints.list_dropped(status.turns)
        named = self._savepoints.names(status.turns, calls)
        return {name: each for name, each in named.items() if each.offset not in dropped}

    def meet_savepoint(self, name: str, status: StatusView) -> bool:
        """Count a savepoint, and return whether an earlier scope already took it at this position."""
        self.replay.pass_savepoint(name, status, self.children.announced)
        if name not in self._savepoints.names(status.turns, ()):
            status = self.replay.as_replayed(status)
        offset = self._savepoints.meet(name, status.turns, self._counts.by_call)
        while self.replay.knows_call_after(offset, status):  # a rollback to that one would undo the call too
            offset = self._savepoints.meet(name, status.turns, self._counts.by_call)
        return offset != IN_FLIGHT

    def replay_rollback(self, asked: ReplayRollback) -> StatusView | Diverged | None:
        """Replay a rollback if an earlier scope has finished it, and then count calls from its savepoint."""
        answer = self.replay.replay(asked)
        if isinstance(answer, StatusView):
            self._counts.reset(self._savepoints.return_to(asked.name))
        return answer

    def keep_savepoint(self, name: str, position: LedgerPosition) -> None:
        """Note that a savepoint is in the ledger.

        Pending writes are flushed before a savepoint, so every attempt that has ended precedes it, even if its STARTED
        was never acknowledged.
        """
        for step in self._steps.values():
            step.ended_before(position.offset)
        self._savepoints.kept(name, position, self._counts.by_call)

    def doubt_savepoint(self, name: str) -> None:
        """Note that a savepoint may or may not have been written."""
        self._savepoints.doubt(name)

    def go_on(self, status: StatusView) -> None:
        """Reset the call counts to their values at the savepoint that a rollback has reached."""
        self.replay.end(status)
        counts = self._savepoints.undone_to(status.turns, status.workflow_offset, status.savepoint)
        if counts is not None:
            self._counts.reset(counts)

    def note(self, event: StepEvent, *, is_awaited: bool = False) -> None:
        """Record the outcome of one of this scope's attempts.

        Args:
            is_awaited: The caller waits for the event to be written and may be cancelled meanwhile. `release` follows.
        """
        self._retries.note(event)
        if event.status is SUCCEEDED or event.status in WITHOUT_EFFECT:
            self.unanswered.discard(event.attempt)
        if event.status is SUCCEEDED and event.step_id in self.earlier.renewed:
            self.earlier.renewed.remove(event.step_id)
            self.earlier.met.add(event.step_id)
        if event.status is SUCCEEDED and self._steps.inherited:
            earlier = self._steps.get(retried_step(event.attempt))
            if earlier is not None and earlier.present:
                self._reported.add(event.tool_name)
        self._steps.apply(event, here=True, kept=LATE in event.attributes and event.step_id in self._steps)
        if not is_awaited:
            self.release(event)

    def release(self, event: StepEvent) -> None:
        """Note that a recorded outcome is written or queued, so that the attempt's caller no longer waits for it."""
        if event.status in ENDS:
            self._retries.end(event.attempt)
        step = self._steps.get(event.step_id)
        if step is None or step.kept:
            return
        if self._self_undos.needs(step) or self._retries.needs(step):
            return
        if not step.open() and not step.unsent() and step.step_id not in self.open_writes.open:
            # This scope never uses the call's count again, so drop the step to limit memory in long runs.
            del self._steps[event.step_id]
            self._steps.newest.pop(step.call_id, None)
            if step.present or step.unknown():
                self._tools_of_dropped.add(step.tool_name)

    def _step_ids(self, after: tuple[str, ...]) -> tuple[str, ...]:
        """Convert call ids to step ids. An id that matches no call is assumed to be a step id already."""
        return tuple(self._matched_as.get(name) or self._steps.newest.get(name, name) for name in after)


def _is_first(step: KnownStep, contract: Contract) -> bool:
    """Return whether the step's next attempt counts as its first: nothing was sent and no before-image was taken."""
    return step.unsent() and not (contract.captures and step.attempts)

"""Maps each tool call to a new or an already recorded step, across all scopes that have run the workflow.

A step is at most one effect. A call is identified by the caller's `call_id`, a model's `tool_call_id`, or else its tool
and arguments plus the number of equal calls that this scope has made. If the id matches a step, the result depends on
the step's state and on the service:

    Step      Idempotent service (by key or nature)       Other service
    PRESENT   the recorded result                         the recorded result
    OPEN      pending if in this scope, else a retry      pending
    UNKNOWN   a retry with the same key                   pending
    ABSENT    a retry with the same key                   a new step

A retry is a new attempt of the same step. A call becomes a new step regardless if the tool is repeatable, if a rollback
has marked its step for compensation, or if its step is absent and has a before-image, which is stale by then. After a
rollback to a savepoint, the call counts are reset to their values at the savepoint, so that an agent resumed later
derives the same ids. For an agent that is resumed from the top, see `rollback_replay`.

A call without an id is not counted if it retries one whose caller got no result (see `retries`), or one whose
transaction was rolled back. A PRESENT step whose effect is in doubt is sent again: see `open_writes` and `kept_calls`.

A model that plans again gives the same call a new id, so calls with a `tool_call_id` are also matched by tool and
arguments. If an equal call is PRESENT, OPEN or UNKNOWN, the new call maps to its step or is rejected, as the tool's
`duplicates` option says. This does not apply if the agent has since undone that step itself; if that is unclear, the
call is pending. A step that requested approval and was never sent is also matched by tool and arguments. For frameworks
that reuse ids, see `ToolCallIds`.

An earlier scope may have tried a counted call several times. A resumed agent is matched to the try that may have taken
effect, whatever its count. It is also matched to a call for the same resources that had another secret.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator

from amends.producers.deduplication.earlier_inputs import EarlierInputs
from amends.producers.deduplication.equivalence import are_equivalent
from amends.producers.deduplication.kept_calls import KeptCalls
from amends.producers.deduplication.known_steps import (
    STARTED,
    SUCCEEDED,
    WITHOUT_EFFECT,
    KnownStep,
    can_fetch,
    decoded_contract,
    is_key_expired,
    result_for_repeat,
)
from amends.producers.deduplication.open_writes import DROPPED_MAX, OpenWrites
from amends.producers.deduplication.own_keys import OwnKeys, continues_step, needs_own_step
from amends.producers.deduplication.retries import (
    MAY_HAVE_EFFECT,
    Retries,
    TriedCall,
    can_be_retry,
    can_fetch_result,
    find_retried_step,
    is_matched_by_arguments,
    reaches_caller,
)
from amends.producers.deduplication.rollback_replay import RollbackReplay
from amends.producers.deduplication.self_undone import SelfUndoTracker
from amends.producers.deduplication.tool_call_ids import ToolCallIds
from amends.producers.flows.child_workflows import KnownChildren
from amends.producers.model.effects import (
    Admission,
    Admit,
    AdmitAgain,
    Admitted,
    Closed,
    Diverged,
    IdTaken,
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
from amends.schemas.attributes.calls import LATE, OWN_KEY
from amends.schemas.attributes.decisions import KIND
from amends.schemas.attributes.jobs import LACKS_CREDENTIAL, NOT_REPLAYABLE
from amends.schemas.attributes.workflows import BEHIND
from amends.schemas.commands import Phase
from amends.schemas.contract import ALLOW, REFUSE, Contract, Effect, Idempotency
from amends.schemas.facts import (
    ACCEPTED,
    INTERRUPTED,
    Decision,
    Fact,
    Party,
    Resolution,
    StepEvent,
    StepStatus,
    Timeout,
    TimeoutKind,
    WorkflowEvent,
    WorkflowStatus,
)
from amends.schemas.keys import digest, forward_key, retried_step, retry_attempt, step_id
from amends.schemas.payload.codec import holds_opaque, is_cut
from amends.schemas.rules.abandoned_calls import ABANDONED_CALL
from amends.schemas.rules.repeats import can_send_again, sets_value
from amends.tools.arguments.secrets import has_secret

_MAY_BE_UNDONE = "the same call was made earlier, and it is unknown whether a later call by the agent has undone it"
_MAY_BE_ANOTHER = "an equal call on another object has an unknown outcome, and the two may be the same call"
_MAY_HAVE_OTHER_OBJECTS = (
    "an earlier call has the same recorded arguments, but it is unknown whether its unrecordable objects were the "
    "same; pass ids instead of objects"
)
_MAY_BE_THAT_TRY = (
    "an earlier run made an equal call after one that was refused, and this run has already received its result; "
    "it is unknown whether this is that call or a new one"
)
_WAS_ROLLED_BACK = "the call gave no result before the resume, and the workflow then went back to a savepoint"
_UNCOMMITTED = "the same call has written in a transaction that was not committed, and cannot be sent again under a key"
_MAY_BE_RENEWED = (
    "the same call was made before the resume with another secret, and it is unknown whether this one repeats it. "
    "Give the two calls one call_id if it does, and otherwise one each"
)
REPLAYED_MAX = 1_000
UNRECORDED_TRIES_MAX = 100_000
"""How many tries that left no event, as in an outage of the ledger, a resumed agent can count past."""
_MAY_BE_LATER_TRY = (
    f"an earlier run made an equal call, under a call_id or after over {UNRECORDED_TRIES_MAX} unrecorded tries, and it "
    "is unknown whether this one repeats it. Give the call a call_id"
)
_COUNT_ID = re.compile(r"[0-9a-f]{32}")
_ENDS = frozenset({StepStatus.SUCCEEDED, StepStatus.FAILED, StepStatus.UNKNOWN, StepStatus.NOT_EXECUTED})


class CallLog:
    """The calls of one workflow that its agent knows about. Not thread-safe: the caller holds the scope's lock."""

    def __init__(self, workflow_id: str, call_id_prefix: str = "") -> None:
        self._workflow_id = workflow_id
        self._prefix = call_id_prefix  # of the ids that are derived from a count
        self._counts: dict[str, int] = {}
        self._steps: dict[str, KnownStep] = {}
        self._digests: set[str] = set()  # of all calls so far, so that a new call needs no search among the steps
        self._newest: dict[str, str] = {}  # call id -> step id
        self._matched_as: dict[str, str] = {}  # id of a re-planned call -> the step that it was matched to
        self._self_undos = SelfUndoTracker(self._steps)
        self._savepoints = Savepoints()
        self._tool_call_ids = ToolCallIds()
        self._retries = Retries()
        self._own_keys = OwnKeys()
        # digest of an earlier scope's call -> whether it has unrecordable objects
        self._remembered: dict[str, bool] = {}
        self._requested: set[str] = set()  # digests of the calls for which an earlier scope asked approval
        # step id -> why it is unclear whether a counted call that matches is the same
        self._doubts: dict[str, str] = {}
        self._renewed: set[str] = set()  # steps asked for with another secret, which are not met until they succeed
        self._replayed: set[str] = set()  # the steps that have answered a call in place of a new attempt
        self._reported: set[str] = set()  # the tools for which this scope has caused a `duplicate_effect`
        # canonical call -> count and step of a later try that was matched early
        self._matched_early: dict[str, tuple[int, KnownStep]] = {}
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

    def __len__(self) -> int:
        return len(self._steps)

    def remember(self, history: Iterable[tuple[int, Fact]]) -> None:
        """Add the events written by other scopes of this workflow, in ledger order."""
        for offset, event in history:
            self.open_writes.remember(event)
            if isinstance(event, StepEvent):
                self._register_contract(decoded_contract(event.contract))
                self._join(event, here=False, kept=True)
                if event.status is STARTED:
                    self._remembered[event.call_digest] = holds_opaque(event.input_payload or b"")
                    self._own_keys.remember(self._steps[event.step_id])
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
                self._resolve(event)
            elif isinstance(event, Timeout) and event.kind is TimeoutKind.STEP and event.step_id in self._steps:
                attempts = self._steps[event.step_id].attempts
                if event.attempt is not None and attempts.get(event.attempt) is STARTED:
                    attempts[event.attempt] = StepStatus.UNKNOWN

    def keep(self, history: Iterable[tuple[int, Fact]], status: StatusView) -> None:
        """Note which calls a job's earlier tries have left in effect. Their history must be remembered first."""
        standing = {id: step for id, step in self._steps.items() if step.may_stand() and not step.marked(status)}
        self.kept = KeptCalls([event for _, event in history], standing, self.open_writes.lost)
        self.open_writes.dropped -= self.kept.list_inside_choices() | self.kept.lost_again  # no retry needs those

    def knows(self, call_digest: str) -> bool:
        """Return whether another scope made, or asked approval for, a call with this digest."""
        return call_digest in self._remembered or call_digest in self._requested

    def admit(self, call: Admit, attempt: str, wall_ms: int) -> Admission:
        """Assign a call to a step and an attempt, or return why it must not be made."""
        if call.gone:
            self._steps[call.gone].is_doubted = True
            return self._begin(call, self._steps[call.gone].call_id, self._steps[call.gone], attempt, wall_ms)
        undone = self.replay.take_undone(call) if call.status.turns else None
        if undone is not None and SUCCEEDED in undone.attempts.values():
            return Recorded(undone.step_id, undone.payload)
        if undone is not None and StepStatus.UNKNOWN in undone.attempts.values():
            return Pending(undone.step_id, open=False, why=_WAS_ROLLED_BACK)
        retried = self._retries.find(call)
        resent = None if retried is None else self._retries.step_for(retried, call, wall_ms)
        identity, step = self._identify(call, resent, wall_ms)
        if step is not None and self._doubts.get(step.step_id) is _MAY_BE_LATER_TRY:  # a job must not start afresh
            return Pending(step.step_id, open=False, why=_MAY_BE_LATER_TRY)
        if step is not None and (step is resent or _retries_with_new_objects(call, step)):
            step.unrecorded = call.unrecorded  # the retry may have made new objects
        self._register_contract(call.contract)
        if call.own_key and call.contract.undo is not None:  # a repeat would receive a replay of what is being undone
            self.has_shared_key = self.has_shared_key or call.is_key_shared
        known = None if step is None else self._answer(call, identity, step, wall_ms)
        if step is not None and not step.here and step.step_id not in self._renewed:
            self.earlier.met.add(step.step_id)
        if self.kept is not None:
            undos = self._self_undos
            is_reverted = step is not None and (undos.has_reverted(step, call) or undos.has_tried_to_revert(step, call))
            if isinstance(known := self.kept.decide(call, step, known, wall_ms, is_reverted=is_reverted), Diverged):
                return known
        is_sent_again = step is not None and step.is_doubted and known is None
        if is_sent_again and call.contract.captures:
            identity += f"/{attempt}"  # its before-image needs a new step
            step = None
        if step is not None and known is not None:
            self._replayed.add(step.step_id)
            self._own_keys.record(call, step)
            self.replay.note(step)
            self.replay.learn(call, step)
            step.is_unanswered &= not isinstance(known, Recorded)
            is_answer = isinstance(known, Recorded) and (known.payload is not None or resent is None)
            if is_answer and retried is not None:
                self._retries.take(retried, call)
            elif isinstance(known, Recorded) and is_matched_by_arguments(call):
                self._retries.forget(step)
            elif isinstance(known, Pending) and retried is None and not step.present:
                self._retries.expect(call, step)
            elif isinstance(known, Pending) and self.kept is not None and step.step_id in self.kept.step_ids:
                self.withdraw_replay(call, step.step_id)
            if isinstance(known, Recorded) and can_fetch(call, known.payload, wall_ms - step.first_wall_ms):
                return self._offer_fetch(call, step, known)
            return known
        is_new_write = undone is None and call.contract.effect is not Effect.NONE
        if is_new_write and self.replay.misleading and call.status.phase is Phase.RUNNING:
            return Diverged()
        if retried is not None and retried.may_double(call, step if continues_step(call, step) else resent):
            attempt = retry_attempt(attempt, retried.first_step_id)
        elif step is None and self._remembered and self.kept is None:
            attempt = self._mark_if_similar(call, attempt)
        return self._begin(call, identity, step, attempt, wall_ms, retried)

    def _offer_fetch(self, call: Admit, step: KnownStep, known: Recorded) -> Recorded:
        """Return the answer to a call whose result lacks a credential, with the attempt that can fetch it."""
        if step.call_digest != call.call_digest:
            return known
        later = [each for each in self._steps.values() if each.sent_at() > step.sent_at()]
        fetch = Admitted(step.step_id, step.call_id, next(reversed(step.attempts), ""), key=step.key)
        return replace(known, fetch=fetch, is_built_on=any(not each.here for each in later))

    def _list_similar(self, call: Admit, *, only_secrets_differ: bool = False) -> Iterator[KnownStep]:
        """Yield the steps of other scopes that are in effect, and that a new call by code may stand for."""
        if not can_be_retry(call) or call.own_key is not None or self._prefix:
            return
        for id in self.earlier.list_similar(call, only_secrets_differ=only_secrets_differ):
            step = self._steps[id]
            if step.may_stand() and not step.marked(call.status) and not self._self_undos.has_reverted(step, call):
                yield step

    def describe_unanswered(self, *, only_dropped: bool) -> str:
        """Return `UNANSWERED`. With `only_dropped`, leave out the calls that have given no result."""
        unanswered = {each.step_id for each in tuple(self._steps.values()) if each.is_unanswered}
        dropped = sorted(self.open_writes.dropped - unanswered)[:DROPPED_MAX]
        return " ".join(dropped if only_dropped else [*dropped, *sorted(unanswered)])

    def describe_replayed(self) -> str:
        """Return `REPLAYED`."""
        steps = filter(None, map(self._steps.get, tuple(self._replayed)))
        return " ".join(each.step_id for each in sorted(steps, key=KnownStep.sent_at)[-REPLAYED_MAX:])

    def _find_with_other_secret(self, call: Admit, wall_ms: int) -> KnownStep | None:
        """Return the step that a call repeats with a new token. Without a resource, the secret may name the item.

        A workflow that continues from a checkpoint may instead be redeeming a second voucher, so its call is refused.
        If the secret is named like a credential, the call is sent under the first key instead. The service then
        answers a renewed token with the first result, and refuses a second card.
        """
        if not (call.touches and has_secret(call.arguments)):
            return None
        step = next(self._list_similar(call, only_secrets_differ=True), None)
        may_continue = self.kept is None and not self.earlier.met
        if step is not None and may_continue:
            is_credential = self.earlier.has_only_new_credentials(call, step.step_id)
            self._renewed.add(step.step_id)
            if not (is_credential and can_send_again(call.contract, wall_ms - step.first_wall_ms)):
                self._doubts[step.step_id] = _MAY_BE_RENEWED
        return step

    def _find_rolled_back(self, call: Admit) -> KnownStep | None:
        """Return the step that a call makes again because its transaction was rolled back, as after a deadlock."""
        if call.repeatable or call.contract.call.idempotency is not Idempotency.KEY or call.contract.captures:
            return None
        for step in filter(None, map(self._steps.get, self.open_writes.rolled_back)):
            is_equal = step.call_digest == call.call_digest and call.unrecorded.is_like(step.unrecorded)
            if is_equal and not step.open() and not step.marked(call.status):
                return step
        return None

    def _mark_if_similar(self, call: Admit, attempt: str) -> str:
        """Return the attempt of a resumed workflow's new call, named as a retry if an earlier call is similar.

        An incident then opens if both take effect. Without resources, all calls of a tool are similar, so one incident
        stands for a whole batch.
        """
        if not call.touches and call.contract.tool_name in self._reported:
            return attempt
        earlier = max(self._list_similar(call), key=lambda step: step.present, default=None)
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
            self._own_keys.record(call, step)
        if call.status.turns and call.contract.effect is not Effect.NONE:
            self.replay.note(step)
        if self._savepoints.has_any and (call.status.superseded or not call.status.own):  # it takes a second scope
            self.replay.learn(call, step)
        if self.kept is not None:
            self.kept.made.append(step)
        self._newest[identity] = step.step_id
        self._matched_as.pop(identity, None)
        self._digests.add(call.call_digest)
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
        number = self._counts.get(call.canonical, 0) - 1
        if self._steps[step_id].call_id == self._prefix + _count_id(call.canonical, number):
            self._counts[call.canonical] = number

    def remembers(self, call_digest: str | None) -> bool:
        """Return whether another scope made the call with this digest or, without one, any call."""
        return bool(self._remembered) if call_digest is None else call_digest in self._remembered

    def may_need_undo(self) -> bool:
        """Return whether a call with an undo may have taken effect, or an earlier scope has started a child."""
        in_effect = self._tools_of_dropped | {step.tool_name for step in self._steps.values() if step.may_stand()}
        return bool(self.children.announced or in_effect & self._tools_with_undo)

    def _register_contract(self, contract: Contract | None) -> None:
        if contract is not None and contract.undo is not None:
            self._tools_with_undo.add(contract.tool_name)
            if contract.undo.agent_tool or contract.undo.covers:
                self._self_undos.declared(contract.tool_name, contract.undo)

    def _answer(self, call: Admit, identity: str, step: KnownStep, wall_ms: int) -> NotMade | None:
        """Return the result for a call that matches an existing step, or None if the call should be made."""
        if step.tool_name not in ("", call.contract.tool_name):
            return IdTaken(identity, step.tool_name)
        if call.tool_call_id is None and step.step_id in self._doubts:
            return Pending(step.step_id, open=False, why=self._doubts[step.step_id])
        if step.may_stand() and not call.unrecorded.has_objects_of(step.unrecorded, same_id=identity == step.call_id):
            return Pending(step.step_id, open=step.open(), why=_MAY_HAVE_OTHER_OBJECTS)
        if identity != step.call_id:
            self._matched_as[identity] = step.step_id
            if self._self_undos.may_have_reverted(step, call):
                return Pending(step.step_id, open=False, why=_MAY_BE_UNDONE)
            is_like = call.unrecorded.is_like(step.unrecorded)
            refuses = call.contract.duplicates == REFUSE or not is_like
            if refuses and step.present:
                return Repeated(step.step_id, step.payload)
            if refuses and not step.unsent():
                return Pending(step.step_id, open=step.open(), why="" if is_like else _MAY_BE_ANOTHER)
        if step.present and (step.step_id in self.open_writes.lost or step.step_id in self._renewed):
            if can_send_again(call.contract, wall_ms - step.first_wall_ms) or sets_value(call.contract, call.touches):
                step.is_doubted = True
                return None
            return Pending(step.step_id, open=False, why=_UNCOMMITTED)
        return None if can_fetch_result(call, step, wall_ms) else result_for_repeat(call, step, wall_ms)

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
            same = step.call_id == admitted.call_id or (by_what_it_asks and _asks_the_same(step, call))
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
                self._newest.pop(step.call_id, None)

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
        offset = self._savepoints.meet(name, status.turns, self._counts)
        while self.replay.knows_call_after(offset, status):  # a rollback to that one would undo the call too
            offset = self._savepoints.meet(name, status.turns, self._counts)
        return offset != IN_FLIGHT

    def replay_rollback(self, asked: ReplayRollback) -> StatusView | Diverged | None:
        """Replay a rollback if an earlier scope has finished it, and then count calls from its savepoint."""
        answer = self.replay.replay(asked)
        if isinstance(answer, StatusView):
            self._counts = self._savepoints.return_to(asked.name)
            self._matched_early.clear()
        return answer

    def keep_savepoint(self, name: str, position: LedgerPosition) -> None:
        """Note that a savepoint is in the ledger.

        Pending writes are flushed before a savepoint, so every attempt that has ended precedes it, even if its STARTED
        was never acknowledged.
        """
        for step in self._steps.values():
            step.ended_before(position.offset)
        self._savepoints.kept(name, position, self._counts)

    def doubt_savepoint(self, name: str) -> None:
        """Note that a savepoint may or may not have been written."""
        self._savepoints.doubt(name)

    def go_on(self, status: StatusView) -> None:
        """Reset the call counts to their values at the savepoint that a rollback has reached."""
        self.replay.end(status)
        counts = self._savepoints.undone_to(status.turns, status.workflow_offset, status.savepoint)
        if counts is not None:
            self._counts = counts
            self._matched_early.clear()

    def note(self, event: StepEvent, *, is_awaited: bool = False) -> None:
        """Record the outcome of one of this scope's attempts.

        Args:
            is_awaited: The caller waits for the event to be written and may be cancelled meanwhile. `release` follows.
        """
        self._retries.note(event)
        if event.status is SUCCEEDED or event.status in WITHOUT_EFFECT:
            self.unanswered.discard(event.attempt)
        if event.status is SUCCEEDED and event.step_id in self._renewed:
            self._renewed.remove(event.step_id)
            self.earlier.met.add(event.step_id)
        if event.status is SUCCEEDED and self._remembered:
            earlier = self._steps.get(retried_step(event.attempt))
            if earlier is not None and earlier.present:
                self._reported.add(event.tool_name)
        self._join(event, here=True, kept=LATE in event.attributes and event.step_id in self._steps)
        if not is_awaited:
            self.release(event)

    def release(self, event: StepEvent) -> None:
        """Note that a recorded outcome is written or queued, so that the attempt's caller no longer waits for it."""
        if event.status in _ENDS:
            self._retries.end(event.attempt)
        step = self._steps.get(event.step_id)
        if step is None or step.kept:
            return
        if self._self_undos.needs(step) or self._retries.needs(step):
            return
        if not step.open() and not step.unsent() and step.step_id not in self.open_writes.open:
            # This scope never uses the call's count again, so drop the step to limit memory in long runs.
            del self._steps[event.step_id]
            self._newest.pop(step.call_id, None)
            if step.present or step.unknown():
                self._tools_of_dropped.add(step.tool_name)

    def _step_ids(self, after: tuple[str, ...]) -> tuple[str, ...]:
        """Convert call ids to step ids. An id that matches no call is assumed to be a step id already."""
        return tuple(self._matched_as.get(name) or self._newest.get(name, name) for name in after)

    def _next_counted_id(self, canonical: str) -> str:
        number = self._counts.get(canonical, 0)
        self._counts[canonical] = number + 1
        return self._prefix + _count_id(canonical, number)

    def _find_later_try(self, call: Admit) -> KnownStep | None:
        """Skip an earlier scope's tries that had no effect, and return the first that may have taken effect.

        Counting continues from that try. A try made after the earlier scope's next savepoint is a different call.
        """
        first = self._counts.get(call.canonical, 0)
        ahead = self._savepoints.ahead(call.status.turns)
        unplaced = {
            step.call_id: step
            for step in self._steps.values()
            if step.call_digest == call.call_digest and self._is_counted(step)
            if step.may_stand() and not step.marked(call.status)
        }
        for number in range(first + len(self._steps) + UNRECORDED_TRIES_MAX):  # an id does not reveal its count
            if not unplaced:
                return None
            step = unplaced.pop(self._prefix + _count_id(call.canonical, number), None)
            if step is None or number < first:
                continue
            step = self._find_step(step.call_id, call.status) or step
            if step.here or step.sent_at() > ahead:
                return None
            self._counts[call.canonical] = number + 1
            self._matched_early[call.canonical] = (number, step)
            if self._remembered[call.call_digest]:
                self._doubts[step.step_id] = _MAY_HAVE_OTHER_OBJECTS
            return step
        step = next((each for each in unplaced.values() if not each.here), None)
        if step is not None:
            self._doubts[step.step_id] = _MAY_BE_LATER_TRY
        return step

    def _is_counted(self, step: KnownStep) -> bool:
        """Return whether a step's call id has the form of those that this scope derives from a count."""
        return step.call_id.startswith(self._prefix) and bool(_COUNT_ID.fullmatch(step.call_id, len(self._prefix)))

    def _doubt_early_matches(self, met: KnownStep) -> None:
        """Mark as doubtful the tries that were matched early and were sent after `met`.

        The agent has gone on to a call that preceded such a try. The try may therefore belong to a later call that is
        still to come, or the next equal call may be new. There is no way to tell which.
        """
        for canonical, (number, step) in list(self._matched_early.items()):
            if met.sent_at() < step.sent_at():
                del self._matched_early[canonical]
                if self._counts.get(canonical) == number + 1:
                    self._counts[canonical] = number
                    self._doubts[step.step_id] = _MAY_BE_THAT_TRY

    def _identify(self, call: Admit, resent: KnownStep | None, wall_ms: int) -> tuple[str, KnownStep | None]:
        """Return a call's id, and the existing step that it matches, if any. A retry names its step in `resent`."""
        asked = self._find_unsent_request(call) if call.approval else None
        if call.own_key and (same_key := self._own_keys.find(call)) is not None:
            identity = same_key
            step = self._find_step(same_key, call.status)
            if self._own_keys.take_inherited(call) and can_be_retry(call):
                self._counts[call.canonical] = self._counts.get(call.canonical, 0) + 1
        elif call.call_id is not None:
            identity = call.call_id
            step = self._find_step(call.call_id, call.status)
        elif call.tool_call_id is not None:
            identity, step = self._match_model_call(call, call.tool_call_id, asked)
        elif resent is not None:
            identity = resent.call_id
            step = self._steps.get(resent.step_id)
        elif asked is not None and asked.here:  # this scope has already counted it
            identity = asked.call_id
            step = asked
        elif self.open_writes.rolled_back and (step := self._find_rolled_back(call)) is not None:
            identity = step.call_id
        else:
            identity = self._next_counted_id(call.canonical)
            step = self._find_step(identity, call.status)
            is_met_before = call.call_digest in self._remembered and not call.repeatable
            has_failed_before = is_met_before and not (step and step.may_stand())
            if has_failed_before and (later := self._find_later_try(call)):
                identity = later.call_id
                step = later
            elif step is None and self._remembered:
                step = self._find_with_other_secret(call, wall_ms)
                identity = identity if step is None else step.call_id
        if self.open_writes.dropped and step is not None:
            self.open_writes.note_repeat(step.step_id)
        if self._matched_early and step is not None and step.may_stand():
            self._doubt_early_matches(step)
        if call.tool_call_id is None:
            self._tool_call_ids.record(call)
        if call.repeatable and step is not None and not step.unsent():
            is_kept = self.kept is not None and step.step_id in self.kept.step_ids
            step = step if is_kept else None
        return identity, step

    def _match_model_call(
        self, call: Admit, tool_call_id: str, asked: KnownStep | None
    ) -> tuple[str, KnownStep | None]:
        """Match a model's call by its id if that names an equal call, and otherwise by tool and arguments."""
        plans_before = self._tool_call_ids.plans_before(call)
        identity, step = self._identify_in_plan(call, tool_call_id, plans_before)
        if step is not None and self._tool_call_ids.is_replanned(call) and self._may_be_gone(step, call):
            plans_before += 1
            identity, step = self._identify_in_plan(call, tool_call_id, plans_before)
        self._tool_call_ids.record(call, plans_before)
        if step is None and not call.repeatable and call.call_digest in self._digests:
            if call.contract.duplicates != ALLOW:
                step = self._equal(call)
            elif step := find_retried_step(call, self._steps.values()):
                step.call_id = identity  # the ledger then has both ids, so a resumed agent repeats neither
            if step is not None:
                step.kept = True
        return identity, step or asked

    def _may_be_gone(self, step: KnownStep, call: Admit) -> bool:
        if not step.present or call.contract.duplicates == ALLOW:
            return step.present
        return self._self_undos.has_reverted(step, call) or self._self_undos.may_have_reverted(step, call)

    def _identify_in_plan(self, call: Admit, tool_call_id: str, plans_before: int) -> tuple[str, KnownStep | None]:
        step = self._find_step(tool_call_id, call.status)
        if not plans_before and (step is None or step.call_digest == call.call_digest):
            return tool_call_id, step
        identity = f"{tool_call_id}/{call.call_digest}" + (f"/{plans_before}" if plans_before else "")
        return identity, self._find_step(identity, call.status)

    def _equal(self, call: Admit) -> KnownStep | None:
        """Return the newest equal call whose effect remains, or failing that, the oldest that may have an effect.

        Of two calls started in parallel, one may have succeeded while the other is unknown. Retrying the unknown one
        could cause a second effect, so the successful one is preferred. Of two processes that start equal calls, only
        the first sends its own.
        """
        maybe: KnownStep | None = None
        for step in reversed(self._steps.values()):
            if not _asks_the_same(step, call) or step.marked(call.status):
                continue
            if not step.kept and not self._retries.needs(step):
                continue
            if not step.may_stand() or self._self_undos.has_reverted(step, call):
                continue
            if step.present:
                return step
            maybe = step
        return maybe

    def _find_unsent_request(self, call: Admit) -> KnownStep | None:
        """Return an equal call that requested approval in this epoch and has not been sent."""
        for step in self._steps.values() if call.call_digest in self._digests else ():
            if step.call_digest == call.call_digest and step.unsent() and step.epoch == call.status.epoch:
                return step
        return None

    def _find_step(self, identity: str, status: StatusView) -> KnownStep | None:
        step = self._steps.get(self._newest.get(identity, ""))
        if step is not None and (not step.may_stand() or step.marked(status)):
            # Another process may have abandoned a call that this one completed, or repeated it after a rollback.
            others = (s for s in reversed(self._steps.values()) if s.call_id == identity and s.may_stand())
            step = next((s for s in others if not s.marked(status)), step)
        if step is None or step.marked(status):
            return None
        # approval requests expire with their epoch
        return None if step.unsent() and step.epoch != status.epoch else step

    def _join(self, event: StepEvent, *, here: bool, kept: bool) -> None:
        step = self._steps.get(event.step_id)
        if step is None:
            step = KnownStep(event.step_id, event.call_id, event.epoch, event.timestamp_ms, here, kept)
            self._steps[event.step_id] = step
            if event.call_id:
                self._newest[event.call_id] = event.step_id
        if event.call_id:
            self._newest.setdefault(event.call_id, event.step_id)
        if event.status in MAY_HAVE_EFFECT and not step.present:
            step.is_unanswered = not reaches_caller(event)
        before = step.attempts.get(event.attempt)
        step.tool_name = step.tool_name or event.tool_name
        if not step.call_digest:
            step.call_digest = event.call_digest
            self._digests.add(event.call_digest)
        step.requested = step.requested or event.status is StepStatus.REQUESTED
        step.undo_arguments = event.undo_arguments or step.undo_arguments
        is_taken = not step.present and event.error is not None and event.error.type == ACCEPTED
        if is_taken or event.status is SUCCEEDED:  # a 202 response is the result until a final one is known
            is_replayable = NOT_REPLAYABLE not in event.attributes or LACKS_CREDENTIAL in event.attributes
            is_whole = event.payload_digest is None and is_replayable
            step.payload = _unless_cut(event.output_payload) if is_whole and (step.kept or kept) else None
        if event.status is SUCCEEDED:
            step.present = True
            step.is_doubted = False
            step.makes = event.makes
            step.images.clear()
        if event.status is STARTED:
            step.first_wall_ms = min(step.first_wall_ms, event.timestamp_ms or step.first_wall_ms)
            step.key = step.key or event.attributes.get(OWN_KEY, "")
            if event.captured is not None and not step.present:
                step.images.setdefault(event.attempt, event.captured)
            step.attempts.setdefault(event.attempt, event.status)
        elif event.status in _ENDS and before not in WITHOUT_EFFECT and before is not SUCCEEDED:
            step.attempts[event.attempt] = event.status
            if event.error is not None and event.error.type == INTERRUPTED:
                step.absent.add(event.attempt)  # the resumed tool must run again, whatever it did before its interrupt

    def _resolve(self, event: Resolution) -> None:
        step = self._steps.get(event.step_id or "")
        if step is None:
            return
        if event.decision is Decision.PRESENT and SUCCEEDED not in step.attempts.values():
            step.present = True
            step.makes = event.makes or step.makes
            step.payload = step.payload if event.output_payload is None else _unless_cut(event.output_payload)
            step.undo_arguments = event.undo_arguments or step.undo_arguments
        elif event.decision in (Decision.ABSENT, Decision.MARK_ABSENT):
            step.absent.update(event.attempts)
        elif event.decision is Decision.MARK_UNDONE and event.attributes.get(KIND) == ABANDONED_CALL:
            step.is_reverted_by_hand = True


def _asks_the_same(step: KnownStep, call: Admit) -> bool:
    if step.call_digest != call.call_digest:
        return False
    return step.unrecorded.opaque in ((), call.unrecorded.opaque) or _retries_with_new_objects(call, step)


def _retries_with_new_objects(call: Admit, step: KnownStep) -> bool:
    """Return whether a model's call repeats one with an unknown outcome, with objects that stand for that call's."""
    is_models_repeat = call.tool_call_id is not None and step.call_digest == call.call_digest
    if not is_models_repeat or step.present or not step.unknown():
        return False
    return are_equivalent(step.unrecorded, call.unrecorded)


def _count_id(canonical: str, number: int) -> str:
    return digest(f"{number}\n{canonical}".encode())[:32]


def _unless_cut(payload: bytes | None) -> bytes | None:
    """Return `payload`, or None if it is truncated. A `Resolution` has no separate field that says so."""
    return None if payload is None or is_cut(payload) else payload


def _is_first(step: KnownStep, contract: Contract) -> bool:
    """Return whether the step's next attempt counts as its first: nothing was sent and no before-image was taken."""
    return step.unsent() and not (contract.captures and step.attempts)

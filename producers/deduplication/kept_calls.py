"""Follows a job's retry over the calls that its earlier tries have left in effect, for `schemas.rules.repeat_table`.

A kept call must never be made twice. If the retry could not go on without that risk, it *diverges*: its calls are
rejected, the run is rolled back, and the next try starts afresh.

**An equal call is the same call**, so it is replayed or sent under its first key. **A different call is other work,
unless a kept call of its tool and resources still lies ahead of the retry.** It may then be that call with a new
timestamp, and the retry diverges. A kept call no longer lies ahead once the retry has repeated it, or has repeated such
a call from after the job's next recorded progress. Progress alone proves nothing, because the job may never read it.

A batch may instead follow notes that amends does not see. If its retry skips calls of a tool and repeats a later one,
it has *passed* the earlier calls. Those then stop only a call with the same resources, or else the same first argument.

A call that sets a value is like SQL: the retry may set another, as it does to move its cursor on. If a try has set a
status to "active" and then to "failed", a replay of "active" would be untrue, so such a value is set again.

**Only what still stands is replayed.** A call is sent again under its key if its transaction was not committed
(`open_writes`), if `verify` does not find it (`flows.missing_effects`), or if `list_doubted` names it. Without a key,
the first kind makes the retry diverge, the second is a new call, and the third is replayed. A call that someone has
cancelled is refused.

A transaction's commit and a choice of `once` are recorded as HEARTBEATs, so processors keep no state for either.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterable, Mapping, Sequence
from itertools import takewhile

from amends.producers.deduplication.job_history import (
    find_fallbacks,
    list_calls,
    list_committed,
    list_cut_off_in_transaction,
    list_doubted,
    name_value,
)
from amends.producers.deduplication.kept_choices import find_kept_choices, find_refused_choice, is_ended_by
from amends.producers.deduplication.known_steps import SUCCEEDED, WITHOUT_EFFECT, KnownStep
from amends.producers.model.effects import Admit, Diverged, NotMade, Pending, Recorded
from amends.schemas._record import replace
from amends.schemas.attributes.jobs import IN_CHOICES, UNDONE_TOOLS
from amends.schemas.contract import Contract, Idempotency, is_restorable
from amends.schemas.facts import LedgerEvent, StepEvent
from amends.schemas.rules.repeat_table import OTHER_ARGUMENTS, STILL_GONE, Decision, EarlierCall, decide
from amends.schemas.rules.repeats import Fate, Likeness, Write, first_argument, is_work, list_built_on, sets_value
from amends.tools.arguments.expressions import MISSING

_UNKNOWN = (
    "the outcome of {} is unknown, and it cannot be sent again. Give the tool a key or a probe, or declare "
    'idempotency="natural" if a repeat does no harm. If it has a key, its `key_ttl` may have passed'
)
_ROLLED_BACK = (
    "{} wrote in a transaction that was not committed, and cannot be sent again. That needs a key within its "
    "`key_ttl`, and no capture. Otherwise commit inside the tool"
)
_CHOICE_ROLLED_BACK = "a call inside the choice {!r} wrote in a transaction that was not committed"
_UNSEEN = "the verify handler of {} sees neither of its two calls, so both may be in effect. Raise its `settles_in`"
_AMBIGUOUS = "it has skipped calls, so it is unclear which call of {} it has repeated. Give each call a `call_id`"


class KeptCalls:
    """The kept calls of one try. Not thread-safe: the caller holds the scope's lock.

    Args:
        history: The events of the earlier tries.
        standing: Their steps that may be in effect, by id.
        lost: See `OpenWrites`.

    Attributes:
        made: Those steps. The caller adds each step that this try sends.
        lost_again: Those that were once committed, and whose re-send was not. That re-send may have found nothing.
        sent: By step id, the attempt of an earlier try about which `verify` is asked.
        verified: Those that this try has replayed, after which it may have used their effects up.
        divergence: Why the try cannot continue, or "". It stays set, because the job may catch the error.
    """

    def __init__(self, history: Sequence[LedgerEvent], standing: Mapping[str, KnownStep], lost: set[str]) -> None:
        calls = list_calls([event for event in history if isinstance(event, StepEvent)])
        found = (standing[each.started.step_id] for each in calls if each.started.step_id in standing)
        newest = {step.call_id: step for step in found}  # a call that was made again has replaced the first one
        steps = {step.step_id: step for step in newest.values()}
        self.divergence = ""
        self.step_ids = frozenset(steps)
        self.made = list(steps.values())
        kept = {each.started.step_id: each for each in calls if each.started.step_id in steps}
        can_undo_all = all(each.contract.undo for each in kept.values())
        if can_undo_all:  # otherwise a mere suspicion would cost an incident
            lost.update(list_cut_off_in_transaction(calls))
        self._lost = lost
        self.lost_again = lost & list_committed(history)
        self._still_gone: set[str] = set()
        self._choices = find_kept_choices(history)
        # If a fresh start has not helped, as with an invalid passport, more would only charge and refund again.
        has_started_afresh = any(UNDONE_TOOLS in event.attributes for event in history[:1])
        can_choose_again = self._choices and not has_started_afresh and can_undo_all
        self._refused_choice = find_refused_choice(calls, self._choices) if can_choose_again else None
        self._inside: dict[str, list[str]] = defaultdict(list)  # the steps inside each choice
        for id, call in kept.items():
            for name in call.started.attributes.get(IN_CHOICES, "").splitlines():
                self._inside[name].append(id)
        self._doubted = list_doubted(history, calls)
        self.sent = _find_writes(calls, steps)
        self._built_on = list_built_on(list(self.sent.values()))
        self.verified: set[str] = set()
        self._progress = {each.started.step_id: each.progress for each in reversed(calls)}  # at the first attempt
        self._unrepeated = {id: each for id, each in kept.items() if is_work(each.contract, each.started.touches)}
        self._ahead = dict(self._unrepeated)
        self._places = {each.started.step_id: place for place, each in reversed(list(enumerate(calls)))}
        self._passed_before = 0  # a place
        self._fallbacks = find_fallbacks(calls)
        self._writes = Counter(each.value for each in kept.values())  # with those of this try
        self._last_writes = {each.value: each.progress for each in kept.values()}
        self._equal_calls = Counter(step.call_digest for step in self.made)
        self._by_key = {(step.tool_name, step.key): step.call_digest for step in self.made if step.key}
        self._replayed: dict[str, Admit] = {}  # by step, the calls that only their arguments have identified
        self._last_step_id = ""
        self._before_cursor: set[str] = set()  # the replayed steps that the cursor had passed, and has passed again

    def follow(self, call: Admit, step: KnownStep | None) -> None:
        """Note the retry's next call and the step that it matches. Ask the table if a kept call is only similar."""
        tool_name = call.contract.tool_name
        # The service would refuse a known key with other arguments, or replay the earlier request.
        is_similar = self._by_key.get((tool_name, call.own_key or ""), call.call_digest) != call.call_digest
        if step is not None:
            self._advance_to(step, call)
        else:
            value = name_value(call.contract, call.touches)
            self._writes[value] += 1
            if not sets_value(call.contract, call.touches):
                is_similar |= not (call.is_named or self._has_passed(self._list_ahead(call, self._ahead), call))
            elif self._last_writes.get(value, -1) >= self._progress.get(self._last_step_id, 0):
                self._before_cursor.add(self._last_step_id)
        self._last_step_id = "" if step is None else step.step_id
        if is_similar and (decision := decide(EarlierCall(likeness=Likeness.SIMILAR), "job")).action == "afresh":
            self._diverge(decision.why or OTHER_ARGUMENTS, tool_name)

    def describe(self, call: Admit, step: KnownStep, earlier: EarlierCall, *, is_reverted: bool) -> EarlierCall:
        """Add what only a job knows of a kept step. It `is_reverted` if the job has called its undo itself."""
        id = step.step_id
        is_trusted = step.here and not step.is_doubted  # this try has sent it, and has got its result
        may_be_stale = (id in self._doubted and earlier.has_valid_key) or _may_have_new_result(call.contract, step)
        return replace(
            earlier,
            fate=Fate.TAKEN_BACK if is_reverted else earlier.fate,
            is_cancelled=id in self._still_gone,
            is_overwritten=step.present and self._writes[name_value(call.contract, call.touches)] > 1,
            lacks_result=step.present and step.payload is None and _needs_result(call),
            may_be_stale=may_be_stale and not is_trusted,
            is_verified=(step.here or id in self.verified) and not step.is_doubted,
        )

    def carry_out(self, decision: Decision, call: Admit, step: KnownStep) -> NotMade | None:
        """Carry out the two decisions that a plain workflow does not have. Return None for any other."""
        id = step.step_id
        if decision.action == "afresh":
            self._diverge(decision.why or (_ROLLED_BACK if id in self._lost else _UNKNOWN), call.contract.tool_name)
            return Diverged(self.divergence)
        if decision.action == "verify":  # `flows.tool_call` asks, and admits the call again if its effect is gone
            self.verified.add(id)
            write = self.sent.get(id)
            is_certain = write is not None and write.has_succeeded and id not in self._built_on
            return Recorded(id, step.payload, write, is_certain)
        return None

    def recall_choice(self, name: str) -> str:
        """Return the payload of a kept choice, or "". The calls inside its function then count as repeated."""
        if name not in self._choices:
            return ""
        for id in self._inside[name]:
            self._unrepeated.pop(id, None)
            self._ahead.pop(id, None)
            if id in self._lost:
                self._diverge(_CHOICE_ROLLED_BACK, name)
        return self._choices[name]

    def list_inside_choices(self) -> set[str]:
        """Return the steps that the functions of kept choices have made."""
        return {id for name in self._choices for id in self._inside[name]}

    def is_stuck_on_choice(self, error: BaseException) -> bool:
        """Return whether this try has ended at the same refusal of a kept choice as the last, such as "sold out"."""
        if (refused := self._refused_choice) is None:
            return False
        repeats = [step for step in self.made if step.call_digest == refused.started.call_digest]
        # An earlier attempt may have got no answer. The rollback then finds out what became of it.
        return bool(repeats) and not repeats[-1].present and is_ended_by(error, refused)

    def note_still_gone(self, step_id: str) -> Pending:
        """Return what this try gets, however often it asks, for a call whose effect is gone for good."""
        self._still_gone.add(step_id)
        return Pending(step_id, open=False, why=STILL_GONE)

    def diverge_unseen(self, tool_name: str) -> Diverged:
        """Give up a run whose `verify` has missed a call that was just made, and so may have missed the first too."""
        self._diverge(_UNSEEN, tool_name)
        return Diverged(self.divergence)

    def finish(self) -> None:
        """Check a try that is about to succeed. Only now is it known which calls it has skipped."""
        for step in self.made:  # a card that was declined has paid after all, and so has the second card
            if step.may_stand() and self._unrepeated.keys() & self._fallbacks.get(step.call_digest, ()):
                self._diverge(OTHER_ARGUMENTS, step.tool_name)
        skipped_tools = {each.started.tool_name for each in self._unrepeated.values()}
        for id, call in self._replayed.items():
            tool_name = call.contract.tool_name
            if is_restorable(call.contract) and self._list_ahead(call, self._ahead):
                self._diverge(OTHER_ARGUMENTS, tool_name)  # a later call may have overwritten it
            # A batch that has skipped items may have got the call of one of them for a later, equal item.
            is_behind_cursor = id in self._before_cursor and tool_name in skipped_tools
            if is_behind_cursor or (self._equal_calls[call.call_digest] > 1 and self._unrepeated):
                self._diverge(_AMBIGUOUS, tool_name)

    def _advance_to(self, step: KnownStep, call: Admit) -> None:
        """Note that the retry has reached a call of an earlier try, which may be the one at which that try failed."""
        if self._unrepeated.pop(step.step_id, None) and not call.is_named:
            self._replayed[step.step_id] = call
        place = self._places.get(step.step_id, 0)
        reached = takewhile(lambda id: self._places[id] <= place, self._ahead)  # it is ordered by place
        for id in self._list_ahead(call, reached):
            if id == step.step_id or self._progress[id] < self._progress.get(step.step_id, 0):
                del self._ahead[id]
            elif self._places[id] < place:
                self._passed_before = max(self._passed_before, place)

    def _has_passed(self, step_ids: set[str], call: Admit) -> bool:
        """Return whether the retry has passed all these steps, and a call is for none of their items."""
        if call.touches or not step_ids:
            return not step_ids
        first = first_argument(call.arguments)
        is_same_item = any(first <= self._ahead[id].arguments.items() for id in step_ids)
        return not is_same_item and max(self._places[id] for id in step_ids) < self._passed_before

    def _list_ahead(self, call: Admit, among: Iterable[str]) -> set[str]:
        return {id for id in among if self._ahead[id].is_for(call.contract.tool_name, call.touches)}

    def _diverge(self, why: str, name: str) -> None:
        self.divergence = self.divergence or why.format(name)


def _find_writes(calls: Sequence[Write], steps: Mapping[str, KnownStep]) -> dict[str, Write]:
    """Return each step's last success, or else its last attempt."""
    writes: dict[str, Write] = {}
    for call in calls:
        if (step := steps.get(call.started.step_id)) is None:
            continue
        if call.has_succeeded:
            writes[step.step_id] = call
        elif step.step_id not in writes or not writes[step.step_id].has_succeeded:
            found = replace(call.started, makes=step.makes)  # its probe may have found ids that later calls name
            writes[step.step_id] = Write(call.contract, call.started, found)
    return writes


def _may_have_new_result(contract: Contract, step: KnownStep) -> bool:
    """Return whether a call without a key got no answer when it was sent again. Its effect may now have another id."""
    sent = [status for status in step.attempts.values() if status not in WITHOUT_EFFECT]
    is_unanswered = SUCCEEDED in sent and sent[-1] is not SUCCEEDED
    return is_unanswered and contract.call.idempotency is Idempotency.NATURAL and contract.verify is not None


def _needs_result(call: Admit) -> bool:
    return call.rebuild is None or call.rebuild(None) is MISSING

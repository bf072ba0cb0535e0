"""One list of the side effects that a task must not repeat, and what it says of a new call. No I/O.

A workflow's call log sees only that workflow's steps. This list is shared by a run and all runs below it, and has:

- `RunWrite`: the calls of these runs. A parent that delegates a job again would otherwise pay a refund twice.
- `LostWrite`: the calls of the chat's interrupted turns, which the model may never have seen.
- `OpenWrite`: the calls of the thread's other tasks that are paused, or that run at the same time.

`schemas.rules.repeats` has the rule. Each kind says only when a call is like it, and whether its caller counts calls.
"""

from __future__ import annotations

import threading
from collections.abc import Collection, Iterable
from dataclasses import dataclass, field
from functools import cached_property
from typing import Any, Literal, NamedTuple

from amends.integrations.agents.ending import CallRecord
from amends.integrations.agents.toolbox import declares_effects
from amends.producers.extension.model import Call
from amends.schemas._record import replace
from amends.schemas.attributes.calls import MADE_BY, MADE_FOR
from amends.schemas.contract import ALLOW
from amends.schemas.facts import StepEvent
from amends.schemas.rules.jobs import is_run_again
from amends.schemas.rules.repeats import (
    Fate,
    Likeness,
    Verdict,
    Write,
    decide,
    digest_work,
    find_fate,
    is_same_item,
    may_overlap,
    sets_value,
)
from amends.tools.arguments.resource_keys import resource_digests

Progress = Literal["running", "paused", "finished"]


class Member(NamedTuple):
    """A run, as the list knows it.

    Attributes:
        lineage: The workflow ids of the runs above it, outermost first, and its own.
        team: The workflow id of the nearest run with its own `protect`. Only its sub-agents share their calls.
    """

    lineage: tuple[str, ...]
    team: str

    @property
    def id(self) -> str:
        return self.lineage[-1]


@dataclass(frozen=True)
class NewCall:
    """A side effect that a run is about to make.

    Attributes:
        key: For the call of the model's own tool, the `key` of its `SavedCall`. For a call by a tool's code, "".
    """

    call: Call
    digest: str
    run: Member
    key: str

    @cached_property
    def touches(self) -> tuple[str, ...]:
        return resource_digests(self.call.contract, self.call.arguments)

    @cached_property
    def work(self) -> str:
        return digest_work(self.call.contract, self.call.arguments)

    @property
    def maker(self) -> str | None:
        return (self.call.attributes or {}).get(MADE_BY)

    @property
    def identity(self) -> str:
        """What a tool's own retry of this call has too. Each transaction has other arguments, because of its tag."""
        tool_name = self.call.contract.tool_name
        return tool_name if is_run_again(tool_name) else self.digest

    @property
    def is_by_model(self) -> bool:
        call = self.call
        return bool(call.tool_call_id) and call.own_key is None and not is_run_again(call.contract.tool_name)

    @property
    def allows_duplicates(self) -> bool:
        return self.call.contract.duplicates == ALLOW or self.call.contract.repeatable

    @property
    def sets_value(self) -> bool:
        return sets_value(self.call.contract, self.touches)


@dataclass(eq=False, kw_only=True)
class ListedWrite(Write):
    """An entry of the list."""

    @property
    def is_answered(self) -> bool:
        return self.has_succeeded

    def compare(self, new: NewCall) -> Likeness:
        """Return how much a call of the same tool resembles this one, as far as that matters for its run."""
        if self.started.call_digest == new.digest:
            return Likeness.EQUAL
        if self.work == new.work:
            return Likeness.DISGUISED
        return Likeness.SIMILAR if new.touches and is_same_item(new.touches, self.started.touches) else Likeness.NONE

    def counts_calls(self, new: NewCall) -> bool:
        """Return whether a call that equals this one a second time is a further one."""
        return False


@dataclass(eq=False, kw_only=True)
class RunWrite(ListedWrite):
    """An attempt by one of the task's runs.

    Attributes:
        holder: The workflow whose rollback would undo it: its maker, or the parent once that has succeeded.
        noted: Its fate according to the notes of earlier processes.
        key: See `SavedCall`. It is set once the model has got the result of its own tool.
        value: That result.
        is_vague: See `SavedCall`.
        is_summary: Only its `SavedCall` is known, because it was made before a resume.
        is_copy: It is a summary, but the list has that call's events too.
    """

    record: CallRecord
    holder: str
    team: str
    noted: Fate = Fate.IN_EFFECT
    key: str = ""
    value: Any = field(default=None, repr=False)
    is_vague: bool = False
    is_summary: bool = False
    is_copy: bool = False

    @property
    def maker(self) -> str:
        return self.started.workflow_id

    @property
    def is_answered(self) -> bool:
        return bool(self.record.took_effect)

    def stays_for(self, run: Member) -> bool:
        """Whether only a rollback of `run` would undo it. A sub-agent beside that run may yet fail and undo its own."""
        if self.holder in run.lineage and self.record.succeeded:
            return True
        return self.contract.undo is None and self.outcome is not None and self.record.took_effect is not False

    def compare(self, new: NewCall) -> Likeness:
        if new.allows_duplicates:
            return Likeness.NONE
        if self.maker == new.run.id:  # its model has seen the result, so a similar call is meant
            is_repeat = self.started.call_digest == new.digest and new.call.tool_call_id and new.call.call_id is None
            return Likeness.EQUAL if is_repeat else Likeness.NONE
        if not (new.key and self.team == new.run.team and self.stays_for(new.run)):
            return Likeness.NONE
        if not self.is_summary:
            return super().compare(new)
        if self.is_copy or self.key != new.key:
            return Likeness.NONE
        return Likeness.DISGUISED if self.is_vague else Likeness.EQUAL


@dataclass(eq=False, kw_only=True)
class LostWrite(ListedWrite):
    """A call of an interrupted turn, as `read_calls` returns it.

    Attributes:
        is_retried: The run answers the same message again.
        is_news: No answered turn, such as the one for "Hello?", has been told of it.
        is_overtaking: Its turn, which may have had its answer, began after the first try at the run's message.
        is_shown: The conversation has it.
        is_doubted: Its transaction was not committed, or its `verify` does not find it.
        is_renewed: This task has sent it again, so its model takes it for a call of its own.
        is_overwritten: Someone else has changed the value that it has set, and the model has been told so.
        may_be_incomplete: Others have changed its rows, or its tool fails when it is repeated.
    """

    task_id: str
    reader: str
    is_retried: bool
    is_news: bool = False
    is_overtaking: bool = False
    is_shown: bool = False
    is_being_undone: bool = False
    is_doubted: bool = False
    is_renewed: bool = False
    is_overwritten: bool = False
    may_be_incomplete: bool = False

    @property
    def stays(self) -> bool:
        return self.has_succeeded and not self.is_doubted

    @property
    def maker(self) -> str | None:
        return self.started.attributes.get(MADE_BY)

    def renew(self, outcome: StepEvent) -> None:
        """Note that it has been sent again, and has succeeded."""
        self.started = replace(self.started, output_payload=outcome.output_payload)
        self.outcome = outcome
        self.is_doubted = False
        self.is_renewed = True

    def compare(self, new: NewCall) -> Likeness:
        call = new.call
        is_request = call.own_key is not None  # every request allows duplicates
        is_transaction = is_run_again(call.contract.tool_name)  # only the model's call tells transactions apart
        sets_again = (call.contract.captures or is_request) and new.sets_value  # the user may have changed it back
        is_wanted_twice = new.allows_duplicates and not is_request
        runs_again = sets_again or call.contract.repeatable or is_wanted_twice
        maker = self.maker
        if self.reader != new.run.lineage[0] or (runs_again and not is_transaction):
            return Likeness.NONE
        if (self.is_shown or self.is_overtaking) and maker != new.maker:
            return Likeness.NONE
        if self.is_overtaking and not (maker or new.is_by_model):  # no model could answer the question
            return Likeness.NONE
        has_chosen_key = call.own_key and call.call_id  # which may name another order, or merely another run
        has_same_origin = maker == new.maker or not has_chosen_key
        if self.started.call_digest == new.digest and not is_transaction and has_same_origin:
            return Likeness.EQUAL
        if maker and maker == new.maker:  # the tool's code may have added the time or a new reference
            return Likeness.DISGUISED
        return Likeness.SIMILAR if not self.is_shown and self._is_similar(new) else Likeness.NONE

    def _is_similar(self, new: NewCall) -> bool:
        """Compare the model's two calls. After a new message, only declared resources can make them similar."""
        if not new.maker:
            resources = new.touches
            is_same = new.is_by_model and is_same_item(resources, self.started.touches)
        else:  # the resource of a transaction or a request may be a whole database or service
            resources = tuple((new.call.attributes or {}).get(MADE_FOR, "").split())
            earlier = self.started.attributes.get(MADE_FOR, "").split()
            is_same = is_same_item(resources, earlier) if resources else is_same_item(new.touches, self.started.touches)
            is_same = is_same and new.maker.split()[0] == (self.maker or "").partition(" ")[0]
        return is_same and (self.is_retried or bool(resources))

    def counts_calls(self, new: NewCall) -> bool:
        is_same_request = self.is_retried or self.is_renewed  # after a new message, the user may want a further one
        return not (is_same_request and new.is_by_model)


@dataclass(eq=False, kw_only=True)
class OpenWrite(ListedWrite):
    """A call of another task of the thread. It `overlaps` if that task was running when this one began."""

    task_id: str
    reader: str
    progress: Progress
    overlaps: bool

    def compare(self, new: NewCall) -> Likeness:
        is_once = declares_effects(new.call.contract) and not new.allows_duplicates
        is_concurrent = self.overlaps and self.reader == new.run.lineage[0]
        is_duplicate = is_concurrent and is_once and self.work == new.work
        return Likeness.EQUAL if is_duplicate else Likeness.NONE


class Finding(NamedTuple):
    """The earlier call that decides about a new one, and the other similar ones for which its question stands too."""

    write: ListedWrite
    likeness: Likeness
    fate: Fate
    verdict: Verdict
    others: tuple[ListedWrite, ...] = ()


class TaskWrites:
    """The list. The calls of other tasks come first, and the task's own follow in their order. Thread-safe."""

    def __init__(self) -> None:
        self._writes: list[ListedWrite] = []
        self._seen: set[tuple[str, str, bool]] = set()  # a step, who has heard of it, and whether by repeating it
        self._lock = threading.RLock()

    def add(self, write: RunWrite) -> None:
        with self._lock:
            self._writes.append(write)

    def replace(self, old: Collection[ListedWrite], new: Iterable[ListedWrite]) -> None:
        """Remove entries, and put others first."""
        with self._lock:
            self._writes = [*new, *(each for each in self._writes if each not in old)]

    def list_of[Kind: ListedWrite](self, kind: type[Kind]) -> list[Kind]:
        return [each for each in tuple(self._writes) if isinstance(each, kind)]

    def is_met(self, write: LostWrite) -> bool:
        """Return whether a model has tried to repeat a lost call, so that the conversation now shows it."""
        return any((write.started.step_id, "", is_repeat) in self._seen for is_repeat in (True, False))

    def list_insisted(self, new: NewCall) -> list[LostWrite]:
        """Return the lost calls that a call which runs repeats, although its model has heard of them."""
        met = (it for it in self.list_of(LostWrite) if self.is_met(it) and it.maker == new.maker)
        return [it for it in met if it.compare(new) > Likeness.SIMILAR]

    def note_repeated(self, write: LostWrite) -> None:
        self._seen.add((write.started.step_id, "", True))

    def forget_repeat(self, write: LostWrite, *, is_told: bool = False) -> None:
        """Have a lost call answer the next equal call too, because the last one has not got its result.

        If the model `is_told` why, the call is lost only until this turn is answered, and the user may then ask again.
        """
        self._seen.discard((write.started.step_id, "", True))
        if is_told:
            self._seen.add((write.started.step_id, "", False))

    def find(self, new: NewCall) -> Finding | None:
        """Return the earlier call that decides about a new one, and note that the caller will have heard of it.

        For a call of the run's own workflow, the verdict is always REPLAY, which its call log may overrule.
        """
        with self._lock:
            like = self._list_like(new)
            best = max((likeness for _, likeness, _ in like), default=Likeness.NONE)
            findings = (Finding(*each, self._decide(new, *each)) for each in like if each[1] is best)
            stops = (each for each in findings if each.verdict is not Verdict.RUN)
            if best is not Likeness.SIMILAR:
                return next(stops, None)
            similar = sorted(stops, key=lambda each: each.verdict is not Verdict.WAIT)  # such as the items in a cart
            if not similar:
                return None
            first, *others = similar
            return first._replace(others=tuple(each.write for each in others if each.verdict is first.verdict))

    def _list_like(self, new: NewCall) -> list[tuple[ListedWrite, Likeness, Fate]]:
        """Return the calls that a new one may repeat. The task's last call counts, but the first lost one."""
        tool_name = new.call.contract.tool_name
        same_tool = [each for each in self._writes if each.contract.tool_name == tool_name]
        same_tool = [
            *(each for each in same_tool if isinstance(each, OpenWrite)),
            *(each for each in reversed(same_tool) if isinstance(each, RunWrite)),
            *(each for each in same_tool if isinstance(each, LostWrite)),
        ]
        like = []
        for write in same_tool:
            if likeness := write.compare(new):
                fate = self.find_fate(write, new.run)
                if isinstance(write, LostWrite) and not write.is_doubted and new.is_by_model:
                    guess = self._guess_fate_in_retry(write, new) if write.is_retried else self._guess_fate(write)
                    fate = max(fate, guess)
                if fate is not Fate.TAKEN_BACK or _is_own(write, new.run):
                    like.append((write, likeness, fate))
        return like

    def _decide(self, new: NewCall, write: ListedWrite, likeness: Likeness, fate: Fate) -> Verdict:
        if isinstance(write, OpenWrite):
            return Verdict.WAIT  # the other task gives the answer
        if _is_own(write, new.run):
            return Verdict.REPLAY
        is_plain_repeat = likeness is Likeness.EQUAL and fate is Fate.IN_EFFECT
        if isinstance(write, RunWrite) and new.sets_value and not (is_plain_repeat and write.is_answered):
            return Verdict.RUN  # setting a value twice does no harm
        step_id = write.started.step_id
        hearer = new.run.id if isinstance(write, RunWrite) else ""  # all agents of a task share its conversation
        hearing = step_id, hearer, likeness is not Likeness.SIMILAR
        is_seen = hearing in self._seen or (step_id, hearer, True) in self._seen
        self._seen.add(hearing)
        counts_calls = write.counts_calls(new)
        return decide(likeness, fate, is_answered=write.is_answered, is_seen=is_seen, counts_calls=counts_calls)

    def find_fate(self, write: ListedWrite, run: Member) -> Fate:
        """Return what the later calls have done to a write, as far as `run` can rely on that.

        The run's call log follows what the run has done to its own calls, so those are left out.
        """
        with self._lock:
            if isinstance(write, OpenWrite):
                return Fate.IN_EFFECT
            position = self._writes.index(write)
            name = write.contract.tool_name
            covering = [it for it in self._writes[:position] if it.contract.undo and name in it.contract.undo.covers]
            later = [it for it in self._writes[position + 1 :] if not (_is_own(write, run) and _is_own(it, run))]
            fate = write.noted if isinstance(write, RunWrite) else Fate.IN_EFFECT
            for other in later:
                fate = max(fate, min(find_fate(write, other, covering), _find_certainty(other, run)))
            if fate is Fate.TAKEN_BACK and _is_own(write, run):
                # An agent with its own `protect` may have made the call again.
                equal = (it for it in later if it.started.call_digest == write.started.call_digest)
                if any(_find_certainty(it, run) and self.find_fate(it, run) is not Fate.TAKEN_BACK for it in equal):
                    return Fate.IN_DOUBT
            return fate

    def _guess_fate_in_retry(self, write: LostWrite, new: NewCall) -> Fate:
        """Doubt a call without `verify` if another tool has declared its resource in a turn that has come between."""
        if new.call.verify is not None:
            return Fate.IN_EFFECT
        for other in self._writes[self._writes.index(write) + 1 :]:
            has_come_between = isinstance(other, LostWrite) and other.is_overtaking
            is_other_tool = other.contract.tool_name != write.contract.tool_name
            if has_come_between and is_other_tool and set(other.started.touches) & set(write.started.touches):
                return Fate.IN_DOUBT
        return Fate.IN_EFFECT

    def _guess_fate(self, write: LostWrite) -> Fate:
        """A later message may have asked for a change to the same record that no contract describes."""
        for other in self._writes[self._writes.index(write) + 1 :]:
            is_same_turn = isinstance(other, LostWrite) and other.task_id == write.task_id
            is_later_message = not (is_same_turn or isinstance(other, OpenWrite))
            if is_later_message and may_overlap(other.started.touches, write.started.touches):
                return Fate.IN_DOUBT
        return Fate.IN_EFFECT


def _is_own(write: ListedWrite, run: Member) -> bool:
    return isinstance(write, RunWrite) and write.maker == run.id


def _find_certainty(later: ListedWrite, run: Member) -> Fate:
    """Return the most that a later call can prove: nothing if it was refused, and only doubt if it may not stay."""
    if isinstance(later, LostWrite):
        return Fate.TAKEN_BACK if later.stays else Fate.IN_DOUBT
    if not isinstance(later, RunWrite) or later.record.took_effect is False:
        return Fate.IN_EFFECT
    return Fate.TAKEN_BACK if later.is_answered and later.stays_for(run) else Fate.IN_DOUBT

"""One list of the side effects that a task must not repeat. It finds the one that a new call may repeat. No I/O.

A workflow's call log sees only that workflow's steps. This list is shared by a run and all runs below it, and also has
the calls of the thread's other tasks (`listed_writes`). `schemas.rules.repeat_table` says what the new call gets.
"""

from __future__ import annotations

import threading
from collections.abc import Collection
from typing import NamedTuple

from amends.integrations.agents.writes.listed_writes import ListedWrite, LostWrite, Member, NewCall, OpenWrite, RunWrite
from amends.schemas._record import replace
from amends.schemas.rules.repeat_table import NEW, REPLAY, Decision, EarlierCall, decide
from amends.schemas.rules.repeats import (
    Fate,
    Likeness,
    find_fate,
    may_overlap,
)


class Finding(NamedTuple):
    """The earlier call that decides about a new one, and the other similar ones for which its question stands too."""

    write: ListedWrite
    earlier: EarlierCall
    decision: Decision
    others: tuple[ListedWrite, ...] = ()


class TaskWrites:
    """The list. The calls of other tasks come first, and the task's own follow in their order. Thread-safe.

    Attributes:
        makers: The task's workflows that have ever had an entry, and "" if another task has.
    """

    def __init__(self) -> None:
        self._writes: list[ListedWrite] = []
        self._seen: set[tuple[str, str, bool]] = set()  # a step, who has heard of it, and whether by repeating it
        self._lock = threading.RLock()
        self.makers: set[str] = set()
        self._digests: set[str] = set()  # of the calls that the task has made

    def add(self, write: RunWrite) -> None:
        with self._lock:
            self._writes.append(write)
            self.makers.add(write.started.workflow_id)
            self._digests.add(write.started.call_digest)

    def replace(self, old: Collection[ListedWrite], new: Collection[ListedWrite]) -> None:
        """Remove entries, and put those of other tasks first."""
        with self._lock:
            if new:
                self.makers.add("")
            self._writes = [*new, *(each for each in self._writes if each not in old)]

    def may_concern(self, digest: str, workflow_id: str) -> bool:
        """Return False if all entries are other calls of this very workflow, whose model has seen them."""
        return digest in self._digests or not self.makers <= {workflow_id}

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

        For a call of the run's own workflow, the decision is always REPLAY, and its call log then asks the table.
        """
        with self._lock:
            like = self._list_like(new)
            best = max((earlier.likeness for _, earlier in like), default=Likeness.NONE)
            findings = (self._hear_of(write, earlier, new.run) for write, earlier in like if earlier.likeness is best)
            stops = (each for each in findings if each.decision is not NEW)
            if best is not Likeness.SIMILAR:
                return next(stops, None)
            similar = sorted(stops, key=lambda each: each.earlier.has_succeeded)  # such as the items in a cart
            if not similar:
                return None
            first, *others = similar
            alike = (each.write for each in others if each.earlier.has_succeeded == first.earlier.has_succeeded)
            return first._replace(others=tuple(alike))

    def _list_like(self, new: NewCall) -> list[tuple[ListedWrite, EarlierCall]]:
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
                earlier = write.describe(new, likeness, fate)
                is_void = fate is Fate.TAKEN_BACK and _decide(write, earlier, new.run) is NEW
                if not is_void:  # a void call must not hide one that is less like the new one
                    like.append((write, earlier))
        return like

    def _hear_of(self, write: ListedWrite, earlier: EarlierCall, run: Member) -> Finding:
        """Ask the table about one earlier call, and note that the run's model now hears of it."""
        if isinstance(write, OpenWrite) or _is_own(write, run):
            return Finding(write, earlier, _decide(write, earlier, run))
        step_id = write.started.step_id
        hearer = run.id if isinstance(write, RunWrite) else ""  # all agents of a task share its conversation
        hearing = step_id, hearer, earlier.likeness is not Likeness.SIMILAR
        earlier = replace(earlier, is_seen=hearing in self._seen or (step_id, hearer, True) in self._seen)
        decision = _decide(write, earlier, run)
        if earlier.is_seen or decision is not NEW:
            self._seen.add(hearing)
        return Finding(write, earlier, decision)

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


def _decide(write: ListedWrite, earlier: EarlierCall, run: Member) -> Decision:
    if _is_own(write, run):
        return REPLAY
    return decide(earlier, "sub_agent" if isinstance(write, RunWrite) else "chat")


def _is_own(write: ListedWrite, run: Member) -> bool:
    return isinstance(write, RunWrite) and write.maker == run.id


def _find_certainty(later: ListedWrite, run: Member) -> Fate:
    """Return the most that a later call can prove: nothing if it was refused, and only doubt if it may not stay."""
    if isinstance(later, LostWrite):
        return Fate.TAKEN_BACK if later.stays else Fate.IN_DOUBT
    if not isinstance(later, RunWrite) or later.record.took_effect is False:
        return Fate.IN_EFFECT
    return Fate.TAKEN_BACK if later.is_answered and later.stays_for(run) else Fate.IN_DOUBT

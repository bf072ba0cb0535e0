"""Replays the rollbacks that an agent finished before it was resumed.

An agent takes a savepoint, books a flight, goes back, books a train and pauses. Its resume runs the same code. Once it
has passed the savepoint, it gets the cancelled flight's recorded result, and `undo_to` undoes nothing. An agent that
continues from a checkpoint of its own does not pass the savepoint, so its calls and its `undo_to` are new.

Between the flight and `undo_to`, the agent is misled about what is in effect. If it leaves its earlier path there, it
can neither make a new call nor succeed.

A failure may not recur. So if the agent went back only to make equal calls again, it gets the results of its last try
at once. If nothing that can be undone has followed the rollback, nothing is replayed: the resume is the next try.

A new rollback can mislead too. After a savepoint, the agent may get the result of a call that was recorded before it,
or a replaced agent may move that savepoint by taking it again. If the rollback then leaves a call that the agent takes
to be undone, `undo_to` raises. Conversely, an agent that has made a new call before it reaches an earlier scope's
savepoint takes that savepoint again, so that the call is not undone.
"""

from __future__ import annotations

from dataclasses import dataclass

from amends.producers.deduplication.known_steps import SUCCEEDED, KnownStep
from amends.producers.model.effects import Admit, Diverged, ReplayRollback, StatusView
from amends.producers.model.savepoints import LedgerPosition, is_rolled_back
from amends.schemas._record import replace
from amends.schemas.commands import Phase, ToldStep
from amends.schemas.contract import Effect
from amends.schemas.facts import WorkflowEvent

_EARLIER = "dealt with before the resume"
_CHILD = "child"  # stands for a child workflow among the digests of calls


@dataclass(slots=True)
class _Rollback:
    request: WorkflowEvent
    undone: list[KnownStep]
    unplayed: list[KnownStep]  # those with which an equal call is still to be answered
    is_followed: bool  # repeating it would undo later work
    reported: list[KnownStep]  # also those that were first tried before the savepoint, and sent again after it


class RollbackReplay:
    """The replay of one scope. Not thread-safe: the caller holds the scope's lock.

    Attributes:
        requests: By epoch, an earlier scope's request for a rollback, or None if an operator asked first.
        misleading: The steps that the agent takes to be in effect although they are undone, or the reverse.
    """

    def __init__(self, steps: dict[str, KnownStep]) -> None:
        self.requests: dict[int, WorkflowEvent | None] = {}
        self.misleading: set[str] = set()
        self._steps = steps
        self._expected: dict[int, _Rollback] = {}  # by epoch
        self._since: dict[str, list[KnownStep | None]] = {}  # the calls since each savepoint; see `note`
        self._known: set[str] = set()  # the steps with which it has made or answered a call
        self._learnt: list[KnownStep] = []  # its writes, in the order in which the agent came to know of them
        self._learnt_before: dict[str, int] = {}  # by savepoint, how many of those precede it

    def pass_savepoint(self, name: str, status: StatusView, children: list[LedgerPosition]) -> None:
        """Expect the agent's earlier rollbacks to this savepoint. `children` are the workflow's announcements."""
        self._learnt_before[name] = len(self._learnt)
        for number, turn in enumerate(status.turns):
            request = self.requests.get(turn.epoch)
            if request is None or request.savepoint != name:
                continue
            before = replace(status, turns=status.turns[:number])
            after = replace(status, turns=status.turns[: number + 1])
            unmarked = [each for each in self._steps.values() if not each.marked(before)]
            steps = [each for each in unmarked if each.sent_at() > turn.offset]
            undone = [each for each in steps if each.epoch <= turn.epoch and each.marked(status)]
            in_effect = [each for each in steps if each.may_stand() and not each.marked(status)]
            kept = {each.call_digest for each in in_effect if not each.is_irreversible}
            if any(each.offset > turn.offset and not is_rolled_back((each,), status.turns) for each in children):
                kept.add(_CHILD)
            reported = [each for each in unmarked if each.marked(after) or each in undone]
            rollback = _Rollback(request, undone, _list_replayed(undone, kept), bool(kept), reported)
            self._expected.setdefault(turn.epoch, rollback)
            self._since[name] = []

    def as_replayed(self, status: StatusView) -> StatusView:
        """Return the status without the rollbacks that the agent has yet to reach."""
        if not self.misleading and not any(each.unplayed for each in self._expected.values()):
            return status
        return replace(status, turns=tuple(each for each in status.turns if not self.requests.get(each.epoch)))

    def take_undone(self, call: Admit) -> KnownStep | None:
        """Return the undone step that `call` replays, if there is one."""
        for _, rollback in sorted(self._expected.items()):
            for step in rollback.unplayed:
                if step.call_digest == call.call_digest or step.call_id == call.call_id:
                    if SUCCEEDED in step.attempts.values():  # the agent may retry a failure any number of times
                        rollback.unplayed.remove(step)
                    self.note(step)
                    self.misleading.add(step.step_id)
                    return step
        return None

    def note(self, step: KnownStep | None) -> None:
        """Note the step of a call, or None for new work that another scope does: a child, or a call in a race."""
        for steps in self._since.values():
            steps.append(step)

    def learn(self, call: Admit, step: KnownStep) -> None:
        """Note that a call is about to be sent as this step, or is answered with it."""
        was_met = bool(step.own_attempt) or step.step_id in self._known
        is_news = not was_met or step.step_id in self.misleading
        if is_news and call.contract.effect is not Effect.NONE:
            self._learnt.append(step)
        self._known.add(step.step_id)
        self.misleading.discard(step.step_id)

    def knows_call_after(self, offset: int, status: StatusView) -> bool:
        """Return whether the agent already relies on a write that the ledger has after this offset."""
        later = (each for each in self._learnt if each.sent_at() > offset and each.step_id not in self.misleading)
        return any(each.may_stand() and not each.marked(status) for each in later)

    def has_left_a_call(self, name: str, status: StatusView) -> bool:
        """Return whether a finished rollback has left a write that the agent places after its savepoint."""
        if not status.turns:  # the status records of older releases list no rollbacks
            return False
        since = self._learnt[self._learnt_before.get(name, len(self._learnt)) :]
        older = (each for each in since if each.epoch < status.epoch)  # another task may have gone on already
        left = {each.step_id: each for each in older if each.may_stand() and not each.marked(status)}
        self._steps.update(left)  # the call log may have dropped them
        self.misleading.update(left)
        return bool(left)

    def replay(self, asked: ReplayRollback) -> StatusView | Diverged | None:
        """Answer an `undo_to`, as `ReplayRollback` describes."""
        since = self._since.get(asked.name, [])
        steps = list(filter(None, since))
        for epoch, rollback in self._expected.items():
            if rollback.request.savepoint != asked.name:
                continue
            if rollback.unplayed and steps and all(each.here for each in steps):
                return Diverged()  # it has made the undone calls with other arguments, and would undo the later work
            if _is_repeated(rollback, steps, asked.reason):
                del self._expected[epoch], self.requests[epoch]
                tried = [each for each in since if each is None or each.here]
                if tried and not rollback.is_followed:
                    return None  # a refused call counts too, because a replaced agent may have made it
                if any(each is None or each.may_stand() for each in tried):
                    return Diverged()
                self.misleading |= {each.step_id for each in steps if each.present and not each.marked(asked.status)}
                self.misleading -= {each.step_id for each in rollback.undone}
                since.clear()
                return _status_after(rollback, asked.status)
        return None

    def end(self, status: StatusView) -> None:
        """End the replay, because the agent has been told of a new rollback."""
        self.requests.clear()
        self._expected.clear()
        self._since.clear()
        self.misleading = {id for id in self.misleading if self._steps[id].sent_at() < status.turns[-1].offset}


def _list_replayed(undone: list[KnownStep], kept: set[str]) -> list[KnownStep]:
    """Return the undone steps to replay. `kept` has the digests of the later calls that are in effect."""
    answered = [each for each in undone if SUCCEEDED in each.attempts.values()]
    digests = {each.call_digest for each in answered}
    failed = [each for each in undone if each.call_digest not in digests]
    if not kept:
        return []  # the agent stopped after going back, so the resume is its next try, and may keep these calls
    if failed or digests <= kept:
        return [each for each in answered + failed if each.call_digest not in kept]
    return answered


def _is_repeated(rollback: _Rollback, since: list[KnownStep], reason: str) -> bool:
    """Return whether the calls since a savepoint show that an `undo_to` is this rollback, and not a new one."""
    if any(each in rollback.undone for each in since):
        return True
    has_same_calls = {each.call_digest for each in since} == {each.call_digest for each in rollback.undone}
    return has_same_calls and reason == rollback.request.reason and all(each.present for each in rollback.undone)


def _status_after(rollback: _Rollback, status: StatusView) -> StatusView:
    """Return the status to report. The processor describes only the last rollback, and the steps that are open."""
    request = rollback.request
    describes_abandoned_calls = status.phase is not Phase.RUNNING and not status.savepoint
    if request.epoch == status.turns[-1].epoch and not describes_abandoned_calls:
        return status
    described = {each.step_id: each for each in status.steps}
    steps = tuple(
        described.get(each.step_id) or ToldStep(each.step_id, each.tool_name, each.call_id, _EARLIER, False)
        for each in reversed(rollback.reported)
    )
    return replace(status, epoch=request.epoch + 1, steps=steps, savepoint=request.savepoint or "", attributes={})

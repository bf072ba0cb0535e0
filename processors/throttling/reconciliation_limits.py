"""Concurrency and rate limits for probes and re-sends.

An outage of a service leaves an unknown outcome in every workflow that called it. Without limits, all of them would
query the service as it recovers.

- Probes and re-sends have the same limits as the undos of their tool and lane, but are counted separately. Undos wait
  for unknown outcomes, so neither kind may use up the other's permits.
- They also have their own slow start and circuit breaker, because a service may answer reads while its writes fail.
  Only an outage opens that breaker (`steps.outages`).
- A permit is held from the command until the answer, or until the command is no longer repeated.
- The run that has waited longest goes first. In rollback order, runs that poll a service would starve the others. As
  with undos, those that have found their service unavailable come after those that have not.
- An outage leaves thousands of refused calls to check (`aggregate.doubted_refusals`). No rollback waits for those
  probes, so they come last in their lane, and have a limiter and breaker of their own, which never opens an incident.
- Versions of a tool with different limits get separate limiters. If the limits changed between dequeuing a run and
  admitting it, the run would be dequeued forever.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import NamedTuple

from amends.processors.aggregate.workflow import Workflow
from amends.processors.model.config import LimitShare, PartitionConfig
from amends.processors.model.messages import RepeatTimes
from amends.processors.model.state.step import Step
from amends.processors.model.step_queries import is_doubted_refusal
from amends.processors.output.outbox import command_name
from amends.processors.store.workflow_store import Slot
from amends.processors.throttling.circuit_breaker import after_failure, after_success
from amends.processors.throttling.limits import LAST_RANK, Limiter, QueuePriority
from amends.schemas.commands import Command, UndoCommand
from amends.schemas.contract import lane_of

EXAMINED_MAX = 8
"""Maximum number of a run's permits checked per event. The others are released when they expire."""
_REFUSALS = "\x00refusals"
"""Follows a tool's name in that of the limiter for its refused calls."""


class _Permit(NamedTuple):
    known: tuple[int, int]  # the step's probe and attempt counts when the command was sent
    sent_at_ms: int
    until_ms: int  # when the command is due to be repeated
    gates: tuple[Limiter, Limiter]  # the lane's and the tool's


class ReconciliationLimits:
    """The limits of one partition. Nothing is checkpointed, because a new owner repeats unanswered commands.

    Args:
        passes: Returns whether a run may pass a limiter now, and queues the run if not.
    """

    def __init__(self, config: PartitionConfig, passes: Callable[[Limiter, Slot, QueuePriority, int], bool]) -> None:
        self._config = config
        self._passes = passes
        self._limiters: dict[str, dict[tuple[str, LimitShare], Limiter]] = {}  # by tool; "" has those of lanes
        self._held: dict[Slot, dict[int, _Permit]] = {}  # by step number, earliest expiry first
        self._waits_since_ms: dict[Slot, dict[Limiter, int]] = {}

    def concern(self, slot: Slot, workflow: Workflow) -> bool:
        """Whether the workflow may need, hold or await a permit. Most never do."""
        return bool(workflow.reconciliations.known) or slot in self._held or slot in self._waits_since_ms

    def of_tool(self, tool: str) -> Iterable[Limiter]:
        """Return the limiters of a tool's probes and re-sends."""
        return self._limiters.get(tool, {}).values()

    def admit(
        self,
        slot: Slot,
        workflow: Workflow,
        commands: Sequence[Command],
        fresh: RepeatTimes,
        now_ms: int,
    ) -> list[Command]:
        """Return the commands without the probes and re-sends that must wait.

        Args:
            fresh: When each sent command is due to be repeated, by `command_name`.
        """
        held = self._held.setdefault(slot, {})
        until_ms = now_ms + self._config.command_repeat_ms
        new: dict[int, Step] = {}
        for index, command in enumerate(commands):
            if isinstance(command, UndoCommand) or command.lane not in self._config.lanes:
                continue
            step = workflow.steps[workflow.by_id[command.step_id]]
            if fresh.get(command_name(command), 0) <= now_ms and not _repeat(slot, held, step, now_ms, until_ms):
                new[index] = step
        _release_ended(slot, held, workflow, now_ms, until_ms)
        waiting = self._take_permits(slot, workflow, new, now_ms)
        if not held:
            del self._held[slot]
        return [command for index, command in enumerate(commands) if index not in waiting]

    def _take_permits(self, slot: Slot, workflow: Workflow, new: Mapping[int, Step], now_ms: int) -> set[int]:
        """Take permits for the steps in `new` that may proceed, and return the keys of the others."""
        since_ms = self._waits_since_ms.pop(slot, {})
        started = workflow.header.started_offset
        waiting: dict[int, tuple[Limiter, ...]] = {}
        for index, step in sorted(new.items(), key=lambda each: each[1].reconciliation.probed_at_ms):
            gates = self._limiters_for(workflow, step)
            rank = LAST_RANK if is_doubted_refusal(step) else int(step.outage.overdue_at_ms > 0)
            turns = {gate: QueuePriority(rank, since_ms.get(gate, now_ms), started) for gate in gates}
            if all(self._passes(gate, slot, turn, now_ms) for gate, turn in turns.items()):
                until_ms = now_ms + self._config.command_repeat_ms
                self._held[slot][step.number] = _Permit(_answer_counts(step), now_ms, until_ms, gates)
                for limiter in gates:
                    limiter.take()
                    if limiter.breaker.is_open:
                        limiter.begin_trial(slot, step.number)
                    since_ms.pop(limiter, None)
            else:
                waiting[index] = gates
        if waiting:
            self._waits_since_ms[slot] = {g: since_ms.get(g, now_ms) for gates in waiting.values() for g in gates}
        return set(waiting)

    def next_ms(self, slot: Slot) -> int | None:
        """Return when the run's first permit expires, or None if it has none."""
        held = self._held.get(slot)
        return next(iter(held.values())).until_ms if held else None

    def drop(self, slot: Slot) -> None:
        """Release a run's permits."""
        self._waits_since_ms.pop(slot, None)
        for number, permit in self._held.pop(slot, {}).items():
            _release(slot, number, permit, took=False)

    def _limiters_for(self, workflow: Workflow, step: Step) -> tuple[Limiter, Limiter]:
        contract = workflow.contract_of(step)
        assert contract is not None
        lane = lane_of(contract)
        config = self._config
        is_refusal = is_doubted_refusal(step)
        name = step.tool_name + _REFUSALS if is_refusal else step.tool_name
        of_tool = self._limiter(lane, name, config.of_tool(contract.undo))
        of_tool.grows |= (
            is_refusal or step.outage.overdue_at_ms > 0
        )  # the slow start begins with the tool's first outage
        return self._limiter(lane, "", config.of_lane()), of_tool

    def _limiter(self, lane: str, tool: str, share: LimitShare) -> Limiter:
        limiters = self._limiters.setdefault(tool, {})
        if (lane, share) not in limiters:
            limiters[lane, share] = Limiter(tool or lane, 0, breaker_config=self._config.breaker)
            limiters[lane, share].bound(share)
        return limiters[lane, share]


def _answer_counts(step: Step) -> tuple[int, int]:
    """Return the counts that change when a probe is answered or the call is re-sent."""
    return step.reconciliation.probes, len(step.attempts)


def _repeat(slot: Slot, held: dict[int, _Permit], step: Step, now_ms: int, until_ms: int) -> bool:
    """Renew the step's permit if its command is a repeat, and return whether it is."""
    permit = held.pop(step.number, None)
    if permit is not None and permit.known == _answer_counts(step):
        held[step.number] = permit._replace(until_ms=until_ms)
    elif permit is not None:
        _end(slot, step, permit, now_ms)
    return step.number in held


def _release_ended(slot: Slot, held: dict[int, _Permit], workflow: Workflow, now_ms: int, until_ms: int) -> None:
    """Release the permits of answered or expired commands. A re-sent call keeps its permit while it is open."""
    ended: list[int] = []
    for examined, (number, permit) in enumerate(held.items()):
        if permit.until_ms <= now_ms or (
            number not in workflow.live and permit.known != _answer_counts(workflow.steps[number])
        ):
            ended.append(number)
        elif examined - len(ended) >= EXAMINED_MAX:
            break
    for number in ended:
        permit = held.pop(number)
        if number in workflow.live:
            held[number] = permit._replace(until_ms=until_ms)
        else:
            _end(slot, workflow.steps[number], permit, now_ms)


def _end(slot: Slot, step: Step, permit: _Permit, now_ms: int) -> None:
    """Release a permit and, if its command was answered, tell the tool's circuit breaker how."""
    limiter = permit.gates[1]
    is_answered = permit.known != _answer_counts(step)
    _release(slot, step.number, permit, took=is_answered and not step.outage.overdue_at_ms)
    if is_answered and step.outage.overdue_at_ms:
        run = slot.key.decode()
        limiter.set_breaker(after_failure(limiter.breaker, run, permit.sent_at_ms, now_ms, "", limiter.breaker_config))
    elif is_answered:
        limiter.set_breaker(after_success(limiter.breaker, now_ms))


def _release(slot: Slot, number: int, permit: _Permit, *, took: bool) -> None:
    for limiter in permit.gates:
        limiter.give_back(took=took)
        if limiter.probe == (slot, number):
            limiter.probe = None

"""Admission control: decide which due commands are sent now and which workflows must wait.

A workflow's plan limits its own undos (`planning/batches.py`). This module limits all workflows of a partition
together, by lane and tool (`limits`) and by circuit breaker (`circuit_breaker`). It only holds commands back: events
are still applied, rollbacks still start and status records are still published. A held command costs one queue entry
and no work until it is served, whereas a deferral by a compensator would cost two ledger events. Probes and re-sends
are counted apart from undos, because undos wait for them.

Only the circuit breakers are checkpointed. A new owner derives the permits from the open undos. An undo that was
commanded but had not started is commanded again and takes its permit then.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from itertools import chain
from typing import Final

from amends.processors.aggregate.workflow import Workflow
from amends.processors.model.config import PartitionConfig
from amends.processors.model.messages import RepeatTimes, StateRecord, has_error
from amends.processors.model.state.step import ATTEMPT_SUCCEEDED, Step
from amends.processors.model.state.undo import BLANK_UNDO, CLOSED_UNDO, UNDO_DEAD, UNDO_DUE, UNDO_OPEN, Undo
from amends.processors.model.step_queries import undo_terms_of
from amends.processors.steps.undo_attempts import can_be_tried_again
from amends.processors.store import changelog
from amends.processors.store.timer_queue import TimerQueue
from amends.processors.store.workflow_store import Slot
from amends.processors.throttling import circuit_breaker
from amends.processors.throttling.circuit_breaker import Breaker
from amends.processors.throttling.limits import LAST_RANK, Limiter, QueuePriority, WaitQueue
from amends.processors.throttling.reconciliation_limits import ReconciliationLimits
from amends.processors.throttling.tool_outages import ToolOutages
from amends.schemas._record import Record
from amends.schemas.commands import Command, Incident, UndoCommand, UndoEntry
from amends.schemas.contract import Contract, UndoTerms, lane_of
from amends.schemas.facts import CHANGED_SINCE, LedgerEvent, UndoEvent
from amends.schemas.rules.retries import OUTAGE_MAX_MS

ERROR_CHARACTERS = 500
RECOUNT_MS = 10_000
"""The shortest interval at which a breaker's incident is published again because its count has changed."""
_NO_TERMS: Final = UndoTerms(handler="", lane="")

QUIET_LEDGER_MS = 60_000


class UndoPermit(Record):
    """The permit of one undo attempt, which counts against both its tool and its lane."""

    number: int  # step number
    generation: int
    attempt: int
    tool: Limiter
    lane: Limiter


class Admission:
    """Admission control for one partition.

    Args:
        has_undos_of: Returns whether any undo of a tool still waits, including those that an operator must decide.
    """

    def __init__(self, config: PartitionConfig, partition: int, has_undos_of: Callable[[str], bool]) -> None:
        self._has_undos_of = has_undos_of
        self._config = config
        self._partition = partition
        self._tools: dict[str, Limiter] = {}
        self._lanes: dict[str, Limiter] = {}
        self._held: dict[Slot, list[list[UndoPermit]]] = {}
        """The permits that each run still holds, grouped by batch."""
        self._contended: dict[Limiter, None] = {}
        """Limiters with waiting runs. Those whose queue has emptied are removed lazily."""
        self._changed: dict[Limiter, None] = {}
        """Tools whose breaker must be written to the changelog."""
        self._watched: dict[Limiter, None] = {}
        """Tools whose breaker may need its incident published."""
        self._counted: dict[Limiter, tuple[int, int]] = {}
        """The number of waiting runs in each breaker's last incident, and when that was published."""
        self.outages = ToolOutages()
        self.down_tools: set[str] = set()
        """The tools with an open breaker and an open incident. A rollback goes on around their steps."""
        self.replanned: list[Slot] = []
        """The waiting runs whose tool has just gone down or come back. The caller drains this list."""
        self.inquiries = ReconciliationLimits(config, partial(self._passes, mine=None, has_permit=False))

    # --- breakers ---------------------------------------------------------------------------------------------------

    def restore(self, tool: str, value: bytes | None) -> None:
        """Load a breaker from the changelog."""
        if value is not None:
            limiter = self._tool(tool, None)
            stored = circuit_breaker.decode_breaker(value)
            self._with_breaker(limiter, circuit_breaker.without_quotes(stored))
            if limiter.breaker != stored:
                self._changed[limiter] = None

    def ended(
        self, slot: Slot, before: Step, after: Step, contract: Contract | None, event: LedgerEvent, at_ms: int
    ) -> None:
        """Update the tool's breaker if this change to an undo is a failure or a success."""
        undo = after.undo
        was = before.undo or BLANK_UNDO
        if undo is None or undo is before.undo or contract is None:
            return
        if undo.failures.counted > was.failures.counted:
            if isinstance(event, UndoEvent) and has_error(event, CHANGED_SINCE):
                return
            limiter = self._tool(after.tool_name, contract)
            error = undo.failures.last_error[:ERROR_CHARACTERS]
            name = slot.key.decode()
            config = limiter.breaker_config
            found = circuit_breaker.after_failure(limiter.breaker, name, was.opened_at_ms, at_ms, error, config)
            self._set_breaker(limiter, found)
        elif undo.state in CLOSED_UNDO and isinstance(event, UndoEvent):
            limiter = self._tool(after.tool_name, contract)
            is_late_answer = was.state is UNDO_DUE and not was.acceptance.until_ms
            if was.state is UNDO_OPEN or is_late_answer or _was_accepted_since(was, contract, limiter.breaker):
                if before.outage.overdue_at_ms or limiter.breaker.opened_at_ms:
                    self._assume_announced(limiter, before, at_ms)
                self._set_breaker(limiter, circuit_breaker.after_success(limiter.breaker, at_ms))

    def _assume_announced(self, limiter: Limiter, step: Step, at_ms: int) -> None:
        """Have an incident closed that was due before `at_ms`, because a replaced processor may have published it.

        That happens under Faust, which sends incidents ahead of its checkpoints, as releases up to 0.8.0 did.
        """
        due = (step.outage.reported_at_ms, circuit_breaker.incident_due_ms(limiter.breaker, self._config.breaker))
        if not limiter.breaker.announced and any(due_ms and due_ms < at_ms for due_ms in due):
            self._set_breaker(limiter, dataclasses.replace(limiter.breaker, announced=1))

    def repaired(self, tool: str, by: str, at_ms: int) -> None:
        """Apply an operator's `retry` to the tool's breaker."""
        limiter = self._tools.get(tool)
        if limiter is not None:
            self._set_breaker(limiter, circuit_breaker.after_operator_retry(limiter.breaker, by, at_ms))
        for limiter in self.inquiries.of_tool(tool):
            limiter.set_breaker(circuit_breaker.after_operator_retry(limiter.breaker, by, at_ms))

    def breaker(self, tool: str) -> Breaker:
        """Return a tool's breaker, for tests and inspection."""
        return self._tool(tool, None).breaker

    def changes(self) -> Iterator[StateRecord]:
        """Yield the changelog records of the breakers that changed since the last call."""
        changed, self._changed = self._changed, {}
        for limiter in changed:
            yield changelog.BREAKER_PREFIX + limiter.name.encode(), circuit_breaker.encode_breaker(limiter.breaker)

    def incidents(self, now_ms: int, appended_at_ms: int) -> list[Incident]:
        """Return the breaker incidents that are due, and mark them as published.

        An incident opens by the append time of the last record, because a replaced processor does not see outages end.
        If no record arrives, as during a long backoff, it opens `QUIET_LEDGER_MS` later by the clock.
        """
        made: list[Incident] = []
        for limiter in list(self._watched) if self._watched else ():
            # A broker's clock can step back, and readers ignore a closing that precedes its opening.
            appended_at_ms = max(appended_at_ms, limiter.breaker.overdue_at_ms)
            self._review_outage(limiter, appended_at_ms)
            at_ms = self._incident_due_ms(limiter)
            by_ms = now_ms if limiter.breaker.announced else max(appended_at_ms, now_ms - QUIET_LEDGER_MS)
            if at_ms is None and not limiter.breaker.announced and not self.outages.runs[limiter.name]:
                del self._watched[limiter]
            elif at_ms is not None and at_ms <= by_ms:
                made.append(self._publish(limiter, now_ms, appended_at_ms))
            self._review_down_tool(limiter)
        return made

    def _review_outage(self, limiter: Limiter, now_ms: int) -> None:
        """Tell a tool's breaker whether anything still waits for it, and whether any of its steps is overdue."""
        breaker = limiter.breaker
        has_no_trial_left = not self._sum_queues(limiter) and not limiter.taken
        if breaker.overdue_at_ms and has_no_trial_left:  # operators have repaired the calls, or a day has passed
            breaker = circuit_breaker.after_success(breaker, now_ms)
        elif has_no_trial_left and circuit_breaker.is_failing(breaker) and not self._has_undos_of(limiter.name):
            breaker = circuit_breaker.after_last_undo_ended(breaker)
        # A probe that a breaker holds back has not failed itself, so it never becomes overdue.
        holding = (each.breaker for each in self.inquiries.of_tool(limiter.name) if each.breaker.is_open and each.queue)
        due = [each.opened_at_ms + self._config.breaker.incident_ms for each in holding]
        is_overdue = any(at_ms and at_ms <= now_ms for at_ms in (*due, self.outages.runs[limiter.name].next_ms()))
        is_reported = breaker.announced and not breaker.mended_by
        if is_reported and self.outages.runs[limiter.name]:
            is_overdue = True  # a healthy undo closes the breaker, but the failing ones would soon page again
        self._set_breaker(limiter, circuit_breaker.with_overdue(breaker, now_ms, is_overdue=is_overdue))

    def _review_down_tool(self, limiter: Limiter) -> None:
        limiters = (limiter, *self.inquiries.of_tool(limiter.name))
        if not (limiter.breaker.announced and any(each.breaker.is_open for each in limiters)):
            self.down_tools.discard(limiter.name)
        elif limiter.name not in self.down_tools:
            self.down_tools.add(limiter.name)
            self.replanned += self._list_waiting(limiter)

    def _publish(self, limiter: Limiter, now_ms: int, appended_at_ms: int) -> Incident:
        breaker = limiter.breaker
        self._set_breaker(limiter, circuit_breaker.after_incident_published(breaker))
        waiting = len(self._list_waiting(limiter))
        self._counted[limiter] = (self._sum_queues(limiter), now_ms)
        breaker = dataclasses.replace(breaker, error=breaker.error or self.outages.errors.get(limiter.name, ""))
        # Readers let a closing end any outage that had begun by its time. The clock's time could include the next one.
        return circuit_breaker.build_breaker_incident(
            limiter.name, limiter.lane, breaker, waiting, self._partition, appended_at_ms
        )

    def _list_queues(self, limiter: Limiter) -> list[WaitQueue | TimerQueue]:
        probes = (each.queue for each in self.inquiries.of_tool(limiter.name))
        return [limiter.queue, self.outages.runs[limiter.name], *probes]

    def _list_waiting(self, limiter: Limiter) -> list[Slot]:
        return list(dict.fromkeys(chain(*self._list_queues(limiter))))

    def _sum_queues(self, limiter: Limiter) -> int:
        """Return a number that changes with the count of waiting runs, and is cheaper to compute."""
        return sum(map(len, self._list_queues(limiter)))

    def _incident_due_ms(self, limiter: Limiter) -> int | None:
        at_ms = circuit_breaker.incident_due_ms(limiter.breaker, self._config.breaker)
        if at_ms is not None or not limiter.breaker.announced or limiter not in self._counted:
            return at_ms
        waiting, counted_at_ms = self._counted[limiter]
        return None if waiting == self._sum_queues(limiter) else counted_at_ms + RECOUNT_MS

    def _set_breaker(self, limiter: Limiter, breaker: Breaker) -> None:
        if breaker is limiter.breaker:
            return
        if limiter.breaker.is_open and not breaker.is_open:
            # These wait to repeat a lost command. Their permits may fill the slow start, and then no run gets a turn.
            self.replanned += [slot for slot in self._held if slot in limiter.queue]
        self._with_breaker(limiter, breaker)
        self._changed[limiter] = None

    def _with_breaker(self, limiter: Limiter, breaker: Breaker) -> None:
        limiter.set_breaker(breaker)
        if breaker.is_open or breaker.announced:
            self._watched[limiter] = None

    # --- permits ----------------------------------------------------------------------------------------------------

    def concerns(self, slot: Slot, workflow: Workflow) -> bool:
        """Whether the run holds a permit, or has an open undo or an unknown outcome that may need one."""
        is_known = slot in self._held or slot in self.outages.tools
        return is_known or bool(workflow.undoing) or self.inquiries.concern(slot, workflow)

    def list_permitted(self, slot: Slot) -> set[int]:
        """Return the steps of a run whose undos hold permits."""
        return {permit.number for batch in self._held.get(slot, ()) for permit in batch}

    def look(self, slot: Slot, workflow: Workflow) -> None:
        """Bring a workflow's permits, and the outages that it waits for, up to date with its state."""
        if workflow.interrupted or slot in self.outages.tools:
            for step in self.outages.update(slot, workflow):
                self._watched[self._tool(step.tool_name, workflow.contract_of(step))] = None
        held = self._held.get(slot)
        if held is None:
            if workflow.undoing:
                self._permit_open_undos(slot, workflow, [])
            return
        kept: list[list[UndoPermit]] = []
        for batch in held:
            left = self._remaining_permits(slot, workflow, batch)
            if left:
                kept.append(left)
        if kept:
            self._held[slot] = kept
        else:
            del self._held[slot]
        if workflow.undoing:
            self._permit_open_undos(slot, workflow, kept)

    def _remaining_permits(self, slot: Slot, workflow: Workflow, batch: list[UndoPermit]) -> list[UndoPermit]:
        """Release the permits of ended undos, and of unstarted undos after a batch stopped. Return the rest."""
        left: list[UndoPermit] = []
        stopped = False
        for permit in batch:
            undo = workflow.steps[permit.number].undo or BLANK_UNDO
            if undo.state in CLOSED_UNDO:
                self._release(slot, permit, took=True)
            elif undo.attempt != permit.attempt or undo.generation != permit.generation or undo.state is UNDO_DEAD:
                self._release(slot, permit, took=False)
                stopped = True
            elif stopped and permit.number not in workflow.undoing:
                self._release(slot, permit, took=False)
            else:
                left.append(permit)
        return left

    def _permit_open_undos(self, slot: Slot, workflow: Workflow, held: list[list[UndoPermit]]) -> None:
        """Take permits for open undos that have none, such as those that a previous owner commanded."""
        known = {permit.number for batch in held for permit in batch}
        for number in workflow.undoing:
            if number not in known:
                step = workflow.steps[number]
                contract = workflow.contract_of(step)
                undo = step.undo
                if contract is not None and undo is not None:
                    lane = self._lane(lane_of(contract))
                    permit = UndoPermit(
                        number, undo.generation, undo.attempt, self._tool(step.tool_name, contract), lane
                    )
                    self._take(slot, [permit])

    def drop(self, slot: Slot) -> None:
        """Release a run's permits and remove it from all queues."""
        self.inquiries.drop(slot)
        self.outages.drop(slot)
        for batch in self._held.pop(slot, ()):
            for permit in batch:
                self._release(slot, permit, took=False)
        for limiter in self._contended:
            limiter.queue.discard(slot)

    def _take(self, slot: Slot, permits: list[UndoPermit]) -> None:
        self._held.setdefault(slot, []).append(permits)
        for permit in permits:
            permit.tool.take()
            permit.lane.take()

    def _release(self, slot: Slot, permit: UndoPermit, *, took: bool) -> None:
        permit.tool.give_back(took=took)
        permit.lane.give_back(took=took)
        if permit.tool.probe == (slot, permit.number):
            permit.tool.probe = permit.tool.put_off = None

    # --- commands ---------------------------------------------------------------------------------------------------

    def admit(
        self,
        slot: Slot,
        workflow: Workflow,
        commands: Sequence[Command],
        fresh: RepeatTimes,
        now_ms: int,
    ) -> list[Command]:
        """Return the commands that may be sent now, shortening batches if necessary. Queue the run for the rest.

        Args:
            fresh: When each sent command is due to be repeated, by step id, generation and attempt.
        """
        admitted: list[Command] = []
        heads: set[int] = set()
        if len(commands) > 1:  # or else a failing undo would use each turn that its untried sibling has earned
            commands = sorted(commands, key=partial(_find_priority, workflow))
        for command in commands:
            if isinstance(command, UndoCommand) and command.lane in self._config.lanes:
                head = command.entries[0]
                if fresh.get((head.step_id, head.generation, head.attempt), 0) <= now_ms:
                    if not heads:
                        self.give_up_waiting(slot, workflow, commands)
                        heads = _heads(workflow, commands)
                    permits = self._take_permits(slot, workflow, command, heads, now_ms)
                    if not permits:
                        continue
                    if len(permits) < len(command.entries):
                        entries = command.entries[: len(permits)]
                        at_once = command.at_once and len(entries) > 1
                        command = dataclasses.replace(command, entries=entries, at_once=at_once)
            admitted.append(command)
        return admitted

    def _take_permits(
        self, slot: Slot, workflow: Workflow, command: UndoCommand, heads: set[int], now_ms: int
    ) -> list[UndoPermit]:
        """Take a permit for each undo of a batch that may be sent now. If there is none, queue the run.

        Args:
            heads: The first steps of all batches that this workflow has due.
        """
        head = workflow.by_id[command.entries[0].step_id]
        before = self._earlier_batch(slot, head) or []
        first = next((permit.number for permit in before if permit.number in heads), head)
        is_parallel = first != head or any(permit.number in workflow.undoing for permit in before)
        turn = _find_priority(workflow, command)
        lane = self._lane(command.lane)
        has_permit = bool(before) and not is_parallel  # a batch's permits cover its undos in sequence, not in parallel
        if not self._passes(lane, slot, turn, now_ms, None, has_permit=has_permit):
            return []
        permits: list[UndoPermit] = []
        begun: dict[Limiter, int] = {}
        for member in command.entries:
            permit = self._build_permit(workflow, member, lane)
            limiter = permit.tool
            is_open = limiter.breaker.is_open
            if not permits:
                if (
                    is_open
                    and not turn.rank
                    and self._may_skip_breaker(workflow, workflow.steps[head], limiter, now_ms)
                ):
                    limiter.queue.discard(slot)
                    permits.append(permit)
                    break
                mine = (slot, permit.number)
                if not self._passes(limiter, slot, turn, now_ms, mine, has_permit=has_permit):
                    return []
            elif (
                is_open
                or not _may_extend_batch(limiter, begun.get(limiter, 0), now_ms)
                or not _may_extend_batch(lane, len(permits), now_ms)
            ):
                break
            begun[limiter] = begun.get(limiter, 0) + 1
            permits.append(permit)
            if is_open:
                limiter.begin_trial(slot, permit.number)
                break
        self._take(slot, permits)
        if before:
            self._replace(slot, before, is_parallel=is_parallel)
        return permits

    def _may_skip_breaker(self, workflow: Workflow, step: Step, limiter: Limiter, now_ms: int) -> bool:
        """Whether a step's call has succeeded during its tool's reported outage, so that its undo gets one try at once.

        The service evidently works for this record. A breaker that wrong credentials have opened lets nothing pass,
        because each try would need an operator.
        """
        if not self.outages.runs[limiter.name] or not limiter.has_room(now_ms):
            return False
        contract = workflow.contract_of(step)
        assert contract is not None
        if not can_be_tried_again(contract.undo or _NO_TERMS, contract, now_ms, now_ms + OUTAGE_MAX_MS // 2):
            return False  # if the try got no answer, its key could expire before the service returns
        reported_at_ms = limiter.breaker.opened_at_ms + self._config.breaker.incident_ms
        return any(each.state is ATTEMPT_SUCCEEDED and each.ended_at_ms > reported_at_ms for each in step.attempts)

    def _replace(self, slot: Slot, before: list[UndoPermit], *, is_parallel: bool) -> None:
        """Merge the permits of the newest batch with those of `before`, which it repeats in whole or in part.

        The undos that are not repeated keep their permits, because the earlier command may still reach them.
        """
        held = self._held[slot]
        held.remove(before)
        repeated = {permit.number for permit in held[-1]}
        for permit in before:
            if permit.number in repeated:
                permit.tool.untake()
                permit.lane.untake()
        rest = [permit for permit in before if permit.number not in repeated]
        if not is_parallel:
            held[-1] = [*held[-1], *rest]
        elif rest:
            held.append(rest)

    def give_up_waiting(self, slot: Slot, workflow: Workflow, commands: Sequence[Command] = ()) -> None:
        """Release the permits of batches in which no undo is open or due.

        A retry, a late effect or a child can put another undo before such a batch. That undo would wait for the batch's
        permits while the batch waited for it.
        """
        if slot not in self._held:
            return
        begins = _heads(workflow, commands) | workflow.undoing
        kept: list[list[UndoPermit]] = []
        for batch in self._held.pop(slot):
            if begins.isdisjoint(permit.number for permit in batch):
                for permit in batch:
                    self._release(slot, permit, took=False)
            else:
                kept.append(batch)
        if kept:
            self._held[slot] = kept

    def _earlier_batch(self, slot: Slot, number: int) -> list[UndoPermit] | None:
        """Return the permits of the batch in which this step's undo was already commanded, if any."""
        for batch in self._held.get(slot, ()):
            if any(permit.number == number for permit in batch):
                return batch
        return None

    def _passes(
        self,
        limiter: Limiter,
        slot: Slot,
        turn: QueuePriority,
        now_ms: int,
        mine: tuple[Slot, int] | None,
        *,
        has_permit: bool,
    ) -> bool:
        """Return whether the run may pass the limiter now. If not, queue it there."""
        free = limiter.lets_through(now_ms, mine, has_permit=has_permit)
        if free and (has_permit or limiter.is_turn_of(slot, turn)):
            limiter.queue.discard(slot)
            return True
        if mine is not None and mine == limiter.probe:
            limiter.put_off = mine
        limiter.queue.add(slot, turn)
        self._contended[limiter] = None
        return False

    def _build_permit(self, workflow: Workflow, member: UndoEntry, lane: Limiter) -> UndoPermit:
        step = workflow.steps[workflow.by_id[member.step_id]]
        tool = self._tool(step.tool_name, workflow.contract_of(step))
        return UndoPermit(step.number, member.generation, member.attempt, tool, lane)

    # --- waiting runs -----------------------------------------------------------------------------------------------

    def next_turn(self, now_ms: int) -> Slot | None:
        """Dequeue a waiting run that may proceed now, or return None."""
        if not self._contended:
            return None
        for limiter in list(self._contended):
            if not limiter.queue:
                del self._contended[limiter]
            elif limiter.calls(now_ms):
                return limiter.call()
        return None

    def next_due_ms(self, now_ms: int) -> int | None:
        """Return when a waiting run can next proceed, or an incident is due, without a new event. None if never."""
        if not self._contended and not self._watched:  # fast path
            return None
        due = [limiter.next_ms(now_ms) for limiter in self._contended]
        for limiter in self._watched:
            if (at_ms := self._incident_due_ms(limiter)) is not None:
                due.append(at_ms if limiter.breaker.announced else at_ms + QUIET_LEDGER_MS)
        return min((at_ms for at_ms in due if at_ms is not None), default=None)

    def is_stalled(self, slot: Slot, workflow: Workflow, now_ms: int) -> bool:
        """Whether a run waits for a reported outage: it has an overdue step, or needs a tool that is down."""
        if slot in self.outages.tools and any(0 < step.outage.overdue_at_ms <= now_ms for step in workflow.steps):
            return True
        return any(slot in queue for tool in self.down_tools for queue in self._list_queues(self._tools[tool]))

    def waiting(self) -> int:
        """Return the number of waiting runs. A run that waits at two limiters counts twice."""
        return sum(len(limiter.queue) for limiter in self._contended)

    def waiting_in(self, lane: str) -> int:
        """Return the number of runs whose undos wait at a limiter of this lane or of its tools."""
        return sum(len(each.queue) for each in self._contended if each.lane == lane or each is self._lanes.get(lane))

    # --- limiters ---------------------------------------------------------------------------------------------------

    def _lane(self, name: str) -> Limiter:
        limiter = self._lanes.get(name)
        if limiter is None:
            limiter = self._lanes[name] = Limiter(name, 0)
            limiter.bound(self._config.of_lane())
        return limiter

    def _tool(self, name: str, contract: Contract | None) -> Limiter:
        """Return a tool's limiter, with the limits of the contract seen last."""
        limiter = self._tools.get(name)
        if limiter is None:
            limiter = self._tools[name] = Limiter(name, 0)
            self._bound(limiter, undo_terms_of(contract))
        elif contract is not None and contract.undo is not limiter.terms:
            self._bound(limiter, contract.undo)
        if contract is not None and contract.undo is None:
            limiter.lane = lane_of(contract)  # of its probe
        return limiter

    def _bound(self, limiter: Limiter, undo: UndoTerms | None) -> None:
        """Set a tool's limits from its contract, falling back on the processor's settings."""
        config = self._config
        own = undo or _NO_TERMS
        limiter.terms = undo
        limiter.lane = own.lane
        limiter.bound(config.of_tool(undo))
        limiter.breaker_config = config.breaker
        if own.breaker_failures is not None:
            limiter.breaker_config = dataclasses.replace(config.breaker, failures=own.breaker_failures)
        limiter.grows = limiter.breaker_config.failures > 0


def _find_priority(workflow: Workflow, command: Command) -> QueuePriority:
    header = workflow.header
    undo = BLANK_UNDO
    if isinstance(command, UndoCommand):
        undo = workflow.steps[workflow.by_id[command.entries[0].step_id]].undo or BLANK_UNDO
    rollback_at_ms = header.rollbacks[-1].at_ms if header.rollbacks else header.rollback.at_ms
    since_ms = undo.opened_at_ms if undo.failures.counted else rollback_at_ms
    return QueuePriority(min(undo.failures.counted, LAST_RANK), since_ms, header.started_offset)


def _heads(workflow: Workflow, commands: Sequence[Command]) -> set[int]:
    return {workflow.by_id[c.entries[0].step_id] for c in commands if isinstance(c, UndoCommand)}


def _may_extend_batch(limiter: Limiter, begun: int, now_ms: int) -> bool:
    """Whether a batch that already has `begun` undos at this limiter may include another.

    Once a batch has its first permit at a limiter, the limit on concurrency cannot shorten it.
    """
    if not begun:
        return limiter.lets_through(now_ms, None, has_permit=False)
    return limiter.rate is None or limiter.rate.available(now_ms) > begun


def _was_accepted_since(undo: Undo, contract: Contract, breaker: Breaker) -> bool:
    """Whether the service accepted this undo for later completion, and did not do so before the breaker opened.

    Finishing an older backlog does not show that the service accepts new requests.
    """
    if undo.state is not UNDO_DUE or contract.undo is None or not undo.acceptance.until_ms:
        return False
    return not breaker.is_open or undo.acceptance.until_ms - contract.undo.accepted_ms >= breaker.opened_at_ms

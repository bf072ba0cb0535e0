"""The history of a ledger, for the invariant checker.

The events are applied from the beginning without crashes. Anything for which the checker must not trust the state
machine is derived independently.
"""

from __future__ import annotations

import math
from collections import defaultdict
from collections.abc import Set
from dataclasses import dataclass
from typing import TypeGuard

from tests.simulation.decoding import decoded

from amends.processors.aggregate.workflow import Workflow
from amends.processors.engines.in_memory.engine import StoredRecord
from amends.processors.model.config import PartitionConfig
from amends.processors.model.state.base import NOWHERE
from amends.processors.model.state.header import Header, StoredRollback
from amends.processors.model.state.step import CallStatus
from amends.processors.model.state.undo import UndoState
from amends.processors.model.step_queries import call_status
from amends.processors.state_machine.partition import Partition
from amends.schemas.attributes.calls import ABANDONED
from amends.schemas.attributes.children import AS_OF, CHILD_STARTED_OFFSET
from amends.schemas.attributes.decisions import DESTROYED_NOTHING, IN_ADVANCE
from amends.schemas.attributes.jobs import UNANSWERED
from amends.schemas.attributes.undo_requests import UNDO_REQUEST
from amends.schemas.attributes.undos import PROVISIONAL
from amends.schemas.commands import Phase
from amends.schemas.contract import Effect
from amends.schemas.facts import (
    Decision,
    LedgerEvent,
    Party,
    Resolution,
    StepEvent,
    StepStatus,
    Timeout,
    UndoEvent,
    UndoStatus,
    WorkflowEvent,
    WorkflowStatus,
)
from amends.schemas.keys import forward_key
from amends.schemas.policy import Around, Policy, decode_policy
from amends.schemas.rules.abandoned_calls import steps_in
from amends.schemas.rules.lane_reports import NEVER_ARMED
from amends.schemas.rules.parent_child import int_attribute
from amends.schemas.rules.undo_requests import CONFIRM
from amends.schemas.rules.versions import RULES_OF_1_0

TRIGGERS = frozenset({WorkflowStatus.FAILED, WorkflowStatus.ROLLBACK_REQUESTED})
_DEAD = UndoState.DEAD
ENDS = frozenset({StepStatus.SUCCEEDED, StepStatus.FAILED, StepStatus.NOT_EXECUTED})


@dataclass(frozen=True, slots=True)
class Seen:
    """An event of a workflow, and the workflow's state as a result."""

    offset: int
    at_ms: int
    event: LedgerEvent
    header: Header


def _names_another(event: LedgerEvent, epoch: int) -> TypeGuard[WorkflowEvent | Timeout]:
    """Whether a rollback trigger names an epoch other than `epoch`."""
    if isinstance(event, Timeout):
        return event.epoch != epoch
    if not isinstance(event, WorkflowEvent):
        return False
    return event.status in TRIGGERS and event.writer is Party.AGENT and event.epoch != epoch


def runs_of(machine: Partition, workflow_id: str) -> list[Workflow]:
    """Return a partition's runs of a workflow id, oldest first."""
    slots = machine._slots
    held = [slots.hot(slot) for slot in slots.of(workflow_id.encode()) if slot.pending_replay is None]
    return [workflow for workflow in held if workflow.header.started_offset != NOWHERE]


def apply_with_replays(machine: Partition, record: StoredRecord, ledger: list[StoredRecord], start: int) -> None:
    """Apply a record, and serve the replays that it needs. Records of `ledger` before `start` count as expired."""
    machine.apply_record(record)
    while (replay := machine.next_replay()) is not None:  # for an evicted workflow or child
        if replay.from_ms is not None:
            at = (r.offset for r in ledger[start:] if r.appended_at_ms >= replay.from_ms)
            replay.located(next(at, len(ledger)))
        replay.begins_at(start)
        for each in ledger[replay.from_offset : replay.to_offset + 1]:
            replay.take(each)
        machine.finish_replay(replay)


class Case:
    """The ledger of one partition. A workflow run is identified by the offset at which it started.

    `reached` holds the undos, by delivery and step, that sent a request to a service. The others were stale, lost, late
    or interrupted.
    """

    def __init__(
        self, ledger: list[StoredRecord], config: PartitionConfig, reached: Set[tuple[str, str]], number: int = 0
    ) -> None:
        self.number = number
        self.machine = Partition(number, config)
        self.steps: dict[str, str] = {}  # forward key -> step
        self.workflow_ids: dict[str, str] = {}  # by step
        self.started: dict[str, int] = {}  # step -> offset of its first STARTED
        self.positions: dict[str, int] = {}  # step -> its last STARTED with new dependencies before it took effect
        # step -> (offset, owner, key version)
        self.undo_started: dict[str, list[tuple[int, str, int]]] = defaultdict(list)
        self.dead: dict[int, list[tuple[int, list[str]]]] = defaultdict(list)  # run -> (offset, dead steps)
        self._lost: dict[str, int] = {}  # step -> offset at which its loss was first accepted
        self.kept_others: dict[str, int] = {}  # step -> offset of an accepted loss that keeps what the step relies on
        self.outages_ms: dict[str, int] = {}  # tool -> when its outage was first reported
        self.declared: dict[str, frozenset[str]] = {}  # step -> its declared dependencies
        self.absent: dict[str, int] = {}  # attempt -> when it was proven absent
        self.operator_rollbacks: list[tuple[str, int]] = []  # runs that an operator asked to roll back
        self.confirmed: list[Seen] = []  # the application's confirmations that began a rollback
        self.asked: set[str] = set()  # workflows with a rollback request that is not their agent's
        self.starts: dict[str, list[tuple[int, int]]] = defaultdict(list)  # step -> (epoch, offset) of each STARTED
        self.outcome_offsets: dict[str, dict[str, int]] = defaultdict(dict)  # step -> attempt -> offset of its outcome
        self.present: dict[str, list[int]] = defaultdict(list)  # step -> offsets that confirm its effect
        self.found_early: dict[str, list[int]] = defaultdict(list)  # step -> probes that found an open call's effect
        self.attempted: dict[str, tuple[str, int]] = {}  # attempt -> (step, offset of its STARTED)
        self.triggers: dict[int, list[tuple[int, int]]] = defaultdict(list)  # run -> (epoch it ended, offset)
        # run -> (rollback, offset of its trigger)
        self.rollbacks: dict[int, list[tuple[StoredRollback, int]]] = defaultdict(list)
        self.stale: dict[int, list[str]] = defaultdict(list)  # run -> triggers that named another epoch
        self.approved: dict[str, list[tuple[int, int, int]]] = defaultdict(list)  # step -> (offset, epoch, until)
        self.began: dict[str, tuple[int, int, int]] = {}  # attempt -> offset, epoch and append time of its STARTED
        self.announced: list[tuple[int, str, str]] = []  # (offset, parent, child) of each CHILD_STARTED
        self.succeeded: dict[int, int] = {}  # run -> offset at which it succeeded
        self.parents: dict[int, tuple[str, int]] = {}  # child run -> (parent, offset of its CHILD_STARTED)
        self.opened: dict[str, int] = {}  # process -> offset at which it started or resumed its workflow
        # CHILD_STARTED offset -> (offset, as_of) of each CHILD_CLOSED
        self.answers: dict[int, list[tuple[int, int]]] = defaultdict(list)
        self.begun_dead: set[tuple[str, str]] = set()  # (step, owner) of undos that started while DEAD
        self.abandoned: dict[str, int] = {}  # step -> the first accepted report of success that left it out
        self.caught: set[str] = set()  # the steps without whose results a job has reported success
        self.sent_when_replaced: set[str] = set()  # attempts that began after another agent had taken over their run
        self._phases: dict[int, Phase] = {}
        self.policies: dict[int, Policy] = {}  # run -> the policy in its first STARTED
        self.seen: dict[int, list[Seen]] = defaultdict(list)  # run that has a policy -> all its events
        self.begun: set[int] = set()  # runs that began with a STARTED, not with a snapshot
        self.unrecoverable_runs: set[int] = set()  # runs that the processor cannot rebuild after records expired
        self.has_late_requests = False  # successes are prompt, and "absent" is provisional
        self.peak_undos: dict[str, int] = {}  # peak concurrent undos by tool; "" holds the total
        self._running_undos: dict[tuple[str, int, int], tuple[str, str]] = {}  # attempts started: tool and owner
        self._ended: set[tuple[str, int, int]] = set()
        self._undone: set[tuple[str, int]] = set()  # step and generation
        self._named: dict[str, set[tuple[object, ...]]] = defaultdict(set)  # step -> the dependencies of its attempts
        self._provisional: dict[str, int] = {}  # step -> the latest probe that has found nothing yet of its last send
        self._epochs: dict[int, int] = {}
        self._reached = reached
        self._ledger = ledger
        for record in ledger:
            self._apply(record)

    @property
    def ledger(self) -> list[StoredRecord]:
        """All records, including expired ones."""
        return self._ledger

    def runs(self, workflow_id: str) -> list[Workflow]:
        """Return the runs of a workflow id, oldest first."""
        return runs_of(self.machine, workflow_id)

    def has_workflow(self, step_id: str) -> bool:
        """Whether a step in the ledger belongs to a workflow run."""
        return any(w.find(step_id) is not None for w in self.runs(self.workflow_ids[step_id]))

    def workflow_of(self, step_id: str) -> Workflow:
        """Return the run that a step belongs to."""
        return next(w for w in self.runs(self.workflow_ids[step_id]) if w.find(step_id) is not None)

    def _apply(self, record: StoredRecord) -> None:
        apply_with_replays(self.machine, record, self._ledger, 0)
        event: LedgerEvent = decoded(record.value)  # type: ignore[assignment]
        workflow_id = (record.key or b"").decode()
        if isinstance(event, StepEvent):
            self._take_step(workflow_id, event, record.offset)
            if event.status is StepStatus.STARTED:
                self.began.setdefault(event.attempt, (record.offset, event.epoch, record.appended_at_ms))
        elif isinstance(event, UndoEvent):
            self._take_undo(event, record.offset)
        elif isinstance(event, Timeout) and event.step_id and event.armed_offset != NEVER_ARMED:
            for ended in [ended for ended in self._running_undos if ended[0] == event.step_id]:
                del self._running_undos[ended]
                self._ended.add(ended)
        elif isinstance(event, Resolution) and event.decision in (Decision.ABSENT, Decision.PRESENT):
            self._take_evidence(event, record)
        elif isinstance(event, Resolution) and event.decision is Decision.APPROVE:
            granted = (record.offset, -1 if event.step_epoch is None else event.step_epoch, event.expires_at_ms or 0)
            self.approved[event.step_id or ""].append(granted)
        elif isinstance(event, WorkflowEvent):
            self._take_workflow(workflow_id, event, record.offset)
        slots = self.machine._slots
        for slot in slots.of(record.key or b""):
            if slot.pending_replay is None:
                workflow = slots.hot(slot)
                if workflow.header.applied_to == record.offset and workflow.header.started_offset != NOWHERE:
                    self._record_state(workflow, event, record.offset)
                    if workflow.header.started_offset in self.policies:
                        seen = Seen(record.offset, record.appended_at_ms, event, workflow.header)
                        self.seen[workflow.header.started_offset].append(seen)

    def _take_evidence(self, event: Resolution, record: StoredRecord) -> None:
        step_id = event.step_id or ""
        if event.probe_number is not None and event.probe_number <= self._provisional.get(step_id, -1):
            return  # a repeated command's finding is left to the recheck, which is already planned
        if event.attempts and event.decision is Decision.ABSENT and PROVISIONAL in event.attributes:
            self._provisional[step_id] = event.probe_number or 0
        if event.decision is Decision.PRESENT and event.probe_number is not None and not event.attempts:
            self.found_early[step_id].append(record.offset)
        for attempt in event.attempts:
            self.outcome_offsets[step_id].setdefault(attempt, record.offset)
            if event.decision is Decision.PRESENT:
                self.present[step_id].append(record.offset)
            else:
                self.absent.setdefault(attempt, record.appended_at_ms)

    def _take_undo(self, event: UndoEvent, offset: int) -> None:
        attempt = (event.step_id, event.generation, event.attempt)
        if event.status is not UndoStatus.STARTED:
            self._ended.add(attempt)
            self._running_undos.pop(attempt, None)
            if event.status is UndoStatus.UNDONE:
                self._close(attempt[:2])
            return
        if all(event.owner != owner for _, owner, _ in self.undo_started[event.step_id]):  # skip duplicates
            self.undo_started[event.step_id].append((offset, event.owner, event.generation))
            if self._is_dead(event.step_id):
                self.begun_dead.add((event.step_id, event.owner))
        if attempt not in self._running_undos and (event.owner, event.step_id) not in self._reached:
            # the first owner keeps the attempt, even if a later one sends another undo of the batch
            self._ended.add(attempt)
        if attempt in self._ended or attempt[:2] in self._undone:
            return  # limits protect the service, so an undo that sent no request holds no slot
        self._running_undos.setdefault(attempt, (event.tool_name, event.owner))  # the first owner wins
        at_once = set(self._running_undos.values())  # a batch runs sequentially, even if all of it is STARTED
        of_tool = [owner for tool, owner in at_once if tool == event.tool_name]
        for tool, count in ((event.tool_name, len(of_tool)), ("", len({owner for _, owner in at_once}))):
            self.peak_undos[tool] = max(count, self.peak_undos.get(tool, 0))

    def _is_dead(self, step_id: str) -> bool:
        undos = (w.find(step_id) for w in self.runs(self.workflow_ids.get(step_id, "")))
        return any(step.undo.state is _DEAD for step in undos if step is not None and step.undo is not None)

    def _close(self, undo: tuple[str, int]) -> None:
        """Free the concurrency slots of all attempts of a completed undo.

        A callback or a delayed compensator can complete an older attempt. A newer attempt that has yet to start then
        does nothing. One that is already running continues without a slot, at most until its lease ends.
        """
        self._undone.add(undo)
        for attempt in [each for each in self._running_undos if each[:2] == undo]:
            del self._running_undos[attempt]

    def _take_workflow(self, workflow_id: str, event: WorkflowEvent, offset: int) -> None:
        if event.status is WorkflowStatus.STARTED:
            self.opened.setdefault(event.instance, offset)
            if event.policy:
                self.policies[offset] = decode_policy(event.policy)
        if event.status is WorkflowStatus.ROLLBACK_REQUESTED and event.writer is not Party.AGENT:
            self.asked.add(workflow_id)
            if event.writer is Party.PERSON and event.workflow_offset != NOWHERE:
                self.operator_rollbacks.append((workflow_id, event.workflow_offset))
        elif event.status is WorkflowStatus.CHILD_STARTED and not event.detached:
            self.announced.append((offset, workflow_id, event.child_workflow_id or ""))
        elif event.status is WorkflowStatus.STARTED and event.parent_workflow_id and not event.detached:
            announced = (event.parent_workflow_id, int_attribute(event, CHILD_STARTED_OFFSET))
            is_new = any(w.header.started_offset == offset for w in self.runs(workflow_id))
            if is_new and announced not in self.parents.values():  # a duplicate after the grace period starts no child
                self.parents.setdefault(offset, announced)
        elif event.status is WorkflowStatus.CHILD_CLOSED:
            self.answers[int_attribute(event, CHILD_STARTED_OFFSET)].append((offset, int_attribute(event, AS_OF)))

    def _take_step(self, workflow_id: str, event: StepEvent, offset: int) -> None:
        step_id = event.step_id
        if event.status in ENDS:
            self.outcome_offsets[step_id].setdefault(event.attempt, offset)
        if event.status is StepStatus.SUCCEEDED:
            self.present[step_id].append(offset)
        if event.status is not StepStatus.STARTED:
            return
        self.steps.setdefault(forward_key(step_id), step_id)
        self.workflow_ids.setdefault(step_id, workflow_id)
        self.started.setdefault(step_id, offset)
        self.declared.setdefault(step_id, frozenset(event.after))
        if event.attempt in self.attempted:  # a duplicate record
            return
        self.attempted[event.attempt] = (step_id, offset)
        self._provisional.pop(step_id, None)  # the probes of a new send are numbered from 0 again
        if not self.present[step_id]:  # resending a call that took effect has no new effect
            self.starts[step_id].append((event.epoch, offset))
            named = (event.uses, event.touches, event.after)
            if event.writer is Party.AGENT and named not in self._named[step_id]:
                self._named[step_id].add(named)
                self.positions[step_id] = offset

    def _record_state(self, workflow: Workflow, event: LedgerEvent, offset: int) -> None:
        header = workflow.header
        if header.started_offset == offset:
            self.begun.add(offset)
        is_send = isinstance(event, StepEvent) and self.attempted.get(event.attempt) == (event.step_id, offset)
        if is_send and event.writer is Party.AGENT and not event.attempt.startswith(f"{header.lease.instance}/"):
            self.sent_when_replaced.add(event.attempt)
        was_running = self._phases.get(header.started_offset) is Phase.RUNNING
        self._phases[header.started_offset] = header.phase
        if was_running and header.phase in (Phase.FINISHING, Phase.SUCCEEDED):
            for step_id in steps_in(event.attributes, ABANDONED):
                self.abandoned.setdefault(step_id, offset)
            if header.job.retry_within_ms:
                self.caught.update(steps_in(event.attributes, UNANSWERED))
            if header.chat.keeps_finished and isinstance(event, Timeout):  # its agent is gone, and has named none
                for step in workflow.steps:
                    if not (self.present[step.step_id] or self.is_rolled_back(workflow, step.step_id)):
                        self.abandoned.setdefault(step.step_id, offset)
        if header.phase is Phase.SUCCEEDED:
            self.succeeded.setdefault(header.started_offset, offset)
        if header.epoch != self._epochs.get(header.started_offset, 0):
            self._epochs[header.started_offset] = header.epoch
            if _names_another(event, header.epoch - 1):
                message = f"a {event.status if isinstance(event, WorkflowEvent) else event.kind} of epoch {event.epoch}"
                self.stale[header.started_offset].append(f"{message} ended epoch {header.epoch - 1}")
            is_parents = isinstance(event, WorkflowEvent) and event.writer is Party.PARENT
            is_not_started = header.parent_link is not None and header.parent_link.is_placeholder
            if event.attributes.get(UNDO_REQUEST) == CONFIRM:  # `undo_requests.py` checks that it was allowed
                self.confirmed.append(Seen(offset, self._ledger[offset].appended_at_ms, event, header))
                self.asked.add(header.workflow_id)
            elif is_parents and not is_not_started and header.started_offset not in self.parents:
                self.stale[header.started_offset].append("a parent rolled it back, although it is detached")
            self.triggers[header.started_offset].append((header.epoch - 1, offset))
            if header.rollbacks:
                self.rollbacks[header.started_offset].append((header.rollbacks[-1], offset))
        if not header.rollbacks and header.started_offset not in self.dead:
            return  # nothing is to be undone
        if isinstance(event, Resolution) and event.decision is Decision.ACCEPT_LOSS:
            decided = workflow.find(event.step_id or "")
            if decided is not None and decided.undo is not None and decided.undo.state is UndoState.LOSS:
                if decided.undo.over_offset == offset and not {DESTROYED_NOTHING, IN_ADVANCE} & event.attributes.keys():
                    self.kept_others.setdefault(decided.step_id, offset)
                self._lost.setdefault(decided.step_id, offset)
        dead = [step.step_id for step in workflow.steps if step.undo is not None and step.undo.state is _DEAD]
        kept = self.dead[header.started_offset]
        if not kept or kept[-1][1] != dead:
            kept.append((offset, dead))

    def position_of(self, step_id: str) -> int:
        """Return a step's position in the undo order."""
        return self.positions.get(step_id, self.started[step_id])

    def epoch_of(self, reference: str) -> int:
        """Return the epoch in which the step of an effect was first started."""
        return self.starts[self.steps[reference]][0][0]

    def is_in_rollback(self, rollback: StoredRollback, step_id: str, as_of: float = math.inf) -> bool:
        """Whether a rollback includes a step: it started in an ended epoch, after the savepoint if there is one."""
        if rollback.final and rollback.offset == NOWHERE:
            return True
        return any(
            as_of >= at > rollback.offset and (rollback.final or epoch <= rollback.epoch)
            for epoch, at in self.starts[step_id]
        )

    def is_marked_step(self, workflow: Workflow, step_id: str) -> bool:
        return self.is_rolled_back(workflow, step_id) or self.is_undone_alone(workflow, step_id)

    def is_rolled_back(self, workflow: Workflow, step_id: str) -> bool:
        return any(self.is_in_rollback(rollback, step_id) for rollback in workflow.header.rollbacks)

    def is_undone_alone(self, workflow: Workflow, step_id: str) -> bool:
        """Whether the state machine chose to undo an abandoned step. `invariants.py` checks that choice."""
        step = workflow.find(step_id)
        return step_id in self.abandoned and step is not None and step.abandonment.undone_alone

    def was_marked(self, run_offset: int, step_id: str, offset: int) -> bool:
        """Whether, before `offset`, a step was marked for compensation by a rollback or by being abandoned."""
        if self.abandoned.get(step_id, offset) < offset and self.is_undone_alone(self.workflow_of(step_id), step_id):
            return True
        return any(
            at < offset and self.is_in_rollback(rollback, step_id) for rollback, at in self.rollbacks[run_offset]
        )

    def is_held_up(self, workflow: Workflow, offset: int) -> bool:
        """Whether the step at `offset` waits for an operator's decision on a later step.

        Either the policy halts there, or the later step is an agent's own undo whose outcome is unknown.
        """
        contracts = (workflow.contract_of(step) for step in workflow.steps)
        undoing = {contract.undo.agent_tool for contract in contracts if contract is not None and contract.undo}
        return any(
            self.halts(workflow, step.step_id)
            or (step.tool_name in undoing and call_status(step) is CallStatus.UNKNOWN)
            for step in workflow.steps
            if step.first_offset > offset and step.undo is not None and step.undo.state is _DEAD
        )

    def halts(self, workflow: Workflow, step_id: str) -> bool:
        """Whether the policy halts the undos of a step's dependencies while the step waits for an operator."""
        policy, step = self.policies.get(workflow.header.started_offset), workflow.find(step_id)
        if policy is None or step is None:
            return False
        is_irreversible = step.effect is Effect.IRREVERSIBLE
        return (policy.before_irreversible if is_irreversible else policy.around_waiting) is Around.HALT

    def holds_its_bases(self, workflow: Workflow, step_id: str) -> bool:
        """Whether the default applies to a step: while it cannot be undone, the calls that it relies on stay."""
        policy, step = self.policies.get(workflow.header.started_offset, Policy()), workflow.find(step_id)
        around = policy.before_irreversible if step.effect is Effect.IRREVERSIBLE else policy.around_waiting
        return around is None and workflow.header.rules >= RULES_OF_1_0

    def list_holders(self, workflow: Workflow, offset: int) -> set[str]:
        """Return the steps that, at `offset`, waited for an operator or had been kept with their bases."""
        lost = (step_id for step_id, at in self.kept_others.items() if at <= offset and workflow.find(step_id))
        return {*self.waiting_at(workflow.header.started_offset, offset), *lost}

    def waiting_at(self, run_offset: int, offset: int) -> frozenset[str]:
        """Return the steps that were waiting for an operator at `offset`."""
        return frozenset(next((dead for at, dead in reversed(self.dead[run_offset]) if at <= offset), ()))

    def given_up_at(self, run_offset: int, offset: int) -> frozenset[str]:
        """Return the steps that were DEAD or accepted as lost at any time up to `offset`. They block no undo."""
        found = {step_id for step_id, at in self._lost.items() if at <= offset}
        for at, dead in self.dead[run_offset]:
            if at <= offset:
                found.update(dead)
        return frozenset(found)

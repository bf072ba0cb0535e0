"""The work that a fast path skips would have had no effect, for any events in any order."""

from __future__ import annotations

import itertools

import pytest
from hypothesis import given
from hypothesis import strategies as st
from tests.support.call_counter import Calls
from tests.support.event_samples import CONTRACTS, START, Sample, ledger_of, partition, returning_stories, stories
from tests.support.partition_ledger import Entry, Ledger, contract_of

from amends.processors.aggregate.workflow import Workflow
from amends.processors.model.idle_gaps import IdleGaps
from amends.processors.model.messages import LedgerRecord
from amends.processors.output.outbox import command_name
from amends.processors.planning.compensation_plan import plan
from amends.processors.planning.timeouts import armed_timers, soonest_ms
from amends.processors.state_machine.partition import Partition
from amends.schemas.commands import Command, UndoCommand
from amends.schemas.contract import Contract
from amends.schemas.facts import LedgerEvent, StepEvent, StepStatus, TimeoutKind, WorkflowEvent, WorkflowStatus
from amends.schemas.serialization.codec import encode

REPEAT_MS = 1_000


def held(machine: Partition) -> Workflow:
    found = machine.workflow("w")
    assert found is not None
    return found


def names_of(command: Command) -> list[tuple[object, ...]]:
    """Return the names under which the outbox remembers a sent command."""
    if isinstance(command, UndoCommand):
        return [(entry.step_id, entry.generation, entry.attempt) for entry in command.entries]
    return [command_name(command)]


def check_plans(samples: list[Sample]) -> None:
    machine, fresh = partition(), dict[tuple[object, ...], int]()
    for record in ledger_of(samples):
        machine.apply_record(record)
        workflow, now_ms = held(machine), record.appended_at_ms
        whole = plan(workflow, record.offset, now_ms).commands
        due = [command for command in whole if fresh.get(command_name(command), 0) <= now_ms]
        found = plan(workflow, record.offset, now_ms, fresh=fresh)
        assert [c for c in found.commands if fresh.get(command_name(c), 0) <= now_ms] == due
        for command in due:
            fresh |= dict.fromkeys(names_of(command), now_ms + REPEAT_MS)


@given(stories())
def test_a_plan_omits_only_the_undos_that_were_already_commanded(samples: list[Sample]) -> None:
    check_plans(samples)


@given(returning_stories())
def test_a_plan_with_savepoints_omits_only_the_undos_that_were_already_commanded(samples: list[Sample]) -> None:
    check_plans(samples)


@given(returning_stories())
def test_the_next_timeout_is_the_soonest_of_all_that_are_armed(samples: list[Sample]) -> None:
    machine, idle_gaps = partition(), IdleGaps()
    for record in ledger_of(samples):
        machine.apply_record(record)
        idle_gaps.record(record.appended_at_ms)
        workflow, now_ms = held(machine), record.appended_at_ms
        timers = list(armed_timers(workflow, idle_gaps, now_ms))
        assert soonest_ms(workflow, idle_gaps, now_ms, {}) == min((timer.due_ms for timer in timers), default=None)
        again: dict[tuple[object, ...], int] = {timer.name: timer.due_ms + 500 for timer in timers[:1]}
        proposed = min((again.get(timer.name, timer.due_ms) for timer in timers), default=None)
        assert soonest_ms(workflow, idle_gaps, now_ms, again) == proposed


@given(st.one_of(stories(), returning_stories()))
def test_skipping_quiet_workflows_changes_no_output(samples: list[Sample]) -> None:
    skipping, examining = partition(), partition()
    for record in ledger_of(samples):
        for machine in (skipping, examining):
            machine.apply_record(record)
        held(examining).is_quiet = False
        now_ms = record.appended_at_ms
        assert skipping.outputs(now_ms) == examining.outputs(now_ms)
        assert skipping.next_due_ms() == examining.next_due_ms()


def rebuild(workflow: Workflow) -> Workflow:
    made = Workflow(workflow.header, workflow.contracts)
    made.steps = list(workflow.steps)
    made.reindex()
    return made


@given(returning_stories(), st.lists(st.integers(-9_000, 40_000), min_size=1))
def test_incremental_state_equals_recomputed_state_for_any_clock(samples: list[Sample], clocks: list[int]) -> None:
    machine, idle_gaps, fresh = partition(), IdleGaps(), dict[tuple[object, ...], int]()
    for record, ahead_ms in zip(ledger_of(samples), itertools.cycle(clocks), strict=False):
        machine.apply_record(record)
        idle_gaps.record(record.appended_at_ms)
        workflow, now_ms = held(machine), record.appended_at_ms + ahead_ms
        rebuilt = rebuild(workflow)
        kept, found = (plan(w, record.offset, now_ms, fresh=fresh) for w in (workflow, rebuilt))
        assert (kept.commands, kept.wake_at_ms) == (found.commands, found.wake_at_ms)
        for at_ms in (record.appended_at_ms, now_ms):  # the ledger's time, and the processor's
            assert set(armed_timers(workflow, idle_gaps, at_ms)) == set(armed_timers(rebuilt, idle_gaps, at_ms))
            assert soonest_ms(workflow, idle_gaps, at_ms, {}) == soonest_ms(rebuild(rebuilt), idle_gaps, at_ms, {})
        for command in kept.commands:
            if fresh.get(command_name(command), 0) <= now_ms:
                fresh |= dict.fromkeys(names_of(command), now_ms + REPEAT_MS)


def calls_per_event(contract: Contract, unknown: int) -> float:
    """Return the average function calls per event, in a rollback with `unknown` unknown steps."""

    def event(number: int, status: StepStatus) -> StepEvent:
        started = status is StepStatus.STARTED
        return StepEvent(
            "w",
            f"s{number}",
            "p1",
            0,
            status,
            contract.tool_name,
            side_effect_classification=contract.effect,
            contract=encode(contract) if started else None,
        )

    events: list[LedgerEvent] = [START]
    for number in range(unknown):
        events += [event(number, StepStatus.STARTED), event(number, StepStatus.UNKNOWN)]
    events.append(WorkflowEvent("w", 0, WorkflowStatus.FAILED))
    events += [event(number % unknown, StepStatus.UNKNOWN) for number in range(40)]
    records = ledger_of([Sample(event, 1) for event in events])
    machine, calls, late_ms = partition(), Calls(), 20_000  # by then all have settled

    def serve(record: LedgerRecord) -> None:
        machine.apply_record(record)
        machine.outputs(record.appended_at_ms + late_ms)
        machine.timeouts(record.appended_at_ms + late_ms)

    for record in records[:-20]:
        machine.apply_record(record)
    for record in records[-20:-10]:
        serve(record)
    with calls.counted():
        for record in records[-10:]:
            serve(record)
    return calls.made / 10


@pytest.mark.parametrize("contract", CONTRACTS[:4], ids=lambda contract: contract.tool_name)
def test_an_event_costs_the_same_with_ten_unknown_steps_and_with_a_thousand(contract: Contract) -> None:
    few, many = calls_per_event(contract, 10), calls_per_event(contract, 1_000)
    assert many < few * 1.5 + 50, f"function calls per event rose from {few:g} to {many:g}"


def test_a_step_that_left_reconciliation_unnoticed_does_not_crash_the_partition() -> None:
    """Timers are computed outside the code that turns an exception into an incident, so they must not raise."""
    ledger = Ledger()
    ledger.start()
    ledger.started("x", contract_of("x"))
    ledger.ended("x", StepStatus.UNKNOWN)
    ledger.report(WorkflowStatus.SUCCEEDED)
    workflow, idle_gaps, now_ms = held(ledger.partition), IdleGaps(), ledger.now_ms
    assert [timer.name[0] for timer in armed_timers(workflow, idle_gaps, now_ms)] == [TimeoutKind.RECONCILIATION]
    workflow.unsure.clear()
    assert not list(armed_timers(workflow, idle_gaps, now_ms))
    assert soonest_ms(workflow, idle_gaps, now_ms, {}) is None


def test_a_reconciliation_timeout_is_proposed_once_however_far_the_processor_lags() -> None:
    ledger, unknown, lag_ms = Ledger(), 20, 1_000
    ledger.start()
    for number in range(unknown):
        ledger.started(f"s{number}", contract_of("call"))
        ledger.ended(f"s{number}", StepStatus.UNKNOWN)
        ledger.now_ms += 20  # stagger the timeouts, so that earlier ones are still waiting to be applied
    ledger.report(WorkflowStatus.FAILED)
    waiting: list[bytes | None] = []
    proposed = 0
    for tick in range(60):
        ledger.now_ms += 20
        if waiting and tick % 3 == 0:  # apply one while the others are in flight
            entry = Entry(len(ledger.entries), ledger.now_ms, b"w", waiting.pop(0))
            ledger.entries.append(entry)
            ledger.partition.apply_record(entry)
        ledger.partition.outputs(ledger.now_ms + lag_ms)  # wall-clock time
        made = ledger.partition.timeouts(ledger.now_ms)  # ledger time
        waiting += [timeout.value for timeout in made]
        proposed += len(made)
    assert proposed == unknown

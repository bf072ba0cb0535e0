"""The state machine skips work for healthy workflows, chains and commanded undos, but only when it cannot matter."""

from dataclasses import replace

import pytest
from tests.support import plan_builders
from tests.support.call_counter import Calls
from tests.support.partition_ledger import LEASE_MS, Ledger, contract_of

from amends.processors.aggregate import workflow as aggregate
from amends.processors.aggregate.coverage_index import NO_COVERAGE, CoverageIndex
from amends.processors.aggregate.workflow import Workflow
from amends.processors.planning.compensation_plan import COMMANDED_MAX
from amends.schemas.attributes.calls import FENCE, RESOLVE
from amends.schemas.attributes.workflows import PAUSED
from amends.schemas.commands import StatusRecord
from amends.schemas.contract import Idempotency
from amends.schemas.facts import StepStatus, UndoStatus, WorkflowEvent, WorkflowStatus
from amends.schemas.rules.data_flow import RULES

BOOK = contract_of("book", undo=Idempotency.NATURAL, probe=True)


def healthy():
    ledger = Ledger()
    ledger.start()
    ledger.did("first", BOOK)
    return ledger


def heartbeat(ledger, **attributes):
    ledger.append(WorkflowEvent("w", 0, WorkflowStatus.HEARTBEAT, attributes=attributes))


def pause_and_call(ledger):
    heartbeat(ledger, **{PAUSED: "lunch"})
    ledger.now_ms += 100
    ledger.did("second", BOOK)  # extends the pause, whose end is in the status record


def ask_for_an_outcome(ledger):
    ledger.started("second", BOOK)
    heartbeat(ledger, **{RESOLVE: "second"})
    ledger.ended("second", StepStatus.SUCCEEDED)


NEWS = {
    "a fenced call": lambda ledger: ledger.started("second", BOOK, attributes={FENCE: "strict"}),
    "a duplicate id": lambda ledger: ledger.start(),
    "a contradiction": lambda ledger: ledger.ended("first", StepStatus.FAILED),
    "a call without approval": lambda ledger: ledger.started("second", replace(BOOK, approval_ms=1_000)),
    "an unreadable record": lambda ledger: ledger.append(None, raw=b"nonsense", key=b"w"),
    "a failure": lambda ledger: ledger.report(WorkflowStatus.FAILED),
    "a success": lambda ledger: ledger.report(WorkflowStatus.SUCCEEDED),
    "a pause": pause_and_call,
    "a question": ask_for_an_outcome,
}


@pytest.mark.parametrize("news", NEWS)
def test_a_quiet_workflow_sends_what_an_examined_one_sends(news, monkeypatch):
    quiet = healthy()
    assert quiet.workflow.is_quiet
    NEWS[news](quiet)
    monkeypatch.setattr(Workflow, "is_healthy", False)
    examined = healthy()
    assert not examined.workflow.is_quiet
    NEWS[news](examined)
    assert len(quiet.of(StatusRecord)) > 1
    assert quiet.raw == examined.raw
    assert quiet.partition.next_due_ms() == examined.partition.next_due_ms()


def test_the_leases_of_a_quiet_workflow_are_armed_and_renewed():
    ledger = healthy()
    ledger.now_ms += 100
    ledger.started("second", BOOK, lease_ms=500)
    assert ledger.partition.next_due_ms() == ledger.now_ms + 500
    ledger.ended("second", StepStatus.SUCCEEDED)
    assert ledger.workflow.is_quiet
    assert ledger.partition.next_due_ms() == ledger.now_ms + LEASE_MS


def test_a_quiet_workflow_is_rolled_back_when_its_agent_goes_silent():
    ledger = healthy()
    ledger.wait(3 * LEASE_MS, until=lambda: bool(ledger.commanded()))
    assert ledger.commanded() == [[("first", 0, 0)]]


@pytest.mark.parametrize(
    ("uses", "expected"),
    [
        ([(), (), ()], [["c", "b", "a"]]),
        ([(), ("x-1",), ("y-1",)], [["c"], ["b"]]),
        ([("x-1",), ("y-1",), ()], [["c", "b", "a"]]),
    ],
)
@pytest.mark.parametrize("chain_max", [0, aggregate.STEPS_MAX])
def test_a_chain_replaces_the_graph_only_if_no_step_declares_resources(uses, expected, chain_max, monkeypatch):
    monkeypatch.setattr(aggregate, "STEPS_MAX", chain_max)
    ledger = plan_builders.ledger()
    ledger.start()
    for step, named in zip("abc", uses, strict=True):
        plan_builders.did(ledger, step, named)
    plan_builders.fail(ledger)
    assert plan_builders.commanded(ledger) == expected
    assert ledger.workflow.is_in_one_order == (chain_max > 0 and not any(uses))


def test_the_shared_coverage_index_stays_empty():
    ledger = plan_builders.ledger()
    ledger.start()
    plan_builders.did(ledger, "a", ["x-1"], ["made-1"], contract=replace(BOOK, undo=replace(BOOK.undo, covers=("b",))))
    plan_builders.did(ledger, "b", ["made-1"])
    plan_builders.fail(ledger)
    assert ledger.workflow.coverage.is_used
    assert (NO_COVERAGE.is_used, NO_COVERAGE._users) == (False, CoverageIndex()._users)


def call(ledger, number, *, epoch=0, is_chained=True):
    uses = (f"id-{number - 1}" if is_chained else f"own-{number}",)
    ledger.started(f"s{number}", BOOK, epoch=epoch, data_flow=RULES, uses=uses, undo_arguments=b'{"n":%d}' % number)
    ledger.ended(f"s{number}", StepStatus.SUCCEEDED, epoch=epoch, data_flow=RULES, makes=(f"id-{number}",))


def long_workflow(steps, *, is_chained=True):
    ledger = Ledger()
    ledger.start()
    ledger.savepoint("start")
    for number in range(steps):
        call(ledger, number, is_chained=is_chained)
    return ledger


def test_the_rest_of_a_long_workflows_batch_is_repeated_when_due():
    steps = 2 * COMMANDED_MAX
    ledger = long_workflow(steps)
    ledger.report(WorkflowStatus.FAILED)
    ledger.undone(f"s{steps - 1}")
    assert len(ledger.commanded()) == 1
    assert ledger.partition.next_due_ms() == ledger.now_ms + ledger.config.command_repeat_ms
    ledger.wait(ledger.config.command_repeat_ms)
    assert [batch[0] for batch in ledger.commanded()[1:]] == [(f"s{steps - 2}", 0, 0)]


def test_a_long_workflow_commands_a_retry_without_waiting_for_the_repeat():
    steps = 2 * COMMANDED_MAX
    ledger = long_workflow(steps)
    ledger.report(WorkflowStatus.FAILED)
    ledger.undo(f"s{steps - 1}", UndoStatus.STARTED)
    ledger.undo(f"s{steps - 1}", UndoStatus.RELEASED)
    assert ledger.commanded()[-1][0] == (f"s{steps - 1}", 0, 1)


def count_calls(steps, scenario):
    """Return how many functions are called for three more calls or undos of a workflow with this many steps."""
    ledger, calls = long_workflow(steps, is_chained=scenario != "parallel undos"), Calls()
    if scenario == "calls after a savepoint rollback":
        ledger.undo_to("start")
    elif scenario != "calls":
        ledger.report(WorkflowStatus.FAILED)
    with calls.counted():
        for number in range(3):
            if scenario.endswith("undos"):
                ledger.undone(f"s{steps - 1 - number}")
            else:
                call(ledger, steps + number, epoch=ledger.workflow.header.epoch)
    return calls.made


@pytest.mark.slow
@pytest.mark.parametrize("scenario", ["calls", "calls after a savepoint rollback", "chained undos", "parallel undos"])
def test_the_cost_of_an_event_does_not_grow_with_the_workflow(scenario):
    short, medium, long = (count_calls(steps, scenario) for steps in (10, 100, 1_000))
    assert long < 1.1 * medium
    assert long < 2 * short  # a short rollback does not consult the dependency graph after each event

"""Concurrency and rate limits across the workflows of a partition, and which undos have to wait."""

from __future__ import annotations

import gc
import tracemalloc
from collections import Counter
from collections.abc import Callable
from dataclasses import replace
from functools import partial
from typing import Any

import pytest
from tests.support.fresh_process import in_fresh_process
from tests.support.partition_ledger import Ledger, contract_of
from tests.unit.processors.throttling.rollback_builders import BREAKER, TOOL, ledger_of, start_rollback

from amends.processors.model.config import BreakerConfig, PartitionConfig
from amends.processors.throttling.limits import SLOW_START_PERMITS
from amends.schemas.attributes.decisions import BREAKER_RESET_TOOL
from amends.schemas.commands import DeadLetter, Incident, StatusRecord, UndoCommand
from amends.schemas.contract import Around, Idempotency
from amends.schemas.facts import (
    ACCEPTED,
    CHANGED_SINCE,
    Decision,
    Failure,
    Party,
    Resolution,
    ShownUndo,
    StepStatus,
    UndoEvent,
    UndoStatus,
    WorkflowEvent,
    WorkflowStatus,
)
from amends.schemas.keys import breaker_reset_key
from amends.schemas.policy import Policy, encode_policy
from amends.schemas.rules.data_flow import RULES, id_digest
from amends.schemas.rules.incident_decisions import BREAKER_OPEN
from amends.schemas.serialization.codec import encode

OTHER = contract_of("book", attempts_max=3)


class Remote:
    """Carries out what was commanded, each attempt once, as compensators do."""

    def __init__(self, ledger: Ledger) -> None:
        self._ledger = ledger
        self._seen = 0
        self._done = set[tuple[str, int, int]]()
        self.broken = set[str]()
        self.calls: Counter[str] = Counter()

    def work(self) -> int:
        """Carry out what came since the last time; return how many undos that were."""
        ledger, count = self._ledger, 0
        commands = ledger.of(UndoCommand)
        for command in commands[self._seen :]:
            ledger.workflow_id = command.workflow_id
            for entry in command.entries:
                name = (entry.step_id, entry.generation, entry.attempt)
                if name in self._done:
                    continue
                self._done.add(name)
                count += 1
                self.calls[entry.tool_name] += 1
                undo = partial(ledger.undo, entry.step_id, generation=entry.generation, attempt=entry.attempt)
                undo(UndoStatus.STARTED, lease_ms=30_000)
                if entry.tool_name in self.broken:
                    undo(UndoStatus.FAILED, retryable=True)
                    break
                undo(UndoStatus.UNDONE)
        self._seen = len(commands)
        return count

    def work_off(self) -> None:
        while self.work():
            pass

    def drain(self, *, within_ms: int = 600_000) -> None:
        end_ms = self._ledger.now_ms + within_ms
        while self._ledger.now_ms < end_ms:
            self.work_off()
            due_ms = self._ledger.partition.next_due_ms()
            if due_ms is None or not any_open(self._ledger):
                return
            self._ledger.wait(max(1, min(due_ms - self._ledger.now_ms, 1_000)))


def undos_under_way(ledger, tool):
    """Return the number of a tool's undos that have been commanded and have not ended."""
    return ledger.partition._admission._tool(tool, None).taken


def any_open(ledger: Ledger) -> bool:
    return ledger.partition.open_workflows() > 0


def phases(ledger: Ledger) -> Counter[str]:
    last = {status.workflow_id: status.phase.value for status in ledger.of(StatusRecord)}
    return Counter(last.values())


def breaker_incidents(ledger: Ledger) -> list[Incident]:
    return [incident for incident in ledger.of(Incident) if incident.kind == BREAKER_OPEN]


# --- a broken tool ----------------------------------------------------------------------------------------------------


def with_a_broken_tool(workflows: int) -> tuple[Ledger, Remote]:
    """Return a ledger with so many rollbacks, each with a `pay` to undo, and a service that refuses."""
    ledger = ledger_of()
    remote = Remote(ledger)
    remote.broken.add("pay")
    for number in range(workflows):
        start_rollback(ledger, f"w{number}")
    return ledger, remote


@pytest.mark.failure_case("C35")
def test_a_broken_tool_opens_its_breaker_and_one_incident_and_all_undos_finish_once_it_is_fixed() -> None:
    ledger, remote = with_a_broken_tool(500)
    for _ in range(60):
        remote.work()
        ledger.wait(1_000)
    assert remote.calls["pay"] <= SLOW_START_PERMITS + 20  # the first, then one at a time, ever more seldom
    assert ledger.of(DeadLetter) == []
    assert {incident.kind for incident in ledger.of(Incident)} == {BREAKER_OPEN}
    assert len({incident.incident_id for incident in ledger.of(Incident)}) == 1
    assert len(breaker_incidents(ledger)) < 12
    remote.broken.clear()
    remote.drain()
    assert phases(ledger) == {"COMPENSATED": 500}
    assert breaker_incidents(ledger)[-1].state.value == "CLOSED"


@pytest.mark.failure_case("C35")
def test_a_broken_tool_holds_up_no_other_of_its_lane() -> None:
    ledger = ledger_of()
    remote = Remote(ledger)
    remote.broken.add("pay")
    for number in range(100):
        start_rollback(ledger, f"p{number}", TOOL)
        start_rollback(ledger, f"b{number}", OTHER)
    for _ in range(10):
        remote.work()
        ledger.wait(100)
    assert remote.calls["book"] == 100
    assert phases(ledger)["COMPENSATED"] == 100


def test_a_batch_ends_before_a_tool_whose_breaker_is_open() -> None:
    ledger = ledger_of()
    remote = Remote(ledger)
    remote.broken.add("pay")
    for number in range(BREAKER.failures):
        start_rollback(ledger, f"w{number}")
    remote.work()
    start_rollback(ledger, "both", TOOL, OTHER)  # the booking is undone first, then the payment
    assert ledger.commanded()[-1] == [("both.book", 0, 0)]
    remote.work()
    assert ledger.commanded()[-1] == [("both.book", 0, 0)]


def test_after_the_pause_one_undo_is_tried_and_no_other_until_it_ended() -> None:
    ledger, remote = with_a_broken_tool(50)
    remote.work_off()
    assert ledger.partition.breaker("pay").is_open
    before = len(ledger.commanded())
    ledger.wait(4_000)
    assert len(ledger.commanded()) == before + 1
    remote.work()
    assert len(ledger.commanded()) == before + 1
    assert ledger.partition.breaker("pay").pauses == 2


@pytest.mark.parametrize("dies", [False, True])
@pytest.mark.parametrize("grace_ms", [10_000, 10_000_000], ids=["forgotten", "held"])
def test_an_operators_retry_in_an_evicted_workflow_resets_the_tools_breaker(grace_ms: int, dies: bool) -> None:
    """Seen by the simulation (seeds 1211275, 1259960): what was first applied by a pass no breaker heard."""
    ledger = Ledger(PartitionConfig(grace_ms=grace_ms, breaker=BreakerConfig(1, 100_000, 100_000, 200_000)))
    started = ledger.start(lease_ms=10_000_000)
    ledger.did("pay", TOOL)
    ledger.report(WorkflowStatus.FAILED)
    ledger.undo("pay", UndoStatus.STARTED)
    ledger.undo("pay", UndoStatus.FAILED, retryable=True)
    ledger.resolve("pay", Decision.ACCEPT_LOSS, writer=Party.PERSON, version=0)
    assert ledger.partition.breaker("pay").is_open
    ledger.now_ms += 20_000
    start_rollback(ledger, "other", OTHER)
    assert (ledger.partition.workflow("w") is None) is (grace_ms == 10_000)
    ledger.replays = False
    ledger.workflow_id = "w"
    ledger.started("pay", TOOL, attempt="p2", workflow_offset=started)  # a late effect, whose undo is given up on
    ledger.ended("pay", StepStatus.SUCCEEDED, attempt="p2", workflow_offset=started)
    ledger.undo("pay", UndoStatus.STARTED, generation=1, workflow_offset=started)
    ledger.undo("pay", UndoStatus.FAILED, generation=1, retryable=False, workflow_offset=started)
    ledger.append(Resolution("w", Decision.RETRY, Party.PERSON, "ann", step_id="pay", workflow_offset=started))
    if dies:
        ledger.crash()
    ledger.replay()
    mended = ledger.partition.breaker("pay")
    assert (mended.mended_by, mended.retry_at_ms) == ("ann", ledger.now_ms)
    ledger.checkpoint()
    ledger.crash()
    ledger.replay()
    assert ledger.partition.breaker("pay") == mended


def test_a_trial_undo_is_retried_when_an_older_attempts_outcome_reopens_the_breaker() -> None:
    """Seen by the simulation (seed 1003932): it waited for the undo that had been let through, that is, for itself."""
    ledger = Ledger(PartitionConfig(breaker=BreakerConfig(1, 4_000, 8_000, 10_000)))
    start_rollback(ledger, "w", TOOL)
    ledger.undo("w.pay", UndoStatus.STARTED)
    ledger.undo("w.pay", UndoStatus.FAILED, retryable=True)
    assert ledger.partition.breaker("pay").is_open
    ledger.wait(5_000)
    assert ledger.commanded()[-1] == [("w.pay", 0, 1)]
    ledger.undo("w.pay", UndoStatus.STARTED, attempt=1)
    taken = UndoEvent("w", "w.pay", 0, 1, UndoStatus.UNKNOWN, "o", error=Failure(ACCEPTED, "202"))
    ledger.append(taken)
    ledger.wait(3_000)
    assert ledger.commanded()[-1] == [("w.pay", 0, 2)]  # and nobody has begun it
    ledger.undo("w.pay", UndoStatus.FAILED, retryable=True, attempt=1)  # the remote will not do it after all
    count = len(ledger.commanded())
    ledger.wait(3_500)
    assert len(ledger.commanded()) == count
    due_ms = ledger.partition.next_due_ms()
    assert due_ms == ledger.partition.breaker("pay").retry_at_ms
    ledger.wait(due_ms - ledger.now_ms)
    assert len(ledger.commanded()) == count + 1
    ledger.undo("w.pay", UndoStatus.STARTED, attempt=2)
    ledger.undo("w.pay", UndoStatus.UNDONE, attempt=2)
    assert ledger.phase == "COMPENSATED"
    assert ledger.partition._admission.waiting() == 0


def test_once_it_works_again_undos_go_on_a_few_at_a_time() -> None:
    ledger, remote = with_a_broken_tool(200)
    remote.work_off()
    remote.broken.clear()
    ledger.wait(1_100)
    sizes: list[int] = []
    while (count := remote.work()) and sum(sizes) < 100:
        sizes.append(count)
    assert sizes[0] == 1
    assert sizes[1] <= 2
    assert sizes[2] <= 4


def test_a_breaker_survives_a_restart_of_the_processor() -> None:
    ledger, remote = with_a_broken_tool(50)
    remote.work()
    opened = ledger.partition.breaker("pay")
    before = len(ledger.commanded())
    for checkpoint in (True, False):
        ledger.crash(checkpoint=checkpoint)
        assert ledger.partition.breaker("pay") == opened
        assert len(ledger.commanded()) == before


def test_a_breakers_incident_is_closed_by_the_current_owner_of_the_partition() -> None:
    ledger, remote = with_a_broken_tool(20)
    for _ in range(20):
        remote.work_off()
        ledger.wait(1_000)
    assert breaker_incidents(ledger)[-1].state.value == "OPEN"
    ledger.crash()
    remote.broken.clear()
    remote.drain()
    assert breaker_incidents(ledger)[-1].state.value == "CLOSED"
    assert phases(ledger) == {"COMPENSATED": 20}


def retry(version: int) -> Resolution:
    """What `amends incidents resolve --decision retry` writes."""
    return Resolution("w", Decision.RETRY, Party.PERSON, "ann", step_id="w.pay", version=version)


def retry_of_all(version: int) -> Resolution:
    """What `amends workflows retry` writes."""
    return Resolution("w", Decision.REPLAY_PLAN, Party.PERSON, "ann", shown=(ShownUndo("w.pay", version),))


def given_up(policy: Policy | None = None) -> Ledger:
    """Return a ledger whose only undo was given up on; that opened the breaker of its tool for long."""
    ledger = Ledger(PartitionConfig(breaker=BreakerConfig(1, 100_000, 100_000, 200_000)))
    data = encode_policy(policy or Policy())
    ledger.append(WorkflowEvent("w", 0, WorkflowStatus.STARTED, lease_ms=10_000_000, policy=data))
    ledger.did("w.pay", TOOL)
    ledger.report(WorkflowStatus.FAILED)
    ledger.undo("w.pay", UndoStatus.STARTED)
    ledger.undo("w.pay", UndoStatus.FAILED, retryable=False)
    assert ledger.partition.breaker("pay").is_open
    return ledger


@pytest.mark.parametrize("build_resolution", [retry, retry_of_all])
def test_an_operators_retry_of_an_undo_lets_its_tool_be_tried_at_once(
    build_resolution: Callable[[int], Resolution],
) -> None:
    ledger = given_up()
    before = len(ledger.commanded())
    ledger.append(build_resolution(0))  # of an older version: it brings nothing back
    assert ledger.partition.breaker("pay").mended_by == ""
    ledger.append(build_resolution(1))
    assert ledger.partition.breaker("pay").mended_by == "ann"
    assert len(ledger.commanded()) == before + 1


@pytest.mark.parametrize("build_resolution", [retry, retry_of_all])
def test_the_first_of_two_operators_who_retry_an_undo_does_not_reset_the_breaker(
    build_resolution: Callable[[int], Resolution],
) -> None:
    ledger = given_up(Policy(second_person=frozenset({Decision.RETRY})))
    before, commanded = ledger.partition.breaker("pay"), len(ledger.commanded())
    ledger.append(build_resolution(1))
    assert ledger.partition.breaker("pay") == before
    ledger.append(replace(build_resolution(1), by="bob"))
    assert ledger.partition.breaker("pay").mended_by == "bob"
    assert len(ledger.commanded()) == commanded + 1


@pytest.mark.failure_case("C35")
def test_a_breaker_reset_allows_a_trial_at_once_and_creates_no_workflow() -> None:
    ledger, remote = with_a_broken_tool(50)
    for _ in range(20):
        remote.work_off()
        ledger.wait(1_000)
    assert breaker_incidents(ledger)[-1].state.value == "OPEN"
    before, held = len(ledger.commanded()), ledger.partition.held()
    resolution = Resolution("", Decision.RETRY, Party.PERSON, "ann", attributes={BREAKER_RESET_TOOL: "pay"})
    ledger.append(None, raw=encode(resolution), key=breaker_reset_key("pay"))
    ledger.look()
    assert len(ledger.commanded()) == before + 1
    last = breaker_incidents(ledger)[-1]
    assert (last.state.value, last.closed_by) == ("CLOSED", "ann")
    assert ledger.partition.held() == held
    assert not any(output.topic.startswith("dlq.") for output in ledger.raw)
    remote.work_off()
    ledger.wait(100)
    assert breaker_incidents(ledger)[-1].state.value == "OPEN"


def test_changed_since_failures_do_not_open_the_breaker() -> None:
    ledger = ledger_of()
    for number in range(20):
        start_rollback(ledger, f"w{number}")
        name = f"w{number}.pay"
        ledger.undo(name, UndoStatus.STARTED)
        changed = Failure(CHANGED_SINCE, "somebody wrote it anew")
        ledger.append(UndoEvent(f"w{number}", name, 0, 0, UndoStatus.FAILED, "o", error=changed, retryable=False))
    assert not ledger.partition.breaker("pay").is_open


def test_consecutive_non_retryable_failures_open_the_breaker_too() -> None:
    """Wrong credentials are refused for good: 10,000 dead letters would say the same."""
    ledger = ledger_of()
    for number in range(20):
        start_rollback(ledger, f"w{number}")
    for command in ledger.of(UndoCommand):
        ledger.workflow_id = command.workflow_id
        ledger.undo(command.entries[0].step_id, UndoStatus.STARTED)
        ledger.undo(command.entries[0].step_id, UndoStatus.FAILED, retryable=False)
    assert ledger.partition.breaker("pay").is_open
    assert len(ledger.of(DeadLetter)) == SLOW_START_PERMITS


# --- places, rates, turns ---------------------------------------------------------------------------------------------


def test_concurrent_undos_of_a_tool_are_limited() -> None:
    ledger = ledger_of(tool_undos_max=10)
    remote = Remote(ledger)
    for number in range(100):
        start_rollback(ledger, f"w{number}")
    assert len(ledger.commanded()) == 10
    assert ledger.partition._admission.waiting() == 90
    remote.drain()
    assert phases(ledger) == {"COMPENSATED": 100}


def test_a_tool_that_is_full_holds_up_no_other_of_its_lane_and_a_full_lane_does() -> None:
    ledger = ledger_of(tool_undos_max=3, lane_undos_max=5)
    for number in range(10):
        start_rollback(ledger, f"p{number}", TOOL)
    for number in range(10):
        start_rollback(ledger, f"b{number}", OTHER)
    heads = Counter(command[0][0].split(".")[1] for command in ledger.commanded())
    assert heads == {"pay": 3, "book": 2}


def test_the_earliest_rollback_goes_first() -> None:
    ledger = ledger_of(tool_undos_max=1)
    remote = Remote(ledger)
    for number in range(30):
        start_rollback(ledger, f"w{number}")
        ledger.now_ms += 1
    remote.drain()
    assert [command[0][0] for command in ledger.commanded()] == [f"w{number}.pay" for number in range(30)]


def test_the_earliest_rollback_goes_first_after_a_restart_too() -> None:
    ledger = ledger_of(tool_undos_max=1)
    remote = Remote(ledger)
    for number in (3, 1, 2, 0):
        start_rollback(ledger, f"w{number}")
        ledger.now_ms += 1
    ledger.undo("w3.pay", UndoStatus.STARTED)
    ledger.workflow_id = "w3"
    ledger.undo("w3.pay", UndoStatus.STARTED)
    ledger.crash()
    assert len(ledger.commanded()) == 1  # what had begun has its place
    ledger.undo("w3.pay", UndoStatus.UNDONE)
    remote.drain()
    assert [command[0][0] for command in ledger.commanded()] == ["w3.pay", "w1.pay", "w2.pay", "w0.pay"]


def test_a_batch_is_shortened_to_the_rate_of_its_lane() -> None:
    ledger = ledger_of(lane_undos_per_minute=60)
    ledger.start()
    for name in "abc":
        ledger.did(name, contract_of(name))
    ledger.report(WorkflowStatus.FAILED)
    ledger.wait(1_500)
    assert ledger.commanded() == [[("c", 0, 0)]]


@pytest.mark.parametrize("whose", ["tool", "lane", "contract"])
def test_no_more_undos_begin_in_a_second_than_a_rate_says(whose: str) -> None:
    assert TOOL.undo is not None
    ledger, tools = {
        "tool": (ledger_of(tool_undos_per_minute=1_200), [TOOL]),
        "lane": (ledger_of(lane_undos_per_minute=1_200), [TOOL, replace(TOOL, tool_name="other")]),
        "contract": (ledger_of(), [replace(TOOL, undo=replace(TOOL.undo, undos_per_minute=1_200))]),
    }[whose]
    remote = Remote(ledger)
    for number in range(100):
        start_rollback(ledger, f"w{number}", tools[number % len(tools)])
    began_ms, most = ledger.now_ms, 0
    while any_open(ledger):
        remote.work()
        ledger.wait(50, step_ms=50)
        most = max(most, len(ledger.commanded()))
        assert len(ledger.commanded()) <= 20 * (ledger.now_ms - began_ms) / 1_000 + 1
    assert 4_500 <= ledger.now_ms - began_ms <= 6_500


def test_a_tool_has_the_bounds_of_its_own_contract_and_the_others_those_of_the_processor() -> None:
    assert TOOL.undo is not None
    own = replace(TOOL, undo=replace(TOOL.undo, undos_max=2, breaker_failures=1))
    ledger = ledger_of(tool_undos_max=3)
    for number in range(10):
        start_rollback(ledger, f"p{number}", own)
        start_rollback(ledger, f"b{number}", OTHER)
    heads = Counter(command[0][0].split(".")[1] for command in ledger.commanded())
    assert heads == {"pay": 2, "book": 3}
    for tool, name in (("pay", "p0"), ("book", "b0")):
        ledger.workflow_id = name
        ledger.undo(f"{name}.{tool}", UndoStatus.STARTED)
        ledger.undo(f"{name}.{tool}", UndoStatus.FAILED, retryable=True)
    assert ledger.partition.breaker("pay").is_open
    assert not ledger.partition.breaker("book").is_open


def test_each_partition_has_its_share_of_a_global_limit() -> None:
    ledger = ledger_of(tool_undos_max=20, partitions=8)
    for number in range(10):
        start_rollback(ledger, f"w{number}")
    assert len(ledger.commanded()) == 2


def test_new_work_goes_on_while_undos_wait() -> None:
    ledger = ledger_of(tool_undos_max=2)
    for number in range(50):
        start_rollback(ledger, f"w{number}")
    ledger.workflow_id = "new"
    ledger.start()
    ledger.did("new.pay", TOOL)
    ledger.report(WorkflowStatus.SUCCEEDED)
    assert phases(ledger)["SUCCEEDED"] == 1


def test_a_slot_is_released_however_an_attempt_ends() -> None:
    ends = (UndoStatus.UNDONE, UndoStatus.NOTHING_TO_UNDO, UndoStatus.FAILED, UndoStatus.UNKNOWN, UndoStatus.RELEASED)
    ledger = ledger_of(tool_undos_max=1)
    for number, status in enumerate(ends):
        start_rollback(ledger, f"w{number}")
        ledger.undo(f"w{number}.pay", UndoStatus.STARTED)
        ledger.undo(f"w{number}.pay", status)  # for good
        if status in (UndoStatus.UNKNOWN, UndoStatus.RELEASED):
            ledger.resolve(f"w{number}.pay", Decision.MARK_UNDONE, writer=Party.PERSON)
        assert undos_under_way(ledger, "pay") == 0, status
    assert ledger.partition._admission.waiting() == 0


def test_a_stopped_batch_releases_its_remaining_slots() -> None:
    ledger = ledger_of()
    start_rollback(ledger, "w", TOOL, OTHER)
    assert undos_under_way(ledger, "pay") == 1
    ledger.undo("w.book", UndoStatus.STARTED)
    ledger.undo("w.book", UndoStatus.FAILED, retryable=True)
    assert undos_under_way(ledger, "pay") == 0


# --- what the processor promises of budgets ---------------------------------------------------------------------------


def test_an_unstarted_command_yields_its_slot_to_an_undo_that_must_run_before_it() -> None:
    """Seen by the simulation: each waited for the other, for ever, and nobody was told."""
    ledger = ledger_of(lane_undos_max=1)
    start_rollback(ledger, "w", TOOL, OTHER)
    ledger.undo("w.book", UndoStatus.STARTED)
    ledger.undo("w.book", UndoStatus.FAILED, retryable=False)  # for good
    ledger.wait(6_000)
    assert ledger.commanded()[-1] == [("w.pay", 0, 0)]  # and nobody has begun it
    ledger.resolve("w.book", Decision.RETRY, writer=Party.PERSON)
    assert ledger.commanded()[-1][0][0] == "w.book"
    assert ledger.partition._admission.waiting() == 0


@pytest.mark.parametrize("late", ["child", "open call", "call that halts"])
def test_a_command_that_has_become_blocked_keeps_no_other_workflow_from_its_slot(late: str) -> None:
    """Where the other is the child that it waits for, each waited for the other for ever."""
    ledger = ledger_of(lane_undos_max=1)
    start_rollback(ledger, "w")
    start_rollback(ledger, "other")
    assert ledger.commanded() == [[("w.pay", 0, 0)]]
    ledger.workflow_id = "w"
    if late == "child":
        ledger.append(WorkflowEvent("w", 0, WorkflowStatus.CHILD_STARTED, child_workflow_id="other"))
    elif late == "open call":
        ledger.started("late", OTHER)
    else:
        halts = replace(contract_of("mail", undo=None), around_waiting=Around.HALT)
        ledger.ended("late", StepStatus.SUCCEEDED, contract=encode(halts))
    assert ledger.commanded()[-1] == [("other.pay", 0, 0)]


def test_the_rest_of_a_batch_is_not_commanded_on_the_slot_of_its_running_member() -> None:
    """Seen by the simulation (seed 1345979): two were under way at a lane that bears one."""
    ledger = ledger_of(lane_undos_max=1)
    ledger.start(lease_ms=10_000_000)
    for contract in (TOOL, OTHER):  # that have nothing to do with one another
        uses = (id_digest(contract.tool_name),)
        ledger.started(contract.tool_name, contract, data_flow=RULES, uses=uses)
        ledger.ended(contract.tool_name, StepStatus.SUCCEEDED, data_flow=RULES)
    ledger.did("ship", contract_of("ship"))  # and what may be built on both
    ledger.report(WorkflowStatus.FAILED)
    run = [("ship", 0, 0), ("book", 0, 0), ("pay", 0, 0)]
    assert ledger.commanded() == [run]
    ledger.undo("ship", UndoStatus.STARTED)
    ledger.undo("ship", UndoStatus.UNDONE)
    ledger.undo("book", UndoStatus.STARTED, lease_ms=60_000)
    ledger.wait(30_000)
    assert ledger.commanded() == [run]
    ledger.undo("book", UndoStatus.UNDONE)
    ledger.wait(6_000)
    assert ledger.commanded()[-1] == [("pay", 0, 0)]
    assert ledger.partition._admission.waiting() == 0


@pytest.mark.parametrize("again", ["cut", "parted"])
def test_a_batch_that_is_commanded_again_shorter_keeps_the_slots_of_its_first_command(again: str) -> None:
    """Seen by the simulation (seed 101070536): the first command was only late, and ran on beside another workflow."""
    ledger = ledger_of(lane_undos_max=1, **({"tool_undos_max": 1} if again == "cut" else {}))
    ledger.start(lease_ms=10_000_000)
    for contract in (TOOL, OTHER):
        named: dict[str, Any] = {"data_flow": RULES} if again == "parted" else {}
        ledger.started(contract.tool_name, contract, touches=(id_digest(contract.tool_name),), **named)
        ledger.ended(contract.tool_name, StepStatus.SUCCEEDED, **named)
    ledger.did("ship", contract_of("ship"))
    ledger.report(WorkflowStatus.FAILED)
    ledger.undo("ship", UndoStatus.STARTED)
    ledger.undo("ship", UndoStatus.UNDONE)
    ledger.wait(6_000)
    assert ledger.commanded()[-1] == [("book", 0, 0)]
    assert undos_under_way(ledger, "pay") == 1
    ledger.undo("book", UndoStatus.STARTED)
    ledger.undo("book", UndoStatus.UNDONE)
    ledger.wait(6_000)
    assert ledger.commanded()[-1] == [("pay", 0, 0)]


@pytest.mark.failure_case("C25")
def test_the_budget_of_attempts_survives_restarts_and_forward_attempts_do_not_eat_it() -> None:
    keyed = contract_of("pay", call=Idempotency.KEY, attempts_max=3)
    ledger = ledger_of()
    ledger.start()
    for call in ("p1", "p2", "p3", "p4"):
        ledger.started("w.pay", keyed, attempt=call)
        ledger.ended("w.pay", StepStatus.UNKNOWN if call != "p4" else StepStatus.SUCCEEDED, attempt=call)
    ledger.report(WorkflowStatus.FAILED)
    ledger.wait(1_500)
    for attempt in range(3):
        assert ledger.step("w.pay").undo is not None
        assert ledger.commanded()[-1] == [("w.pay", 0, attempt)]
        ledger.undo("w.pay", UndoStatus.STARTED, attempt=attempt)
        ledger.crash()
        ledger.undo("w.pay", UndoStatus.FAILED, attempt=attempt, retryable=True)
        ledger.crash(checkpoint=attempt % 2 == 0)
        ledger.wait(2_000)
    undo = ledger.step("w.pay").undo
    assert undo is not None
    assert (undo.failures.counted, undo.state.value) == (3, "dead")
    assert len(ledger.of(DeadLetter)) >= 1


def measure_growth_while_waiting(count: int) -> int:
    ledger = ledger_of()
    ledger.replays = False
    partition = ledger.partition
    for number in range(count):
        start_rollback(ledger, f"w{number}")
    ledger.sent.clear()
    ledger.raw.clear()
    ledger.entries.clear()
    partition.changes()
    tracemalloc.start()
    before, _ = tracemalloc.get_traced_memory()
    for _ in range(30):  # half an hour in which nobody undoes anything
        ledger.now_ms += 60_000
        partition.outputs(ledger.now_ms)
        partition.timeouts(ledger.now_ms)
        partition.changes()
    gc.collect()  # empties the interpreter's free lists, too, which count as held
    after, _ = tracemalloc.get_traced_memory()
    tracemalloc.stop()
    assert partition._admission.waiting() == count - SLOW_START_PERMITS
    return after - before


@pytest.mark.slow
@pytest.mark.failure_case("C24")
def test_an_undo_that_waits_costs_as_little_whether_one_waits_or_thousands() -> None:
    """C24: what a waiting workflow costs beside its state is an entry in a queue, however long it waits."""
    assert in_fresh_process(measure_growth_while_waiting, 2_000) < 80_000

"""The batches of a large rollback whose undos are independent."""

from __future__ import annotations

from collections import deque
from dataclasses import replace
from typing import Any

import pytest
from tests.support.partition_ledger import Ledger, contract_of
from tests.support.plan_builders import commanded, did, fail, ids, ledger

from amends.processors.planning.batches import TOOL_BATCHES_MAX
from amends.schemas.commands import UndoCommand
from amends.schemas.contract import COMPARE, Contract, Idempotency
from amends.schemas.facts import UndoStatus

BOOK = contract_of("book")


def limited(**limits: Any) -> Contract:
    assert BOOK.undo is not None
    return replace(BOOK, undo=replace(BOOK.undo, **limits))


class Rollback:
    """A failed job, and a compensator that starts each batch as it arrives and takes the running ones in turn."""

    def __init__(self, count: int, contract: Contract = BOOK) -> None:
        self.on: Ledger = ledger()
        self.on.start()
        for number in range(count):
            did(self.on, f"s{number}", [f"id-{number}"], contract=contract)
        fail(self.on)
        self.running: deque[tuple[str, list[Any]]] = deque()
        self.undone: list[str] = []
        self.peak = 0
        self._seen = 0

    def start_batches(self) -> None:
        while commands := self.on.of(UndoCommand)[self._seen :]:
            self._seen += 1
            owner = f"delivery-{self._seen}"
            self.running.append((owner, list(commands[0].entries)))
            for each in commands[0].entries:
                self.on.undo(each.step_id, UndoStatus.STARTED, attempt=each.attempt, owner=owner, lease_ms=30_000)
        self.peak = max(self.peak, len(self.running))

    def run(self, count: int = 1_000) -> None:
        """Undo up to `count` steps. No time passes, so no command is repeated."""
        self.start_batches()
        while self.running and count:
            count -= 1
            owner, (first, *rest) = self.running.popleft()
            if rest:
                self.running.append((owner, rest))
            self.undone.append(first.step_id)
            self.on.undo(first.step_id, UndoStatus.UNDONE, attempt=first.attempt, owner=owner)
            self.start_batches()


def test_many_independent_undos_share_few_batches_that_run_side_by_side() -> None:
    rollback = Rollback(150)
    rollback.run(75)
    assert len(rollback.running) == TOOL_BATCHES_MAX
    rollback.run()
    assert sorted(rollback.undone) == sorted(f"s{number}" for number in range(150))
    assert rollback.peak == TOOL_BATCHES_MAX
    assert len(commanded(rollback.on)) < 50


@pytest.mark.parametrize(
    "contract",
    [
        contract_of("book", undo=Idempotency.NEITHER),
        contract_of("book", verify=True),
        contract_of("book", attempts_max=1),
        replace(BOOK, captures=True, restores=COMPARE),
    ],
    ids=["not idempotent", "verified", "one attempt", "compared"],
)
def test_an_undo_that_a_crash_should_not_leave_in_doubt_is_sent_alone(contract: Contract) -> None:
    rollback = Rollback(24, contract)
    rollback.run()
    assert len(rollback.undone) == len(commanded(rollback.on)) == 24


def test_the_undos_behind_a_failure_go_on_without_waiting_for_its_retry() -> None:
    rollback = Rollback(60)
    rollback.run(24)
    owner, (failing, *rest) = longest = max(rollback.running, key=lambda batch: len(batch[1]))
    assert rest
    rollback.running.remove(longest)
    rollback.on.undo(failing.step_id, UndoStatus.FAILED, owner=owner, retryable=True)
    for each in rest:
        rollback.on.undo(each.step_id, UndoStatus.RELEASED, owner=owner)
    rollback.run()
    assert sorted(rollback.undone) == sorted({f"s{number}" for number in range(60)} - {failing.step_id})


@pytest.mark.parametrize("undone", [0, 10, 30])
def test_a_large_rollback_whose_undos_hang_leaves_permits_for_another_workflow(undone: int) -> None:
    rollback = Rollback(80)
    rollback.run(undone)
    on = rollback.on
    on.workflow_id = "small"
    on.start()
    did(on, "other", ["id-other"], contract=BOOK)
    fail(on)
    assert commanded(on) == [["other"]]


def test_batches_keep_a_declared_concurrency_limit() -> None:
    rollback = Rollback(40, limited(undos_max=1))
    rollback.run()
    assert (len(rollback.undone), rollback.peak) == (40, 1)


def test_batches_keep_a_declared_rate_limit() -> None:
    rollback = Rollback(60, limited(undos_per_minute=300))
    for second in range(1, 9):
        rollback.on.wait(1_000)
        rollback.run()
        assert 0 < len(rollback.undone) <= 5 * second
    assert max(map(len, commanded(rollback.on))) > 1


@pytest.mark.parametrize(("undos_max", "peak"), [(1, 1), (None, TOOL_BATCHES_MAX)])
def test_a_chain_keeps_its_place_between_two_undos_that_start_one_by_one(undos_max: int | None, peak: int) -> None:
    contract = limited(undos_max=undos_max, idempotency=Idempotency.NEITHER)
    on = ledger()
    on.start()
    for number in range(40):
        did(on, f"s{number}", contract=contract, touches=ids(f"item {number % 8}"))
    fail(on)
    chains, undone, peaks = {}, set(), set()
    while len(undone) < 40:
        chains |= {run[-1]: run for run in commanded(on) if run[-1] not in undone | chains.keys()}
        peaks.add(len(chains))
        owner = next(iter(chains))
        step_id, *rest = chains.pop(owner)
        on.undo(step_id, UndoStatus.STARTED, owner=owner, lease_ms=30_000)
        on.undo(step_id, UndoStatus.UNDONE, owner=owner)
        undone.add(step_id)
        if rest:
            chains[owner] = rest
    assert max(peaks) == peak

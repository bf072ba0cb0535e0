"""Closed runs leave memory for the storage, also during a restore, and a restore keeps nothing of evicted runs."""

from __future__ import annotations

import tracemalloc
from dataclasses import replace

import pytest
from hypothesis import given
from hypothesis import strategies as st
from tests.support.fresh_process import in_fresh_process
from tests.support.memory_storage import MemoryStorage
from tests.support.partition_ledger import Ledger
from tests.unit.processors.state_machine.eviction_builders import CONFIG, GRACE_MS, other_event, rolled_back, succeeded

from amends.processors.state_machine.partition import Partition
from amends.processors.store import changelog, workflow_store
from amends.processors.store.contract_cache import PartitionContracts
from amends.schemas.commands import UndoCommand


@pytest.fixture(autouse=True)
def closed_runs_are_stored_at_once(monkeypatch):
    monkeypatch.setattr(workflow_store, "HOT_MAX", 0)
    monkeypatch.setattr(workflow_store, "RESTORE_BATCH", 1)


def records_of(ledger, name=b"w"):
    ledger.checkpoint()
    return [(name + key[1:], value) for key, value in ledger.changelog.items() if key.startswith(b"w")]


@pytest.mark.parametrize("fails_over", [False, True])
def test_a_stored_run_is_rolled_back_without_a_replay(fails_over):
    ledger = succeeded(Ledger(CONFIG, replays=False))
    ledger.checkpoint()
    if fails_over:
        ledger.crash()
    assert len(ledger.storage.values) == 1
    ledger.append(rolled_back(0))
    assert sum(isinstance(record, UndoCommand) for record in ledger.sent) == 1
    assert not ledger.storage.values


def test_an_eviction_removes_the_run_from_the_storage():
    ledger = succeeded()
    ledger.checkpoint()
    ledger.now_ms += GRACE_MS + 1
    other_event(ledger)
    assert not ledger.storage.values


def test_a_restored_run_returns_to_the_storage_after_its_snapshot_timer():
    ledger = succeeded(Ledger(replace(CONFIG, carry_after_ms=1_000)))
    ledger.crash()
    ledger.wait(2_000)
    ledger.checkpoint()
    assert len(ledger.storage.values) == 1


def test_a_run_stays_in_memory_while_the_storage_is_full():
    ledger = Ledger(CONFIG, replays=False)
    ledger.partition = Partition(0, CONFIG, MemoryStorage(is_full=lambda: True))
    succeeded(ledger).checkpoint()
    ledger.append(rolled_back(0))
    assert sum(isinstance(record, UndoCommand) for record in ledger.sent) == 1


def test_a_restore_stores_closed_runs_as_it_reads_and_keeps_open_ones_in_memory():
    closed, running, storage = succeeded(), Ledger(CONFIG), MemoryStorage()
    running.start()
    partition = Partition(0, CONFIG, storage)
    for number in range(10):
        for record in (*records_of(closed, b"closed%d" % number), *records_of(running, b"open%d" % number)):
            partition.restore(*record)
    assert len(storage.values) == 9
    partition.restored(100)
    assert (len(storage.values), partition.held()) == (10, 20)


def measure_restore_of_evicted_runs():
    records, partition = records_of(succeeded()), Partition(0, CONFIG, MemoryStorage())
    tracemalloc.start()
    try:
        for number in range(2_000):
            for key, value in (*records, *((key, None) for key, _ in records)):
                partition.restore(b"%d" % number + key, value)
        return tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()


def test_evicted_runs_take_no_memory_in_a_restore():
    assert in_fresh_process(measure_restore_of_evicted_runs) < 20_000


HEADER = dict(records_of(succeeded()))[changelog.header_key(b"w", 0)]
WRITES = st.tuples(st.sampled_from([b"a", b"b", b"c", b"d"]), st.sampled_from([None, 0, 1, 2]), st.booleans())


@given(st.lists(WRITES, max_size=40))
def test_the_last_record_of_each_key_wins_in_any_order(writes):
    store = workflow_store.WorkflowStore(PartitionContracts(), lambda _: None, MemoryStorage())
    last = {}
    for position, (name, step, is_deleted) in enumerate(writes):
        key = changelog.header_key(name, 0)
        value = last[name, step] = None if is_deleted else HEADER if step is None else b"%d" % position
        store.restore(key if step is None else changelog.step_key(key, step), value)
    found = {slot.workflow_key: dict(enumerate(slot.steps)) for slot, _ in store.restored()}
    assert set(found) == {name for (name, step), value in last.items() if step is None and value}
    for name, steps in found.items():
        assert [steps.get(step) for step in range(3)] == [last.get((name, step)) for step in range(3)]

"""Helpers that both engines use to restore a partition's state and find its next offset."""

from __future__ import annotations

import gc
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager

from amends.kafka.consume.partition_reader import PartitionReader
from amends.kafka.settings import KafkaSettings
from amends.processors.runtime.interfaces import EngineError, LedgerHoleError, PartitionStateMachine
from amends.processors.runtime.owned_partition import offset_gap_message

FETCH_AGAIN_MS = 5
"""How long the consumer pauses when its prefetch queue is full. With the client's default of one second, a million
records take 10 s instead of 3 s.
"""


class StateUnreadableError(EngineError):
    """A partition's stored state cannot have been written by this release."""

    exit_code = 65


class InterruptedTakeoverError(Exception):
    """Reading was cancelled, for example because the process was asked to stop during a restore."""


def first_offset(partition: int, kept: int | None, begins: int, ends: int) -> int:
    """Return the next ledger offset to apply.

    Args:
        kept: The next offset according to the last checkpoint, or None if there is none or it is being discarded.
        begins: The ledger partition's oldest offset.
        ends: The ledger partition's end offset.

    Raises:
        LedgerHoleError: The checkpoint's offset lies outside the ledger.
    """
    if kept is None:
        return begins
    if kept < begins:
        raise LedgerHoleError(offset_gap_message(partition, kept, begins))
    if kept > ends:
        raise LedgerHoleError(
            f"ledger partition {partition} ends at offset {ends}, but the state includes events up to {kept - 1}. The "
            "topic was deleted and recreated, or it lost acknowledged records. Find out which, then start once "
            "with --refold to rebuild the state from the current ledger"
        )
    return kept


def scan_for_snapshots(
    reader: PartitionReader,
    ledger: str,
    state_machines: Mapping[int, PartitionStateMachine],
    begins: Mapping[int, int],
    progressed: Callable[[int], bool],
) -> None:
    """Let the state machines scan truncated ledger partitions for snapshots before a rebuild.

    This reads each truncated partition one extra time.

    Args:
        begins: The oldest offset of each ledger partition.
        progressed: Called with the size of each batch. Returns False to cancel.

    Raises:
        InterruptedTakeoverError: `progressed` returned False.
        KafkaFault: A broker request failed. The recovery can be retried.
    """
    truncated = [partition for partition in state_machines if begins[partition] > 0]
    if not truncated:
        return
    ends = reader.ends(ledger, truncated)
    for records in reader.read({tp: begins[tp.partition] for tp in ends}, ends):
        for record in records:
            state_machines[record.partition].recall(record)
        if not progressed(len(records)):
            raise InterruptedTakeoverError


@contextmanager
def decoding_state(partition: int) -> Iterator[None]:
    """Convert decoding errors in the block into StateUnreadableError."""
    try:
        yield
    except (ValueError, TypeError, KeyError, IndexError, AttributeError) as error:
        raise StateUnreadableError(
            f"the state of ledger partition {partition} cannot be read ({type(error).__name__}: {error}). Another "
            "program or a newer release wrote to the changelog. Start that release, or start once with --refold to "
            "rebuild the state from the ledger"
        ) from error


def bulk_read_settings(kafka: KafkaSettings) -> KafkaSettings:
    """Return Kafka settings tuned for reading a whole changelog."""
    return kafka.model_copy(update={"options": {"fetch.queue.backoff.ms": str(FETCH_AGAIN_MS), **kafka.options}})


@contextmanager
def gc_disabled() -> Iterator[None]:
    """Disable the garbage collector, which would spend half of a restore rescanning millions of live objects."""
    was_enabled = gc.isenabled()
    gc.disable()
    try:
        yield
    finally:
        if was_enabled:
            gc.enable()

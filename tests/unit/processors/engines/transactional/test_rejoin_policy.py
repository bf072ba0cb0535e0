"""The errors after which the transactional engine rejoins its consumer group."""

from __future__ import annotations

import pytest

from amends.kafka.errors import CheckpointFenced, GroupRefused, InstanceIdTaken, OwnershipLost, TopicsWrong
from amends.processors.engines.transactional.rejoin_policy import (
    STARTS_WITHOUT_CHECKPOINT_MAX,
    WAIT_MAX_MS,
    RejoinPolicy,
)
from amends.processors.runtime.interfaces import EngineError


def test_a_lost_partition_is_rejoined_at_once_and_with_growing_backoff_without_progress() -> None:
    rejoining = RejoinPolicy("processors")
    waits = [rejoining.after(OwnershipLost("gone"), kept=0) for _ in range(8)]
    assert waits[0] < 1_000
    assert waits == sorted(waits)
    assert waits[-1] == WAIT_MAX_MS


def test_a_checkpoint_in_between_resets_the_count() -> None:
    rejoining = RejoinPolicy("processors")
    waits = {rejoining.after(CheckpointFenced("refused"), kept=n) for n in range(1, 100)}
    assert len(waits) == 1


def test_starts_without_any_progress_end_with_the_last_reason() -> None:
    rejoining = RejoinPolicy("processors")
    for _ in range(STARTS_WITHOUT_CHECKPOINT_MAX):
        rejoining.after(CheckpointFenced("refused"), kept=0)
    with pytest.raises(EngineError, match="refused"):
        rejoining.after(CheckpointFenced("refused"), kept=0)


def test_a_duplicate_instance_id_stops_the_engine_with_the_fix() -> None:
    with pytest.raises(
        EngineError, match="another process is using the instance id 'processor-1': give each process its own"
    ):
        RejoinPolicy("processors").after(InstanceIdTaken("processor-1"), kept=0)


def test_wrong_topics_end_the_engine() -> None:
    with pytest.raises(EngineError, match="no such topic"):
        RejoinPolicy("processors").after(TopicsWrong(["no such topic"]), kept=0)


def test_a_group_of_another_engine_is_not_rejoined_and_the_error_names_the_fix() -> None:
    with pytest.raises(EngineError, match="group processors has members of another engine") as refused:
        RejoinPolicy("processors").after(GroupRefused("Broker: Inconsistent group protocol"), kept=0)
    assert refused.value.exit_code == 78
    assert "AMENDS_PROCESSOR__ENGINE" in str(refused.value)

"""Whether another process may still write to a workflow, and how long the producer therefore reads the ledger."""

from __future__ import annotations

import pytest

from amends.producers.execution import clock
from amends.producers.execution.concurrent_writers import ConcurrentWriters
from amends.schemas.facts import StepEvent, StepStatus

LEASE_MS = 6_000


@pytest.fixture
def now(monkeypatch: pytest.MonkeyPatch) -> list[int]:
    """The time, by the clock that counts sleep."""
    time = [1_000]
    monkeypatch.setattr(clock, "elapsed_ms", lambda: time[0])
    return time


def resumed() -> ConcurrentWriters:
    others = ConcurrentWriters("me", LEASE_MS, 42)
    others.observe_status(42, resumed=True)
    return others


def test_a_writer_that_has_written_nothing_for_a_lease_is_presumed_gone(now: list[int]) -> None:
    others = resumed()
    now[0] += LEASE_MS
    assert others.written((), 47, since_ms=now[0]) == ()
    assert others.may_write()
    assert others.written((), 48, since_ms=now[0] + 1) == ()
    assert not others.may_write()


def test_a_process_suspended_before_its_read_does_not_presume_other_writers_gone(now: list[int]) -> None:
    """Seen by the simulation (seed 8506387): what it read reached to before its sleep. It took the other for gone, read
    nothing of what that did meanwhile, and made a call of the other's once more, under a key that was forgotten."""
    others, written_at = resumed(), now[0] + 500
    now[0] += 24_000
    assert others.written((), 47, since_ms=written_at) == ()
    assert others.may_write()
    theirs = StepEvent("w", "s", "other/1", 0, StepStatus.STARTED, "shop.charge")
    assert others.written(((60, theirs),), 79, since_ms=now[0]) == ((60, theirs),)

"""After a slow start, a process refuses new workflows while its earlier starts are still waiting, or in an outage."""

import threading
from contextlib import ExitStack

import pytest
from tests.support.kafka_helpers import eventually
from tests.support.processed_ledger import processed_runtime

from amends.producers import Succeeded, workflow
from amends.producers.execution import clock
from amends.producers.execution.start_limit import LAG_MAX_MS, LIMITED_FOR_MS, WAITING_MAX, StartLimit
from amends.producers.model.error_messages import no_answer
from amends.schemas._record import replace
from amends.schemas.keys import partition_for, record_key
from amends.tools import LedgerUnavailable, compensable


@compensable("limit.charge")
def charge() -> None: ...


@charge.undo()
def refund() -> None: ...


@pytest.fixture
def skip(monkeypatch):
    """A function that advances the clock, which stands still otherwise."""
    now_ms = [clock.elapsed_ms()]
    monkeypatch.setattr(clock, "elapsed_ms", lambda: now_ms[0])
    return lambda ms: now_ms.append(now_ms.pop() + ms)


class Waiting:
    is_closed = False
    latest_status = None


def fill(limit, id="w"):
    scopes = [Waiting() for _ in range(WAITING_MAX)]
    assert all(limit.admit(id, scope) for scope in scopes)
    return scopes


def test_nothing_is_refused_before_a_timeout(skip):
    limit = StartLimit()
    fill(limit)
    skip(9 * LAG_MAX_MS)
    fill(limit)


def test_a_burst_is_admitted_and_a_backlog_is_not(skip):
    limit = StartLimit()
    limit.restrict("w")
    scopes = fill(limit) + fill(limit)
    skip(LAG_MAX_MS + 1)
    assert not limit.admit("w")
    for scope in scopes:
        scope.latest_status = "running"
    assert limit.admit("w")


def test_a_worker_with_four_threads_waits_out_an_outage(skip):
    limit = StartLimit()
    limit.restrict("w")
    admitted = []
    for _ in range(5):
        admitted.append(limit.admit("w", Waiting()))
        skip(2 * LAG_MAX_MS)
    assert admitted == [True, True, True, True, False]


def test_other_partitions_are_not_limited_and_the_limit_ends(skip):
    limit = StartLimit(64)
    limit.restrict("w")
    fill(limit)
    skip(LAG_MAX_MS + 1)
    assert (limit.admit("w"), limit.admit("other")) == (False, True)
    skip(LIMITED_FOR_MS)
    assert limit.admit("w")
    assert not limit.limits


def test_a_refused_workflow_writes_nothing_and_starts_once_there_is_room(skip):
    with processed_runtime(standing_within_ms=10, confirm_within_ms=10) as processed, ExitStack() as waiting:
        ledger = processed.ledger
        ledger.answering = False
        with pytest.raises(LedgerUnavailable, match="no processor"), workflow("first"):
            charge()
        for number in range(WAITING_MAX):
            waiting.enter_context(workflow(f"waiting-{number}", on_existing="refuse", detached=True))
        skip(LAG_MAX_MS + 1)
        with pytest.raises(LedgerUnavailable, match="overloaded"), workflow("job", detached=True):
            pytest.fail("a job has run ahead")
        with workflow("late", on_existing="refuse", detached=True) as late:
            with pytest.raises(LedgerUnavailable, match="overloaded"):
                charge()
            assert ledger.events("late") == ledger.events("job") == []
            ledger.answering = True
            skip(LIMITED_FOR_MS)
            charge()
        assert late.outcome == Succeeded()


def test_a_late_confirmation_allows_half_the_timeout_and_does_not_relax_a_stricter_limit(skip, monkeypatch):
    with processed_runtime(standing_within_ms=10_000) as processed:
        publish_status, limit = processed.ledger.publish_status, processed.runtime.starts
        monkeypatch.setattr(
            processed.ledger,
            "publish_status",
            lambda it: publish_status(replace(it, timestamp_ms=it.timestamp_ms + 3_000)),
        )
        with workflow("late"):
            pass
        fill(limit)
        skip(5_000)
        assert limit.admit("w")
        skip(1)
        assert not limit.admit("w")
        limit.restrict("w")
        limit.restrict("w", 5_000)
        assert limit.limits[0].lag_max_ms == LAG_MAX_MS


class SilentPartition:
    """A ledger of 64 partitions, of which that of workflow "w" does not answer."""

    def __init__(self):
        self.timeout = threading.Event()
        self.is_down = True
        self.asked = []

    def ask(self, questions, within_ms):
        [(id, _, _)] = questions
        self.asked.append(partition := partition_for(record_key(id), 64))
        if self.is_down and partition == partition_for(record_key("w"), 64):
            self.timeout.wait()
            raise no_answer(id, within_ms)


@pytest.fixture
def checked():
    """A limit whose checks have begun, and their ledger."""
    limit, ledger = StartLimit(64, check_within_ms=10_000), SilentPartition()
    limit.begin_checks(ledger)
    eventually(lambda: len(limit.checks) == 1 and len(ledger.asked) == 64)
    yield limit, ledger
    limit.check_within_ms = 0
    ledger.timeout.set()
    eventually(lambda: not limit.checks)


def test_a_partition_is_down_from_its_checks_timeout_until_it_answers(checked):
    limit, ledger = checked
    assert sorted(ledger.asked) == list(range(64))
    limit.require("w")
    ledger.timeout.set()
    eventually(lambda: any(limit.checks.values()))
    with pytest.raises(LedgerUnavailable, match=r"'w' .* still down: no processor answered a lookup within 10000 ms"):
        limit.require("w")
    limit.require("other")
    assert limit.admit("w")  # a job waits
    ledger.is_down = False
    eventually(lambda: not limit.checks)
    limit.require("w")


def test_a_partition_has_one_check_at_a_time(checked):
    limit, ledger = checked
    limit.begin_checks(ledger)
    eventually(lambda: len(limit.checks) == 1)
    assert len(ledger.asked) == 64 + 63

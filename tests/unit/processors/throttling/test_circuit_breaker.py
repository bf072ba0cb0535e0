"""A tool's circuit breaker in isolation: when it opens, how long it pauses, and when it opens an incident."""

from __future__ import annotations

import pytest

from amends.processors.model.config import BreakerConfig
from amends.processors.throttling.circuit_breaker import (
    CLOSED,
    Breaker,
    after_failure,
    after_incident_published,
    after_operator_retry,
    after_success,
    build_breaker_incident,
    decode_breaker,
    encode_breaker,
    incident_due_ms,
)
from amends.schemas.commands import IncidentState

CONFIG = BreakerConfig(failures=3, pause_ms=1_000, pause_cap_ms=4_000, incident_ms=5_000)


def opened(at_ms: int = 1_000) -> Breaker:
    breaker = CLOSED
    for name in ("a", "b", "c"):
        breaker = after_failure(breaker, name, at_ms, at_ms, "TimeoutError: no", CONFIG)
    return breaker


def test_the_breaker_opens_when_undos_of_enough_workflows_have_failed() -> None:
    assert not after_failure(after_failure(CLOSED, "a", 1, 1, "", CONFIG), "b", 1, 1, "", CONFIG).is_open
    assert opened().is_open
    assert opened().retry_at_ms == 2_000


def test_one_workflow_alone_never_opens_it() -> None:
    breaker = CLOSED
    for at_ms in range(100):
        breaker = after_failure(breaker, "a", at_ms, at_ms, "", CONFIG)
    assert not breaker.is_open


def test_a_successful_undo_between_failures_resets_the_count() -> None:
    breaker = CLOSED
    for name in "abcdef":
        breaker = after_success(after_failure(breaker, name, 1, 1, "", CONFIG), 2)
    assert breaker == CLOSED


def test_a_success_leaves_a_closed_breaker_unchanged() -> None:
    assert after_success(CLOSED, 5) is CLOSED


def test_an_attempt_that_began_before_the_breaker_opened_does_not_extend_the_pause() -> None:
    breaker = opened()
    assert after_failure(breaker, "d", 900, 2_500, "", CONFIG) is breaker


def test_each_probe_that_fails_doubles_the_pause_up_to_its_cap() -> None:
    breaker, pauses = opened(), []
    for _ in range(4):
        at_ms = breaker.retry_at_ms + 10
        breaker = after_failure(breaker, "d", at_ms, at_ms, "", CONFIG)
        pauses.append(breaker.retry_at_ms - at_ms)
    assert pauses == [2_000, 4_000, 4_000, 4_000]


def test_a_successful_undo_closes_the_breaker_and_earlier_attempts_are_ignored() -> None:
    breaker = after_success(opened(), 3_000)
    assert not breaker.is_open
    assert after_failure(breaker, "x", 2_999, 9_000, "", CONFIG) is breaker


def test_an_operators_reset_allows_a_trial_at_once() -> None:
    assert after_operator_retry(opened(), "ann", 1_200).retry_at_ms == 1_200
    assert after_operator_retry(CLOSED, "ann", 1_200) is CLOSED


def test_a_failure_threshold_of_zero_disables_the_breaker() -> None:
    never = BreakerConfig(failures=0)
    assert after_failure(CLOSED, "a", 1, 1, "", never) is CLOSED


def test_the_incident_is_published_when_open_for_long_at_each_pause_and_on_closing() -> None:
    breaker = opened()
    assert incident_due_ms(breaker, CONFIG) == 6_000
    breaker = after_incident_published(breaker)
    assert incident_due_ms(breaker, CONFIG) is None
    again = after_failure(breaker, "d", 7_000, 7_000, "", CONFIG)
    assert incident_due_ms(again, CONFIG) == 6_000
    over = after_success(after_incident_published(again), 9_000)
    assert incident_due_ms(over, CONFIG) == 0
    assert incident_due_ms(after_incident_published(over), CONFIG) is None


def test_a_breaker_that_closes_soon_opens_no_incident() -> None:
    assert incident_due_ms(after_success(opened(), 2_000), CONFIG) is None


@pytest.mark.failure_case("C35")
def test_all_partitions_share_one_incident_per_tool() -> None:
    first = build_breaker_incident("pay.charge", "pay", opened(), 7, 0, 9_000)
    second = build_breaker_incident("pay.charge", "pay", opened(5_000), 9, 3, 9_000)
    assert (
        first.incident_id == second.incident_id != build_breaker_incident("x", "pay", opened(), 7, 0, 9_000).incident_id
    )
    assert (first.state, first.workflow_id) == (IncidentState.OPEN, "")
    assert "TimeoutError: no" in first.detail


def test_a_breaker_survives_a_serialization_round_trip() -> None:
    for breaker in (
        CLOSED,
        opened(),
        after_incident_published(opened()),
        after_operator_retry(opened(), "ann", 5),
        after_success(after_incident_published(opened()), 9),
    ):
        assert decode_breaker(encode_breaker(breaker)) == breaker

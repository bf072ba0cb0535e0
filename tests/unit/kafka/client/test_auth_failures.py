"""Authentication failures at run time are logged at intervals, remembered for a while and shown in `/healthz`."""

from __future__ import annotations

import logging
from collections.abc import Iterator

import pytest
from confluent_kafka import KafkaError

from amends.kafka.client.auth_failures import LOG_INTERVAL_S, REPORT_FOR_MS, AuthFailureTracker, auth_failure_tracker
from amends.processors.runtime.health import ProcessorHealth
from amends.processors.runtime.watchdog import Progress

REFUSED = KafkaError(KafkaError._AUTHENTICATION, "Authentication failed: Invalid username or password")
NO_RIGHT = KafkaError(KafkaError.TOPIC_AUTHORIZATION_FAILED, "Topic authorization failed")
AWAY = KafkaError(KafkaError._TRANSPORT, "Connection refused")


class Clock:
    now_s = 1_000.0

    def __call__(self) -> float:
        return self.now_s


@pytest.fixture(autouse=True)
def nothing_was_heard() -> Iterator[None]:
    auth_failure_tracker.forget()
    yield
    auth_failure_tracker.forget()


def test_an_auth_failure_is_reported_for_a_while_and_an_unreachable_broker_is_not_one() -> None:
    clock = Clock()
    heard = AuthFailureTracker(clock)
    heard.observe(AWAY)
    assert heard.message() == ""
    heard.observe(REFUSED)
    assert "Invalid username or password" in heard.message()
    clock.now_s += REPORT_FOR_MS / 1000 - 1
    heard.observe(AWAY)
    assert heard.message()
    clock.now_s += 1
    assert heard.message() == ""


def test_a_repeated_auth_failure_is_logged_at_intervals(caplog: pytest.LogCaptureFixture) -> None:
    clock = Clock()
    heard = AuthFailureTracker(clock)
    with caplog.at_level(logging.ERROR):
        for _ in range(100):
            heard.observe(NO_RIGHT)
            clock.now_s += LOG_INTERVAL_S / 50
    assert [record.message.count("Topic authorization failed") for record in caplog.records] == [1, 1]


def test_a_processor_with_an_auth_failure_is_unhealthy_even_without_lag() -> None:
    health = ProcessorHealth(lambda: Progress(turns=1, lag=0), 10_000, lambda: 0)
    assert health().healthy
    auth_failure_tracker.observe(REFUSED)
    assert not health().healthy
    assert "Invalid username or password" in health().reason


@pytest.mark.parametrize("code", [KafkaError._TRANSPORT, KafkaError._TIMED_OUT, KafkaError._TIMED_OUT_QUEUE])
def test_a_connection_that_breaks_or_stalls_during_the_handshake_is_not_a_rejection(code):
    tracker = AuthFailureTracker()
    failed = "SASL SCRAM-SHA-256 mechanism handshake failed"
    tracker.observe(KafkaError(KafkaError._AUTHENTICATION, f"{failed}: {KafkaError(code).str()}"))
    assert tracker.message() == ""
    tracker.observe(KafkaError(KafkaError._AUTHENTICATION, f"{failed}: Broker: Unsupported SASL mechanism"))
    assert "Unsupported SASL mechanism" in tracker.message()

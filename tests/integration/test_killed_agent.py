"""The demo's default scenario on real Kafka and Redis. It is the only test of `make test` that needs servers."""

from __future__ import annotations

import pytest
from tests.integration.demo_runs import run_demo

from amends.local.servers.kafka import KafkaServer

RUNS_MAX = 5


@pytest.mark.failure_case("C4")
@pytest.mark.kafka
@pytest.mark.redis
def test_an_agent_killed_in_a_call_is_undone_though_a_compensator_dies_in_the_refund(
    kafka: KafkaServer, redis_url: str
) -> None:
    # On a busy machine, a call's short lease can expire before the demo kills its caller. Such a run must end well too,
    # which `run_demo` checks, but it does not show a kill.
    for _ in range(RUNS_MAX):
        output = run_demo("--scene", "killed", "--kafka", kafka.bootstrap_servers, "--redis", redis_url)
        if "SIGKILL to the agent" in output and "SIGKILL to compensator-" in output:
            break
    assert "SIGKILL to the agent" in output
    assert "the charge is reversed, but the response is held back" in output
    assert "SIGKILL to compensator-" in output
    assert "payments.charge is undone (verified)" in output
    assert "COMPENSATED" in output

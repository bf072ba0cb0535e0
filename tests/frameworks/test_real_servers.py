"""Each framework on Kafka and Redis, with the agent, the processor and the compensator in separate processes."""

import signal
import time

import pytest
from tests.frameworks.world import VARIABLE, World

pytestmark = pytest.mark.kafka


@pytest.fixture
def world(deployment, monkeypatch):
    monkeypatch.setenv(VARIABLE, str(deployment.folder))
    World().reset()
    return World()


@pytest.mark.core
def test_a_failure_that_the_model_apologises_for_is_rolled_back(framework, deployment, world):
    agent = deployment.run_agent(framework, "sold-out")
    assert agent.returncode == 0, agent.stderr
    assert "rolled back: " in agent.stdout
    assert (world.booked(), world.cancelled()) == ([], ["flight Rome", "hotel Rome"])


def test_an_agent_killed_inside_a_call_is_rolled_back(framework, deployment, world):
    agent = deployment.run_agent(framework, "killed")
    assert agent.returncode == -signal.SIGKILL, agent.stderr
    give_up_at = time.monotonic() + 120
    while world.booked() and time.monotonic() < give_up_at:
        time.sleep(0.1)
    assert (world.booked(), world.cancelled()) == ([], ["car Fatal", "flight Rome", "hotel Rome"])

"""On real Kafka, a blocked agent makes no effect in Python or behind the gateway, also after a processor is killed."""

import time
from contextlib import ExitStack, closing

import pytest
from tests.gateway.rig import Installation, open_scene
from tests.support.kafka_helpers import with_topics

from amends.producers import ProducerSettings, workflow
from amends.producers.execution.kafka_ledger import kafka_runtime
from amends.tools import WorkflowTurned, compensable

pytestmark = [pytest.mark.kafka, pytest.mark.redis]

REFUSAL = "agent bad is blocked by ann: a bad prompt"


@pytest.mark.exhaustive
def test_only_the_blocked_agent_is_refused(kafka, redis_url, tmp_path):
    settings = with_topics(kafka, f"blocks{time.time_ns()}", partitions=2)
    charged = []

    @compensable("shop.charge")
    def charge(order: str):
        charged.append(order)

    charge.undo(lane="default")(lambda: None)

    def order(agent, number):
        with workflow(f"{agent}-{number}", agent=agent, runtime=runtime, lease="5m"):
            charge(f"{agent}-{number}")

    def try_both_agents(number):
        order("good", number)
        with pytest.raises(WorkflowTurned, match=REFUSAL):
            order("bad", number)
        blocked = scene.prepare_client(agent_name="bad").start()
        blocked.begin(f"bad-{number}")
        blocked.end()
        assert REFUSAL in blocked.wait_for("ended")["message"]
        other = scene.open_task(agent_name="good")
        other.call(f"good-{number}")
        assert other.end() == "succeeded"

    with ExitStack() as stack:
        installation = Installation(settings, redis_url, tmp_path, stack)
        scene = stack.enter_context(open_scene(installation, "block"))
        runtime = stack.enter_context(closing(kafka_runtime(settings, ProducerSettings(standing_within_ms=180_000))))
        scene.run_command("contain", "--block", "--agent=bad", "--by=ann", "--reason=a bad prompt", "--yes")
        try_both_agents(1)
        installation.processor.kill()
        installation.processes.amends("next-processor", "processor")
        try_both_agents(2)
        scene.run_command("unblock", "--agent=bad", "--reason=fixed", "--yes")
        order("bad", 3)
        assert charged == ["good-1", "good-2", "bad-3"]
        assert scene.rooms() == {"good-1": ["book"], "good-2": ["book"]}

"""A forked gunicorn or Celery worker is killed between two effects, and the retry continues its child. On Kafka."""

from pathlib import Path

import httpx
import pytest
from celery import Celery
from tests.support.service_world import SECRET, close_redis_connections

from amends.integrations import intercept
from amends.integrations.celery import propagate
from amends.kafka.settings import KafkaSettings
from amends.local.servers.readiness import answers, wait_for
from amends.local.supervision.child_process import free_port
from amends.local.supervision.components import ManagedProcesses, environment, make_topics
from amends.producers import ProducerSettings, workflow
from amends.producers.execution.kafka_ledger import kafka_runtime
from amends.tools.errors import OutsideWorkflow

MODULE = "tests.support.forking_services"


def test_a_retry_after_a_kill_repeats_no_effect_and_is_undone_once(
    kafka, redis_url, topic_prefix, tmp_path, monkeypatch
):
    settings = KafkaSettings(
        bootstrap_servers=kafka.bootstrap_servers,
        topic_prefix=topic_prefix,
        partitions=2,
        lanes=("forked",),
        replication_factor=1,
    )
    make_topics(settings)
    variables = {
        "AMENDS_PROCESSOR__APPLICATION_ID": topic_prefix,
        "AMENDS_PRODUCER__LEASE_MS": "2m",
        "AMENDS_SERVICES__SECRETS": SECRET,
        "BROKER": redis_url,
        "RESULTS": tmp_path.as_uri(),
        "QUEUE": topic_prefix,
    }
    monkeypatch.chdir(Path(__file__).parents[2])
    parts, port = ManagedProcesses({**environment(settings, redis_url), **variables}, tmp_path), free_port()
    runtime = kafka_runtime(settings, ProducerSettings(standing_within_ms=120_000))
    sender = Celery(broker=redis_url, backend=variables["RESULTS"], set_as_current=False)
    propagate(sender, secrets=SECRET)

    def world():
        return (tmp_path / "world").read_text().split()

    try:
        parts.amends("processor", "processor")
        parts.amends("compensator", "compensator", MODULE, "--lane", "forked")
        parts.python(
            "web", "gunicorn", *f"{MODULE}:make_web() --preload --no-control-socket -b 127.0.0.1:{port}".split()
        )
        parts.python("worker", "celery", *f"-A {MODULE} worker -c 1 --without-mingle --without-gossip".split())
        assert wait_for(lambda: answers(port), alive=lambda: not parts.dead(parts.running), deadline_ms=120_000)
        with intercept(propagate_to=[f"127.0.0.1:{port}"], secrets=SECRET), workflow("order", runtime=runtime) as wf:
            with pytest.raises(httpx.TransportError):
                httpx.post(f"http://127.0.0.1:{port}/web", timeout=120, trust_env=False)
            assert httpx.post(f"http://127.0.0.1:{port}/web", timeout=120, trust_env=False).text == "web"
            assert (
                sender.send_task("work", ["task"], queue=topic_prefix).get(120, disable_sync_subtasks=False) == "task"
            )
            assert world() == ["+web1", "+web2", "+task1", "+task2"]
            assert wf.fail("the order is cancelled", within="2m").complete
        with pytest.raises(OutsideWorkflow):
            sender.send_task("work", ["outside"], queue=topic_prefix).get(120, disable_sync_subtasks=False)
        assert sorted(world()[4:6]) == ["-task1", "-task2"]
        assert sorted(world()[6:]) == ["-web1", "-web2"]
    finally:
        for part in parts.running:
            part.kill()
        runtime.close()
        sender.close()
        close_redis_connections()

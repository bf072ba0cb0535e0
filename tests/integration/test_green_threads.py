"""Agents in processes that gevent or eventlet has patched."""

import json
import os
import socket
import subprocess
import sys
from pathlib import Path

import pytest
from tests.integration.stub_processor import Answerer

from amends.kafka.admin.topics import create_topics
from amends.kafka.settings import KafkaSettings


def run_agent(library, when, **settings):
    done = subprocess.run(
        [sys.executable, "-m", "tests.integration.green_agent", library, when],
        env=os.environ | {f"AMENDS_{name}": value for name, value in settings.items()},
        cwd=Path(__file__).parents[2],
        capture_output=True,
        text=True,
        timeout=90,
        check=False,
    )
    assert done.returncode == 0, done.stderr
    assert "/amends/" not in done.stderr, done.stderr  # no traceback through our code
    return json.loads(done.stdout)


@pytest.mark.kafka
@pytest.mark.parametrize(
    ("library", "when"),
    [
        ("gevent", "late"),
        ("eventlet", "early"),
        pytest.param("eventlet", "late", marks=pytest.mark.exhaustive),
        pytest.param("gevent", "early", marks=pytest.mark.exhaustive),
    ],
)
def test_concurrent_workflows_run_and_resume(library, when, kafka, topic_prefix):
    servers = kafka.bootstrap_servers
    settings = KafkaSettings(bootstrap_servers=servers, topic_prefix=topic_prefix, partitions=2, replication_factor=1)
    create_topics(settings)
    with Answerer(settings) as processor:
        output = run_agent(
            library, when, KAFKA__BOOTSTRAP_SERVERS=servers, KAFKA__TOPIC_PREFIX=topic_prefix, KAFKA__PARTITIONS="2"
        )
        assert [processor.statuses(name).count("shop.charge SUCCEEDED") for name in "abc"] == [1, 1, 1]
    assert output == {"outcomes": ["Succeeded"] * 3, "world": [f"charge {name} 1" for name in "abc"]}


@pytest.mark.parametrize("library", ["gevent", pytest.param("eventlet", marks=pytest.mark.exhaustive)])
def test_observe_mode_runs_every_call_while_kafka_is_down(library):
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        servers = f"127.0.0.1:{closed.getsockname()[1]}"
        output = run_agent(library, "early", MODE="observe", KAFKA__BOOTSTRAP_SERVERS=servers)
    assert len(output["world"]) == 6

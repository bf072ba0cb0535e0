"""Runs a real processor and compensator for the travel tools, and agents in processes of their own."""

from __future__ import annotations

import os
import subprocess
import sys
import uuid
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path

from tests.frameworks import travel
from tests.frameworks.world import VARIABLE

from amends.kafka import KafkaSettings, create_topics
from amends.local.servers.kafka import start_kafka
from amends.local.servers.redis import start_redis

ROOT = Path(__file__).resolve().parents[2]


@dataclass(frozen=True)
class Deployment:
    folder: Path
    environment: dict[str, str]

    def run_agent(self, framework, scene):
        command = [sys.executable, "-m", "tests.frameworks.agent_process", framework, scene]
        return subprocess.run(command, cwd=ROOT, env=self.environment, capture_output=True, text=True, timeout=200)


@contextmanager
def running_amends(given_kafka, given_redis, folder, lane=travel.LANE, handlers=travel.CONTRACTS, variables=()):
    with ExitStack() as stack:
        kafka = start_kafka(given_kafka)
        stack.callback(kafka.stop)
        redis = start_redis(given_redis)
        stack.callback(redis.stop)
        prefix = f"t{uuid.uuid4().hex[:10]}"
        settings = {
            "bootstrap_servers": kafka.bootstrap_servers,
            "topic_prefix": prefix,
            "partitions": 1,
            "replication_factor": 1,
        }
        create_topics(KafkaSettings(**settings, lanes=(lane,)))
        environment = {
            **{name: value for name, value in os.environ.items() if not name.startswith("AMENDS_")},
            **{f"AMENDS_KAFKA__{name.upper()}": str(value) for name, value in settings.items()},
            "AMENDS_KAFKA__LANES": lane,
            "AMENDS_PROCESSOR__APPLICATION_ID": prefix,
            "AMENDS_COMPENSATOR__REDIS_URL": redis.url,
            "AMENDS_COMPENSATOR__REGISTRY_PREFIX": prefix,
            VARIABLE: str(folder),
            **dict(variables),
        }
        for package, arguments in (("processors", []), ("compensators", handlers)):
            command = [sys.executable, "-c", f"from amends.{package}.command import app; app()", *arguments]
            log = stack.enter_context((folder / f"{package}.log").open("wb"))
            process = subprocess.Popen(command, cwd=ROOT, env=environment, stdout=log, stderr=log)
            stack.callback(process.wait, 60)
            stack.callback(process.terminate)
        yield Deployment(folder, environment)

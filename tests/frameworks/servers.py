"""Runs a real processor and compensator for the travel tools, and agents in processes of their own."""

from __future__ import annotations

import fcntl
import json
import os
import socket
import subprocess
import sys
import time
import uuid
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from itertools import takewhile
from pathlib import Path
from urllib.request import ProxyHandler, Request, build_opener

from tests.frameworks import travel
from tests.frameworks.world import VARIABLE

from amends.common.config.dev_server import READY_LOCK, DevServer
from amends.kafka import KafkaSettings
from amends.kafka.admin.topics import create_topics
from amends.local.servers.kafka import start_kafka
from amends.local.servers.redis import start_redis
from amends.local.supervision.child_process import free_port

ROOT = Path(__file__).resolve().parents[2]


@dataclass(frozen=True)
class Deployment:
    folder: Path
    environment: dict[str, str]
    kafka: dict[str, object]

    def run_agent(self, framework, scenario):
        command = [sys.executable, "-m", "tests.frameworks.agent_process", framework, scenario]
        return subprocess.run(command, cwd=ROOT, env=self.environment, capture_output=True, text=True, timeout=200)

    @contextmanager
    def serving(self, command, folder, **variables):
        """Run a framework's server in `folder`. Yield a function that posts JSON to it and returns the response.

        The server gets no variable of amends. It finds the deployment as it would find `amends up`.
        """
        settings = DevServer(folder).file
        settings.parent.mkdir(0o700, parents=True)
        settings.touch(0o600)
        settings.write_text(json.dumps({"kafka": self.kafka}))
        plain = {name: value for name, value in self.environment.items() if not name.startswith("AMENDS_")}
        port = free_port()
        log = folder / "server.log"

        def post(path, body):
            headers = {"content-type": "application/json"}
            request = Request(post.url + path, json.dumps(body).encode(), headers)
            with build_opener(ProxyHandler({})).open(request, timeout=200) as response:
                return response.read().decode()

        post.url = f"http://127.0.0.1:{port}"

        with ExitStack() as stack:
            fcntl.flock(stack.enter_context(settings.with_name(READY_LOCK).open("wb")), fcntl.LOCK_EX)
            paths = os.pathsep.join(filter(None, [str(ROOT), os.environ.get("PYTHONPATH")]))
            process = subprocess.Popen(
                [*command, "--host", "127.0.0.1", "--port", str(port)],
                cwd=folder,
                env={**plain, "PYTHONPATH": paths, **variables},
                stdout=stack.enter_context(log.open("wb")),
                stderr=subprocess.STDOUT,
            )
            stack.callback(process.wait, 60)
            stack.callback(process.terminate)
            give_up_at = time.monotonic() + 200
            while not _listens(port):
                assert process.poll() is None, log.read_text()
                assert time.monotonic() < give_up_at, log.read_text()
                time.sleep(0.1)
            yield post


def _listens(port):
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0


def read_events(stream):
    """Return the data of each server-sent event, up to the `end` event that LangGraph's newer servers add."""
    lines = takewhile(lambda line: line != "event: end", stream.splitlines())
    return [json.loads(line.removeprefix("data:")) for line in lines if line.startswith("data:")]


@contextmanager
def running_amends(
    given_kafka, given_redis, folder, lane=travel.LANE, handlers=travel.CONTRACTS, variables=(), cwd=ROOT
):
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
            process = subprocess.Popen(command, cwd=cwd, env=environment, stdout=log, stderr=log)
            stack.callback(process.wait, 60)
            stack.callback(process.terminate)
        yield Deployment(folder, environment, {**settings, "lanes": [lane]})

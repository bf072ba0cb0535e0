"""The processes of the failure tests: an installation that all scenarios share, and what each one starts and kills."""

from __future__ import annotations

import json
import re
import subprocess
import threading
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import httpx
from tests.gateway.hotel import Hotel
from tests.gateway.proxy import Proxy
from tests.integration.running_components import phases
from tests.support import typescript
from tests.support.http_server import served
from tests.support.kafka_helpers import DEADLINE_S, eventually

from amends.kafka import KafkaSettings
from amends.kafka.consume.base import HEAD
from amends.kafka.consume.partition_reader import PartitionReader
from amends.local.servers.readiness import answers
from amends.local.supervision.child_process import free_port
from amends.local.supervision.components import ManagedProcess, ManagedProcesses, environment
from amends.schemas.commands import Incident, Phase
from amends.schemas.serialization.codec import decode

HERE = Path(__file__).parent
TOKEN = "the-token-of-these-tests"


@dataclass
class Gateway:
    process: ManagedProcess
    port: int

    def count_runs(self) -> float:
        metrics = httpx.get(f"http://127.0.0.1:{self.port}/metrics", trust_env=False, verify=False, timeout=DEADLINE_S)
        return float(re.search(r"^amends_gateway_runs (\S+)", metrics.text, re.MULTILINE)[1])


class Installation:
    """A processor, a compensator, the undo route, the hotel, and a `spare` gateway that is never stopped."""

    def __init__(self, kafka: KafkaSettings, redis_url: str, folder: Path, stack: ExitStack) -> None:
        self.kafka, self.hotel, self._starting = kafka, stack.enter_context(Hotel()), threading.Semaphore(2)
        stack.enter_context(served(self.hotel))
        route = free_port()
        settings = environment(kafka, redis_url) | {
            "AMENDS_PROCESSOR__APPLICATION_ID": kafka.topic_prefix,
            "AMENDS_COMPENSATOR__REGISTRY_PREFIX": kafka.topic_prefix,
            "AMENDS_COMPENSATOR__PROCESSES": "1",
            "AMENDS_COMPENSATOR__CONNECTIONS__APP__URL": f"http://127.0.0.1:{route}",
            "AMENDS_COMPENSATOR__CONNECTIONS__APP__TOKEN": TOKEN,
            "AMENDS_GATEWAY__TOKEN": TOKEN,
        }
        self.processes = ManagedProcesses(settings, folder)
        stack.callback(self.processes.stop)
        command = [typescript.NODE, HERE / "hotel.mts", str(route)]
        undos = stack.enter_context(
            subprocess.Popen(command, env=typescript.environment(HOTEL=self.hotel.url, **settings))
        )
        stack.callback(undos.kill)
        health = free_port()
        self.processor = self.processes.amends("processor", "processor", f"--health-port={health}")
        self.processes.amends("compensator", "compensator", "--lane=default")
        self.spare = self.start_gateway("spare")
        eventually(lambda: answers(route) and answers(health))

    def start_gateway(self, name: str, port: int = 0) -> Gateway:
        with self._starting:  # many starts at once would starve the scenarios whose leases are running
            port = port or free_port()
            process = self.processes.amends(name, "gateway", f"--port={port}")
            eventually(lambda: f"port {port}" in process.log_tail() or not process.child.alive, interval_s=0.05)
        assert process.child.alive, process.log_tail()
        return Gateway(process, port)

    def read(self, topic: str, workflow_id: str) -> list[Any]:
        """Return a workflow's records in a topic."""
        with PartitionReader(self.kafka) as reader:
            ends = reader.ends(topic, range(self.kafka.partitions))
            values = [record.value for batch in reader.read(dict.fromkeys(ends, HEAD), ends) for record in batch]
        return [each for each in map(decode, filter(None, values)) if getattr(each, "workflow_id", "") == workflow_id]


class Client:
    """A process that runs one task in `client.mts`, through a proxy of its own."""

    def __init__(self, scene: Scene, gateway: Gateway, options: dict[str, object], stack: ExitStack) -> None:
        self._prefix, self.proxy, self.events = scene.name, stack.enter_context(Proxy(gateway.port)), {}
        stack.enter_context(served(self.proxy))
        hotel = scene.installation.hotel.url
        env = typescript.environment(HOTEL=hotel, AMENDS_GATEWAY__URL=self.proxy.url, AMENDS_GATEWAY__TOKEN=TOKEN)
        self._command, self._env, self._stack = [typescript.NODE, HERE / "client.mts", json.dumps(options)], env, stack

    def start(self) -> Client:
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "bufsize": 0}
        self.process = self._stack.enter_context(subprocess.Popen(self._command, env=self._env, **pipes))
        self._reader = threading.Thread(target=self._read)
        self._reader.start()
        self._stack.callback(self._reader.join)
        self._stack.callback(self.process.kill)
        return self

    @property
    def workflow_id(self) -> str:
        return self.wait_for("opened")["workflowId"]

    def wait_for(self, event: str) -> dict[str, Any]:
        eventually(lambda: event in self.events or not self._reader.is_alive(), interval_s=0.05)
        assert event in self.events, f"the client has exited without the event {event!r}"
        return self.events[event]

    def order(self, do: str, **details: str) -> None:
        with suppress(BrokenPipeError):  # its events show why it has exited
            self.process.stdin.write(json.dumps({"do": do, **details}).encode() + b"\n")

    def begin(self, guest: str, *, label: str = "", tool: str = "book", **how: str) -> None:
        """Start a call. With `hold`, return once its tool waits "before" or "after" the effect, until `release`."""
        self.order("call", label=label or guest, guest=f"{self._prefix}/{guest}", tool=tool, **how)
        if "hold" in how:
            self.wait_for(f"holds {guest}")

    def call(self, guest: str, *, label: str = "", **how: str) -> dict[str, Any]:
        """Make a call, and return the event with its `value` or `error`. A repeat needs a `label`."""
        self.begin(guest, label=label, **how)
        return self.wait_for(f"answered {label or guest}")

    def release(self, guest: str) -> dict[str, Any]:
        self.order("release", label=guest)
        return self.wait_for(f"answered {guest}")

    def end(self, how: str = "finish") -> str:
        """Let the task's function "finish", "pause" or "fail", and return the outcome or the error's code."""
        self.order(how)
        return self.wait_for("ended")["outcome"]

    def move_to(self, gateway: Gateway) -> None:
        self.proxy.target = gateway.port

    def describe(self) -> str:
        exchanges = (f"{e.answered_at_s:.1f} :{e.port} {e.operation} {e.status} {e.reply}" for e in self.proxy.answered)
        return "\n".join([f"client events: {self.events}", *(f"{each:.300}" for each in exchanges)])

    def _read(self) -> None:
        for event in map(json.loads, self.process.stdout):
            self.events[event["event"]] = event


class Scene:
    """One scenario's clients, gateways and guests."""

    def __init__(self, installation: Installation, name: str, stack: ExitStack) -> None:
        self.installation, self.name, self.spare, self._stack = installation, name, installation.spare, stack
        self.clients: list[Client] = []

    def start_gateway(self, port: int = 0) -> Gateway:
        gateway = self.installation.start_gateway(f"{self.name}-{port}", port)
        self._stack.callback(gateway.process.kill)
        return gateway

    def prepare_client(self, gateway: Gateway | None = None, **options: object) -> Client:
        """Return a client that has not started. `options` are those of `runTask`, and the contracts' `call_lease`."""
        self.clients.append(Client(self, gateway or self.spare, options, self._stack))
        return self.clients[-1]

    def open_task(self, gateway: Gateway | None = None, **options: object) -> Client:
        client = self.prepare_client(gateway, **options).start()
        client.wait_for("opened")
        return client

    def fail_over(self, gateway: Gateway) -> None:
        """Kill a gateway with SIGKILL, and send all clients to the spare one."""
        gateway.process.kill()
        for client in self.clients:
            client.move_to(self.spare)

    def run_command(self, *arguments: str) -> None:
        command = self.installation.processes.amends(f"{self.name}-command", *arguments)
        assert command.child.process.wait(DEADLINE_S) == 0, command.log_tail()

    def rooms(self) -> dict[str, list[str]]:
        """Return what the hotel has done for each guest of this scenario."""
        history = self.installation.hotel.history.copy().items()
        return {name.partition("/")[2]: list(done) for name, done in history if name.startswith(f"{self.name}/")}

    def was_probed(self, guest: str) -> bool:
        return f"{self.name}/{guest}" in self.installation.hotel.probed

    def events(self, client: Client) -> list[Any]:
        return self.installation.read(self.installation.kafka.topics.ledger, client.workflow_id)

    def incidents(self, client: Client) -> list[Incident]:
        return self.installation.read(self.installation.kafka.topics.incidents, client.workflow_id)

    def phase(self, client: Client) -> Phase | None:
        return phases(self.installation.kafka).get(client.workflow_id)

    def expect(self, client: Client, phase: Phase, **rooms: list[str]) -> None:
        """Wait for these rooms and this phase. Check the rooms again then, because no further undo can be due."""
        with suppress(AssertionError):  # the assertion below shows the difference
            eventually(lambda: self.rooms() == rooms, interval_s=0.1)
            eventually(lambda: self.phase(client) is phase, interval_s=0.5)
        found = (self.rooms(), self.phase(client))
        assert found == (rooms, phase), found


@contextmanager
def open_scene(installation: Installation, name: str) -> Iterator[Scene]:
    """Stop a scenario's processes at its end, and add what its clients saw to its failure."""
    with ExitStack() as stack:
        scene = Scene(installation, name, stack)
        try:
            yield scene
        except Exception as error:
            for client in scene.clients:
                error.add_note(client.describe())
            raise

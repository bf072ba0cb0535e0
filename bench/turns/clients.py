"""The processes whose turns are measured: an agent in Python, or a gateway. Each has a relay of its own."""

from __future__ import annotations

import contextlib
import subprocess
import sys
import time
import uuid
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from typing import Any

import httpx

from amends.local.servers.readiness import wait_for
from amends.local.supervision.child_process import free_port
from amends.local.supervision.components import ManagedProcesses, find_port_owner
from bench.processes import own_cpu_s
from bench.tools import LANE
from bench.turns.relay import Relay

BROKER = "AMENDS_KAFKA__BOOTSTRAP_SERVERS"
AGENT = "bench.turns.agent"
AFTER_S = 0.02
"""How long the meters keep running after a turn, to include the work that it leaves to other threads."""
CONTRACT = {"effect": "compensable", "undo": {"arguments": {"id": "output.id"}, "lane": LANE}}


@dataclass(frozen=True, slots=True)
class Cost:
    """What one turn took while the relay added `delay_ms` to each reply."""

    delay_ms: float
    duration_ms: float
    cpu_ms: float
    bytes: int
    connections: int


@dataclass(frozen=True, slots=True)
class Client:
    """A process that reaches Kafka through `relay`. `answer` has it run a turn in a thread."""

    pid: int
    relay: Relay
    answer: Callable[[str], None]

    def measure(self, thread: str, delay_ms: float = 0) -> Cost:
        relay = self.relay
        relay.delay_s = delay_ms / 1_000
        cpu_s, reply_bytes, connections = own_cpu_s(self.pid), relay.reply_bytes, relay.connections
        began = time.monotonic()
        self.answer(thread)
        duration_s = time.monotonic() - began
        relay.delay_s = 0
        time.sleep(AFTER_S)
        return Cost(
            delay_ms=delay_ms,
            duration_ms=1_000 * duration_s,
            cpu_ms=1_000 * (own_cpu_s(self.pid) - cpu_s),
            bytes=relay.reply_bytes - reply_bytes,
            connections=relay.connections - connections,
        )


@contextlib.contextmanager
def python_agent(
    parts: ManagedProcesses, relay: Relay, module: str = AGENT, *, has_threads: bool = True
) -> Iterator[Client]:
    """Start the agent in `module`, and wait until it has protected its tools."""
    command = [sys.executable, "-c", f"from {module} import serve; serve()"]
    variables = {**parts.environment, BROKER: relay.address}
    pipe = subprocess.PIPE
    with subprocess.Popen(command, env=variables, cwd=parts.folder, stdin=pipe, stdout=pipe, text=True) as agent:

        def expect(word: str) -> None:
            assert agent.stdout is not None
            if agent.stdout.readline() != f"{word}\n":
                raise SystemExit("an agent has failed; its error is above")

        def answer(thread: str) -> None:
            print(thread if has_threads else "", file=agent.stdin, flush=True)
            expect("done")

        try:
            expect("ready")
            yield Client(agent.pid, relay, answer)
        finally:
            agent.kill()


@contextlib.contextmanager
def gateway(parts: ManagedProcesses, relay: Relay) -> Iterator[Client]:
    """Start `amends gateway`, which ends with `parts`. This process sends it the requests of each turn."""
    port = free_port()
    server = parts.amends("gateway", "gateway", f"--port={port}", environment={BROKER: relay.address})
    if not wait_for(
        lambda: bool(find_port_owner(port, [server])), alive=lambda: server.child.alive, deadline_ms=60_000
    ):
        raise SystemExit(f"the gateway did not start:\n{server.log_tail()}")
    with httpx.Client(base_url=f"http://127.0.0.1:{port}/v1", trust_env=False, timeout=60) as http:

        def post(operation: str, **body: Any) -> dict[str, Any]:
            reply = http.post(operation, json=body)
            while reply.json().get("error") == "pending":
                reply = http.post(operation, json=body)
            if reply.is_error:
                raise SystemExit(f"the gateway has refused `{operation}`: {reply.text}")
            return reply.json()

        def answer(thread: str) -> None:
            id = uuid.uuid4().hex
            post("open", run_id=id, tools={"book": CONTRACT}, options={"chat": True}, thread=thread, message=id)
            call = {"run_id": id, "id": id, "tool": "book", "input": {"item": id}}
            ticket = post("call", **call)["ticket"]
            post("call", **call, outcome={"ticket": ticket, "status": "returned", "output": {"id": id}})
            ended = post("end", run_id=id, how="finished")
            if ended["outcome"] != "succeeded":
                raise SystemExit(f"a turn through the gateway has failed: {ended}")

        yield Client(server.pid, relay, answer)

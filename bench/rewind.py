"""Measure a rewind of evicted workflows through a console, beside `bench drain` on the same processes.

python -m bench rewind [--workflows 10000] [--families 500] [--chain 50] [--engine faust] [--json FILE]

After the drain, the benchmark writes three releases of successful workflows, each with three no-op undos:

- `parallel`: workflows that share nothing.
- `families`: parents whose calls are made by a child.
- `chain`: workflows that all declare one resource, so that they are rolled back in turn, as those on one table are.

When the processor has evicted them, each release is rewound through the console's API. A rewind's time runs from its
start to its last UNDONE, by the broker's clock. Meanwhile, an agent keeps failing workflows of its own.

The bytes that each component has received from Kafka include background work, and leave out closed connections. The
console fetches an evicted workflow's records by offset and gets whole batches, so workflows that run in turn cost more.
"""

from __future__ import annotations

import argparse
import contextlib
import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from itertools import chain
from typing import Any

import httpx

from amends.kafka.produce.publisher import Ack, Publisher
from amends.local.supervision.child_process import free_port
from amends.schemas._record import replace
from amends.schemas.attributes.children import CHILD_STARTED_OFFSET
from amends.schemas.attributes.workflows import RELEASE
from amends.schemas.facts import LedgerEvent, StepEvent, StepStatus, WorkflowEvent, WorkflowStatus
from amends.schemas.rules.data_flow import RULES, id_digest
from amends.schemas.serialization.codec import encode
from amends.schemas.topics import FAUST, TRANSACTIONS
from bench import drain, recovery
from bench.environment import BenchEnvironment, bench_environment, measure
from bench.loads import Agent
from bench.report import Figures, percentile
from bench.scale.meters import socket_bytes

GRACE_MS = 10_000
"""A child must start within half of this after its announcement."""
FAMILIES_AT_ONCE = 200
IDLE_S = 8.0
WITHIN_S = 600
ORDINARY_PER_S = 5


class Console:
    """A console process and its API."""

    def __init__(self, here: BenchEnvironment) -> None:
        port = free_port()
        own = {"AMENDS_PROCESSOR__GRACE_MS": str(GRACE_MS), "AMENDS_CONSOLE__REWIND_ALONE_WORKFLOWS_MAX": str(10**9)}
        self.part = here.parts.amends("console", "console", "--development", "--port", str(port), environment=own)
        self._client = httpx.Client(base_url=f"http://127.0.0.1:{port}/api/v1", timeout=WITHIN_S, trust_env=False)

    def post(self, path: str, **body: object) -> Any:
        """Return the data of the answer, once the console is up and has caught up with Kafka."""
        return _await(lambda: self._send("POST", path, {"by": "bench", **body}), f"the console did not answer {path}")

    def get(self, path: str) -> Any:
        return _await(lambda: self._send("GET", path, None), f"the console did not answer {path}")

    def _send(self, method: str, path: str, body: object) -> Any:
        with contextlib.suppress(httpx.ConnectError):
            response = self._client.request(method, path, json=body)
            if response.is_success:
                return response.json()["data"]
            if response.status_code != httpx.codes.SERVICE_UNAVAILABLE:
                raise SystemExit(f"the console answered {path} with {response.status_code}: {response.text}")
        return None


def _await[T](look: Callable[[], T | None], failure: str) -> T:
    until = time.monotonic() + WITHIN_S
    while not (found := look()):
        if time.monotonic() > until:
            raise SystemExit(f"{failure} within {WITHIN_S} s")
        time.sleep(0.5)
    return found


def _succeeded(workflow_id: str, release: str, resource: str, **start: Any) -> Iterator[LedgerEvent]:
    """Yield the events of a successful workflow whose calls declare `resource`."""
    started, *steps = drain.begun(workflow_id)
    yield replace(started, attributes={RELEASE: release, **start.pop("attributes", {})}, **start)
    for event in steps:
        assert isinstance(event, StepEvent)
        touches = (id_digest(resource),) if event.status is StepStatus.STARTED else ()
        yield replace(event, data_flow=RULES, touches=touches)
    yield WorkflowEvent(workflow_id, 0, WorkflowStatus.SUCCEEDED)


def _write_families(publisher: Publisher, topic: str, numbers: Sequence[int]) -> None:
    def write(events: Iterable[WorkflowEvent]) -> list[Ack]:
        acks: dict[int, Any] = {}
        for number, event in enumerate(events):
            key = event.workflow_id.encode()
            publisher.send(topic, key=key, value=encode(event), on_done=lambda ack, n=number: acks.update({n: ack}))
        publisher.flush(60_000)
        return [acks[number] for number in range(len(numbers))]

    parents, children = ([f"{name}-{number}" for number in numbers] for name in ("parent", "families"))
    label: dict[str, Any] = {"lease_ms": drain.LEASE_MS, "attributes": {RELEASE: "families"}}
    starts = write(WorkflowEvent(parent, 0, WorkflowStatus.STARTED, "bench", **label) for parent in parents)
    pairs = list(zip(parents, children, strict=True))
    announced = write(WorkflowEvent(p, 0, WorkflowStatus.CHILD_STARTED, child_workflow_id=c) for p, c in pairs)
    events: list[LedgerEvent] = []
    for (parent, child), start, announcement in zip(pairs, starts, announced, strict=True):
        link = {"parent_workflow_id": parent, "parent_workflow_offset": start.offset}
        link |= {"child_started_at_ms": announcement.appended_at_ms}
        attributes = {CHILD_STARTED_OFFSET: str(announcement.offset)}
        events += _succeeded(child, "families", child, attributes=attributes, **link)
        events.append(WorkflowEvent(parent, 0, WorkflowStatus.SUCCEEDED))
    drain.write(publisher, topic, events)


def _write_releases(here: BenchEnvironment, sizes: dict[str, int]) -> None:
    """Write the small releases first, so that the large one lies between them and the end of the ledger."""
    topic = here.settings.topics.ledger
    with Publisher(here.settings, deadline_ms=60_000) as publisher:
        for first in range(0, sizes["families"], FAMILIES_AT_ONCE):
            _write_families(publisher, topic, range(sizes["families"])[first : first + FAMILIES_AT_ONCE])
        in_turn = (_succeeded(f"chain-{number}", "chain", "table") for number in range(sizes["chain"]))
        drain.write(publisher, topic, chain.from_iterable(in_turn))
        names = (f"parallel-{number}" for number in range(sizes["parallel"]))
        drain.write(publisher, topic, chain.from_iterable(_succeeded(name, "parallel", name) for name in names))


def _await_eviction(here: BenchEnvironment) -> None:
    """Wait until the processor has deleted the status record of every workflow that is to be rewound."""
    time.sleep(GRACE_MS / 1000)
    prefixes = (b"parallel-", b"families-", b"parent-", b"chain-")
    _await(lambda: not any(key.startswith(prefixes) for key in recovery.held_ids(here.settings)), "nothing was evicted")


def _measure_ordinary(here: BenchEnvironment, since: list[int], to: list[int]) -> Figures:
    """Return the latency of the agent's rollbacks that began between the offsets, once all of them have ended."""

    def read() -> list[float] | None:
        window = recovery.read(here.settings, since, to)
        is_over = len(window.recoveries_ms) == len(window.stories)
        return (window.recoveries_ms or [float("nan")]) if is_over else None

    found = _await(read, "the ordinary rollbacks did not end")
    return {"ordinary_p50_ms": percentile(found, 0.5), "ordinary_p99_ms": percentile(found, 0.99)}


def _rewind(here: BenchEnvironment, console: Console, health_port: int, release: str, workflows: int) -> Figures:
    pids = {part.name: part.pid for part in here.parts.running if part.name in ("processor", "compensator", "console")}

    def count_replayed() -> int:
        return int(httpx.get(f"http://127.0.0.1:{health_port}/healthz", timeout=WITHIN_S).json()["replayed"])

    def preview() -> Any:
        return console.post("/rewinds", selection={"release": release, "since_ms": 1})

    preview()  # waits for the console to catch up
    began = time.monotonic()
    shown = preview()
    preview_s = time.monotonic() - began
    if shown["count"] != workflows:
        raise SystemExit(f"the preview has {shown['count']} of {workflows} workflows: {shown['skipped']}")
    since, replayed, received = recovery.ends_of(here.settings), count_replayed(), socket_bytes(pids, here.kafka_port)
    path, began_ms = f"/rewinds/{shown['id']}", time.time() * 1000
    console.post(f"{path}/start", version=shown["version"], reason="benchmark")
    found = drain.drained(here.settings, since, workflows, f"{release}-", WITHIN_S)
    to, took_s = recovery.ends_of(here.settings), (max(found.undone_ms) - began_ms) / 1000
    _await(lambda: console.get(path)["status"] == "finished", "the rewind did not finish")
    after = socket_bytes(pids, here.kafka_port)
    print(f"  {release}: rewound in {took_s:.1f} s", flush=True)
    return {
        "workflows": workflows,
        "preview_s": preview_s,
        "workflows_s": workflows / took_s,
        "undone_again": found.repeated,
        "ledger_records": sum(since),
        "replayed_per_workflow": (count_replayed() - replayed) / workflows,
        "received_kb_per_workflow": {
            name: (after[name]["received"] - received[name]["received"]) / 1000 / workflows for name in pids
        },
        **_measure_ordinary(here, since, to),
    }


def run(options: argparse.Namespace) -> Figures:
    sizes = {"parallel": options.workflows, "families": options.families, "chain": options.chain}
    with bench_environment("rewind", options.partitions, options.engine) as here:
        health_port = free_port()
        here.parts.environment["AMENDS_PROCESSOR__HEALTH_PORT"] = str(health_port)
        here.parts.python("processor", "bench.short_grace", str(GRACE_MS))
        here.compensator()
        figures: Figures = {"engine": options.engine, "drain": drain.measure_drain(options, here.settings, here.parts)}
        print("  writing the releases, and waiting for their eviction and for the console", flush=True)
        _write_releases(here, sizes)
        console = Console(here)
        Agent(here.parts, "ordinary", f"{ORDINARY_PER_S}/s", 10 * WITHIN_S, warm_s=0.0)  # it also makes time pass
        _await_eviction(here)
        console.post("/rewinds", selection={"release": "none", "since_ms": 1})
        since = recovery.ends_of(here.settings)
        time.sleep(IDLE_S)
        figures["idle"] = _measure_ordinary(here, since, recovery.ends_of(here.settings))
        return figures | {name: _rewind(here, console, health_port, name, size) for name, size in sizes.items() if size}


def describe(figures: Figures) -> Iterator[str]:
    def describe_ordinary(each: Figures) -> str:
        return f"ordinary rollbacks p50 {each['ordinary_p50_ms']:.0f} ms, p99 {each['ordinary_p99_ms']:.0f} ms"

    drain_s = figures["drain"]["workflows_s"]
    yield f"drain: {drain_s:.0f} workflows/s\nidle: {describe_ordinary(figures['idle'])}"
    for name, each in _list_rewinds(figures):
        received = ", ".join(f"{part} {size:.0f}" for part, size in each["received_kb_per_workflow"].items())
        yield (
            f"{name}: {each['workflows']} workflows at {each['workflows_s']:.1f}/s, "
            f"{each['workflows_s'] / drain_s:.2f} times the drain, {each['undone_again']} undone twice, "
            f"previewed in {each['preview_s']:.1f} s\n"
            f"  per workflow: {each['replayed_per_workflow']:.0f} of the ledger's {each['ledger_records']} records "
            f"replayed; kB received from Kafka: {received}\n  {describe_ordinary(each)}"
        )


def _list_rewinds(figures: Figures) -> list[tuple[str, Figures]]:
    return [(name, figures[name]) for name in ("parallel", "families", "chain") if name in figures]


def main(arguments: list[str]) -> int:
    parser = argparse.ArgumentParser(prog="bench rewind", description=__doc__)
    parser.add_argument("--workflows", type=int, default=10_000, help="in the drain, and in the parallel rewind")
    parser.add_argument("--families", type=int, default=500, help="parents with one child each")
    parser.add_argument("--chain", type=int, default=50, help="workflows on one resource")
    parser.add_argument("--engine", choices=(TRANSACTIONS, FAUST), default=TRANSACTIONS, help="processor engine")
    parser.add_argument("--warm", type=float, default=20.0, help="seconds of warm-up load")
    parser.set_defaults(per_second=drain.PER_SECOND, target=drain.TARGET)
    _, figures = measure(parser, arguments, run)
    print("\n".join(describe(figures)))
    return 1 if any(each["undone_again"] for _, each in _list_rewinds(figures)) else 0

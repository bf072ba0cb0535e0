"""Measure a mass rollback: many workflows fail at once, with no-op undos, while new work continues.

python -m bench drain [--workflows 10000] [--per-second 20] [--target 300] [--warm 20] [--json FILE]

The benchmark writes workflows of three steps to the ledger as agents would, and then writes FAILED for all of them as
fast as the broker allows. The drain time runs from the first FAILED to the last UNDONE, by the broker's clock. A
separate agent runs the standard workload at a fixed rate, and its step latency is measured before and during the drain.
"""

from __future__ import annotations

import argparse
import json
import time
from collections.abc import Iterable
from dataclasses import dataclass, field
from itertools import chain

from amends.kafka.errors import WriteError
from amends.kafka.produce.publisher import Ack, Publisher
from amends.kafka.records import Outgoing
from amends.kafka.settings import KafkaSettings
from amends.local.supervision.components import ManagedProcesses
from amends.schemas.facts import (
    LedgerEvent,
    StepEvent,
    StepStatus,
    UndoEvent,
    UndoStatus,
    WorkflowEvent,
    WorkflowStatus,
)
from amends.schemas.serialization.codec import encode
from bench import recovery
from bench.environment import bench_environment, measure
from bench.loads import Agent
from bench.report import Figures, percentile
from bench.tools import LANE, step
from bench.workload.service import RESULT

STEPS = 3
PREFIX = "mass-"
LEASE_MS = 600_000
"""A long lease, because these workflows send no heartbeats."""
BEFORE_S = 8.0
WITHIN_S = 300
PER_SECOND, TARGET = 20.0, 300.0


def begun(workflow_id: str) -> Iterable[LedgerEvent]:
    """Yield the events of an open workflow that has made its calls."""
    yield WorkflowEvent(workflow_id, 0, WorkflowStatus.STARTED, agent_id="bench", lease_ms=LEASE_MS)
    contract, tool = step.tool.contract_bytes, step.tool.contract.tool_name
    for number in range(STEPS):
        step_id, attempt = f"{workflow_id}-{number}".ljust(32, "0"), f"p-{number}"
        effect, arguments = step.tool.contract.effect, f'{{"id": "r-{number}"}}'.encode()
        yield StepEvent(
            workflow_id,
            step_id,
            attempt,
            0,
            StepStatus.STARTED,
            tool,
            side_effect_classification=effect,
            contract=contract,
        )
        output = json.dumps({"id": f"r-{number}", "data": RESULT}).encode()
        yield StepEvent(
            workflow_id,
            step_id,
            attempt,
            0,
            StepStatus.SUCCEEDED,
            tool,
            side_effect_classification=effect,
            output_payload=output,
            undo_arguments=arguments,
        )


def write(publisher: Publisher, topic: str, events: Iterable[LedgerEvent]) -> None:
    """Write events and wait until all are acknowledged."""
    write_records(publisher, (Outgoing(topic, event.workflow_id.encode(), encode(event)) for event in events))


def write_records(publisher: Publisher, records: Iterable[Outgoing]) -> None:
    """Write records and wait until all are acknowledged."""
    refused: list[WriteError] = []

    def done(answer: Ack | WriteError) -> None:
        if not isinstance(answer, Ack):
            refused.append(answer)

    for number, record in enumerate(records):
        publisher.send(record.topic, key=record.key, value=record.value, partition=record.partition, on_done=done)
        if number % 5_000 == 4_999:
            publisher.flush(60_000)
    publisher.flush(60_000)
    if refused:
        raise SystemExit(f"{len(refused)} records were not written: {refused[0]}")


@dataclass
class Drain:
    """The progress of the failed workflows, as read from the ledger."""

    prefix: str = PREFIX
    failed_ms: list[int] = field(default_factory=list)
    undone: dict[str, int] = field(default_factory=dict)
    undone_ms: list[int] = field(default_factory=list)
    """For each fully undone workflow, the time of its last undo."""
    repeated: int = 0
    _steps: set[tuple[str, str]] = field(default_factory=set)

    def note(self, event: object, at_ms: int) -> None:
        if isinstance(event, WorkflowEvent) and event.status is WorkflowStatus.FAILED:
            if event.workflow_id.startswith(self.prefix):
                self.failed_ms.append(at_ms)
        elif isinstance(event, UndoEvent) and event.status is UndoStatus.UNDONE:
            if not event.workflow_id.startswith(self.prefix):
                return
            if (event.workflow_id, event.step_id) in self._steps:
                self.repeated += 1
                return
            self._steps.add((event.workflow_id, event.step_id))
            count = self.undone[event.workflow_id] = self.undone.get(event.workflow_id, 0) + 1
            if count == STEPS:
                self.undone_ms.append(at_ms)


def drained(
    settings: KafkaSettings, since: list[int], workflows: int, prefix: str = PREFIX, within_s: float = WITHIN_S
) -> Drain:
    """Follow the ledger until every workflow whose id has the prefix is undone."""
    found = Drain(prefix)
    until = time.monotonic() + within_s
    for event, at_ms in recovery.follow(settings, since):
        found.note(event, at_ms)
        if len(found.undone_ms) == workflows:
            return found
        if time.monotonic() > until:
            break
    raise SystemExit(f"{len(found.undone_ms)} of {workflows} workflows were undone within {within_s} s")


def run(options: argparse.Namespace) -> Figures:
    with bench_environment("drain", options.partitions) as here:
        here.parts.amends("processor", "processor")
        here.parts.amends("compensator", "compensator", "bench.tools", "--lane", LANE)
        return measure_drain(options, here.settings, here.parts)


def measure_drain(options: argparse.Namespace, settings: KafkaSettings, parts: ManagedProcesses) -> Figures:
    """Run the benchmark on a processor and a compensator that have been started."""
    if options.warm:
        print(f"  warming {options.warm:g} s", flush=True)
        warm(parts, options.warm)
    names = [f"{PREFIX}{number}" for number in range(options.workflows)]
    publisher, topic = Publisher(settings, deadline_ms=60_000), settings.topics.ledger
    try:
        print(f"  starting {options.workflows} workflows", flush=True)
        write(publisher, topic, chain.from_iterable(begun(name) for name in names))
        load = f"{options.per_second}/s"
        quiet = Agent(parts, "quiet", load, BEFORE_S, warm_s=3.0)
        before_ms = steps_ms(quiet, BEFORE_S)
        busy = Agent(parts, "busy", load, max(BEFORE_S, options.workflows / options.target), warm_s=1.0)
        busy.wait_for("measuring", 60)
        since = recovery.ends_of(settings)
        print("  failing them", flush=True)
        write(publisher, topic, (WorkflowEvent(name, 0, WorkflowStatus.FAILED) for name in names))
    finally:
        publisher.close()
    found = drained(settings, since, options.workflows)
    took_s = (max(found.undone_ms) - min(found.failed_ms)) / 1_000
    print(f"  undone in {took_s:.1f} s: {options.workflows / took_s:.0f}/s", flush=True)
    during_ms = steps_ms(busy, WITHIN_S)
    return {
        "workflows": options.workflows,
        "failed_within_s": (max(found.failed_ms) - min(found.failed_ms)) / 1_000,
        "drained_s": took_s,
        "workflows_s": options.workflows / took_s,
        "undone_again": found.repeated,
        "step_before_p50_ms": percentile(before_ms, 0.5),
        "step_before_p99_ms": percentile(before_ms, 0.99),
        "step_during_p50_ms": percentile(during_ms, 0.5),
        "step_during_p99_ms": percentile(during_ms, 0.99),
    }


def warm(parts: ManagedProcesses, seconds: float, tries: int = 4) -> None:
    """Run a warm-up load, with retries, because on a busy machine the components may not be ready at first."""
    for left in reversed(range(tries)):
        try:
            Agent(parts, f"warm{left}", "32", seconds, 0.5).wait_for("{", seconds + 90)
        except SystemExit:
            if not left:
                raise
            time.sleep(5)
        else:
            return


def steps_ms(agent: Agent, within_s: float) -> list[float]:
    """Wait for the agent to finish, and return the overhead that amends added to each of its steps."""
    report = json.loads(agent.wait_for("{", within_s + 90))
    return [max(0.0, us - report["bare_us"]) / 1_000 for us in report["step_us"]]


def main(arguments: list[str]) -> int:
    parser = argparse.ArgumentParser(prog="bench drain", description=__doc__)
    parser.add_argument("--workflows", type=int, default=10_000)
    parser.add_argument("--per-second", type=float, default=PER_SECOND, help="rate of new workflows, before and during")
    parser.add_argument("--target", type=float, default=TARGET, help="minimum drain rate, in workflows per second")
    parser.add_argument("--warm", type=float, default=20.0, help="seconds of warm-up load")
    options, figures = measure(parser, arguments, run)
    print(
        f"{figures['workflows']} workflows failed within {figures['failed_within_s']:.1f} s and were undone in "
        f"{figures['drained_s']:.1f} s: {figures['workflows_s']:.0f}/s (target {options.target:g}/s), "
        f"{figures['undone_again']} undone twice\n"
        f"new work, per step: p50 {figures['step_before_p50_ms']:.1f} ms, p99 {figures['step_before_p99_ms']:.1f} ms "
        f"before; p50 {figures['step_during_p50_ms']:.1f} ms, p99 {figures['step_during_p99_ms']:.1f} ms during"
    )
    return 0 if figures["workflows_s"] >= options.target and not figures["undone_again"] else 1

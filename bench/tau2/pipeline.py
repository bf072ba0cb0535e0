"""Run the system around the agents: broker, Redis, processor, compensator and databases, each in its own process."""

from __future__ import annotations

import contextlib
import dataclasses
import functools
import json
import threading
import time
from collections import Counter
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from pathlib import Path

from amends.kafka.consume.base import HEAD
from amends.kafka.consume.partition_reader import PartitionConsumer
from amends.kafka.records import Record, TopicPartition
from amends.kafka.settings import KafkaSettings
from amends.local.servers.provision import Servers
from amends.local.servers.readiness import answers, wait_for
from amends.local.supervision.child_process import free_port, make_folder, remove_folder
from amends.local.supervision.components import ManagedProcess, ManagedProcesses, environment, make_topics
from amends.schemas.commands import Incident, IncidentState, Phase, StatusRecord
from amends.schemas.facts import StepEvent, StepStatus, UndoEvent, UndoStatus
from amends.schemas.serialization.codec import UnreadableRecord, decode
from bench.tau2.databases import ADDRESS, NO_DRY_RUN
from bench.tau2.domains import LANES, Case

READY_MS = 60_000
AGENT_PROCESSES = 4
PARTITIONS = 8
QUIET_S = 5.0
"""After this long without a record, all work that can proceed despite open incidents is assumed to be done."""


class Broken(RuntimeError):  # noqa: N818
    """A component exited or failed to start, or the cases did not finish. The message has the details."""


@dataclass
class Seen:
    """What has been read so far from the ledger, the status topic and the incidents topic."""

    phases: dict[str, Phase] = field(default_factory=dict)
    writes: Counter[StepStatus] = field(default_factory=Counter)
    undos: Counter[UndoStatus] = field(default_factory=Counter)
    incidents: dict[str, Incident] = field(default_factory=dict)

    def take(self, record: Record) -> None:
        try:
            decoded = decode(record.value, record)
        except UnreadableRecord:
            return  # a tombstone
        if isinstance(decoded, StatusRecord):
            self.phases[decoded.workflow_id] = decoded.phase
        elif isinstance(decoded, StepEvent):
            self.writes[decoded.status] += 1
        elif isinstance(decoded, UndoEvent):
            self.undos[decoded.status] += 1
        elif isinstance(decoded, Incident):
            self.incidents[decoded.incident_id] = decoded

    def closed(self, workflow_id: str) -> bool:
        return self.phases.get(workflow_id) in (Phase.COMPENSATED, Phase.CLOSED_WITH_LOSS)

    def asked(self) -> dict[str, str]:
        """Return the incident kind of each workflow that waits for an operator."""
        open_ones = [i for i in self.incidents.values() if i.state is IncidentState.OPEN]
        return {incident.workflow_id: incident.kind for incident in open_ones}


class Pipeline:
    """The running components. Create it with `running`."""

    def __init__(self, settings: KafkaSettings, parts: ManagedProcesses, port: int) -> None:
        self.settings = settings
        self.port = port  # of the databases
        self._parts = parts

    def run(self, cases: Sequence[Case], lease: str, killed: str) -> list[ManagedProcess]:
        """Run the cases' agents in a few processes, and return the processes once every agent is ready to be killed."""
        shares = [cases[number::AGENT_PROCESSES] for number in range(min(AGENT_PROCESSES, len(cases)))]
        started = [self._agents(number, share, lease, killed) for number, share in enumerate(shares)]
        for part, made in started:
            if not wait_for(made.is_set, alive=lambda p=part: p.child.alive, deadline_ms=300_000):  # type: ignore[misc]
                raise Broken(f"the agents did not finish their calls:\n{part.log_tail()}")
        return [part for part, _ in started]

    def _agents(self, number: int, share: Sequence[Case], *how: str) -> tuple[ManagedProcess, threading.Event]:
        file = self._parts.folder / f"cases-{number}.json"
        file.write_text(json.dumps([{**dataclasses.asdict(case), "name": case.name} for case in share]))
        made = threading.Event()

        def heard(line: str) -> None:
            if line == "all made":
                made.set()

        return self._parts.python(f"agents-{number}", "bench.tau2.agents", str(file), *how, on_line=heard), made

    def follow(self, wanted: set[str], deadline_s: float, *, asked_is_an_end: bool) -> Seen:
        """Read the topics until every workflow in `wanted` is closed.

        With `asked_is_an_end`, a workflow that waits for an operator also counts, once the topics have gone quiet.

        Raises:
            Broken: The deadline passed, or a component exited.
        """
        seen, topics = Seen(), self.settings.topics
        partitions = [
            TopicPartition(topic, number)
            for topic in (topics.workflows, topics.ledger, topics.incidents)
            for number in range(self.settings.partitions)
        ]
        consumer = PartitionConsumer(self.settings)
        try:
            consumer.add(dict.fromkeys(partitions, HEAD))
            heard_at = time.monotonic()
            give_up_at = heard_at + deadline_s
            while True:
                for record in consumer.poll_batch(200).records:
                    seen.take(record)
                    heard_at = time.monotonic()
                asked = seen.asked()
                left = {w for w in wanted if not seen.closed(w) and not (asked_is_an_end and w in asked)}
                if not left and (not asked or time.monotonic() - heard_at > QUIET_S):
                    return seen
                self._check(left, seen, give_up_at)
        finally:
            consumer.close()

    def _check(self, left: set[str], seen: Seen, give_up_at: float) -> None:
        gone = self._parts.dead(part for part in self._parts.running if not part.name.startswith("agents"))
        if gone:
            raise Broken(f"{gone[0].name} exited:\n{gone[0].log_tail()}")
        if time.monotonic() > give_up_at:
            some = {name: seen.phases.get(name) for name in sorted(left)[:5]}
            raise Broken(f"{len(left)} workflows are not closed, such as {some}; incidents: {seen.asked()}")


@contextlib.contextmanager
def running(servers: Servers, *, dry_run: bool = True) -> Iterator[Pipeline]:
    """Run all components for the duration of the block. Raises Broken."""
    settings = KafkaSettings(
        bootstrap_servers=servers.kafka.bootstrap_servers,
        topic_prefix=f"proof{int(time.time())}",
        lanes=LANES,
        partitions=PARTITIONS,
        replication_factor=1,
    )
    make_topics(settings)
    folder = make_folder("proof")
    given = environment(settings, servers.redis.url)
    parts = ManagedProcesses(
        {**given, "AMENDS_COMPENSATOR__REGISTRY_PREFIX": settings.topic_prefix}, folder, where=Path.cwd()
    )
    try:
        parts.environment[NO_DRY_RUN] = "" if dry_run else "1"
        parts.environment[ADDRESS] = str(port := _databases(parts))
        health = [free_port(), free_port()]
        started = [
            parts.amends("processor", "processor", "--health-port", str(health[0])),
            parts.amends("compensator", "compensator", "bench.tau2.tools", "--health-port", str(health[1])),
        ]
        for part, number in zip(started, health, strict=True):
            alive = functools.partial(lambda p: p.child.alive, part)
            if not wait_for(functools.partial(answers, number), alive=alive, deadline_ms=READY_MS):
                raise Broken(f"{part.name} did not start:\n{part.log_tail()}")
        yield Pipeline(settings, parts, port)
    finally:
        parts.stop()
        remove_folder(folder)


def _databases(parts: ManagedProcesses) -> int:
    lines, ready = list[str](), threading.Event()

    def heard(line: str) -> None:
        lines.append(line)
        ready.set()

    part = parts.python("databases", "bench.tau2.databases", on_line=heard)
    if not wait_for(ready.is_set, alive=lambda: part.child.alive, deadline_ms=READY_MS):
        raise Broken(f"the databases did not start:\n{part.log_tail()}")
    return int(lines[0].removeprefix("port "))

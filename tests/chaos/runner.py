"""Runs one chaos test: starts the load, injects faults, heals everything and checks the guarantees."""

from __future__ import annotations

import contextlib
import threading
import time
import uuid
from collections import Counter
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from pathlib import Path

import psutil
import redis
from bench.processes import memory_mb
from tests.chaos.agent_pool import AgentPool
from tests.chaos.evidence import write_evidence
from tests.chaos.external_services import ExternalServices
from tests.chaos.faults import Faults
from tests.chaos.handover import FOLDER, parent_of
from tests.chaos.invariants import Case, check_guarantees
from tests.chaos.memory import ONE_ARENA, SAMPLE_EVERY_S, STEP_MB, Memory, growth_max
from tests.chaos.proxy import Link, network
from tests.chaos.schedule import EVERY_S, schedule
from tests.chaos.tools import LANES, PORT
from tests.chaos.topic_watcher import TopicWatcher
from tests.support.kafka_cluster import KafkaCluster, kafka_cluster

from amends.kafka.settings import KafkaSettings
from amends.local.servers.redis import RedisServer, start_redis
from amends.local.supervision.child_process import free_port
from amends.local.supervision.components import ManagedProcesses, environment, make_topics
from amends.schemas.facts import LedgerEvent
from amends.schemas.serialization.codec import decode
from amends.schemas.topics import TRANSACTIONS

ENGINE = "AMENDS_PROCESSOR__ENGINE"
PARTITIONS = 4
WARM, WARM_WITHIN_S = 10, 90.0
STATUS_EVERY_S = 10.0
LOOK_EVERY_S = 0.1
CLOSED_WITHIN_S = 240.0
DRAINED_WITHIN_S = 60.0
QUIET_S = 6.0
CRASHES_MAX = 8
SETTINGS = {
    "AMENDS_PRODUCER__STANDING_WITHIN_MS": "20000",
    "AMENDS_PRODUCER__CONFIRM_WITHIN_MS": "20000",
    "AMENDS_COMPENSATOR__PROCESSES": "1",
    "AMENDS_PROCESSOR__STALL_MS": "45000",
}


@dataclass
class RunResult:
    """The result of a chaos run. `violations` is empty if every guarantee held."""

    seed: int
    begun: int = 0
    closed: int = 0
    waiting: int = 0
    asked: int = 0
    faults: Counter[str] = field(default_factory=Counter)
    agent_reports: Counter[str] = field(default_factory=Counter)
    phases: Counter[str] = field(default_factory=Counter)
    growth: dict[str, float] = field(default_factory=dict)
    """The memory growth, in MB a minute, of each component that lived long enough to measure."""
    growth_max: float = 0.0
    violations: list[str] = field(default_factory=list)

    def __str__(self) -> str:
        words = [
            f"{self.begun} workflows, {self.closed} closed, {self.waiting} wait for an operator; "
            f"{self.asked} service requests; {sum(self.faults.values())} faults of {len(self.faults)} kinds",
            "agent outcomes: " + ", ".join(f"{word} {count}" for word, count in self.agent_reports.most_common()),
            "phases: " + ", ".join(f"{phase} {count}" for phase, count in self.phases.most_common()),
        ]
        grew = ", ".join(f"{name} {mb:+.1f}" for name, mb in self.growth.items())
        words.append(f"memory growth in MB/min: {grew or 'no process lived long enough'}")
        steps = ", ".join(f"{name} {mb:.0f} MB" for name, mb in STEP_MB.items())
        words.append(f"allowed: {self.growth_max:.1f} MB/min" + (f", plus one step of: {steps}" if self.faults else ""))
        return "\n".join(words)


class Chaos:
    """One chaos run, created by `chaos`. `play` may be called once."""

    def __init__(
        self, seed: int, folder: Path, cluster: KafkaCluster, registry: RedisServer, links: list[Link],
        redis_link: Link, services: ExternalServices, begun_s: float, on_line: Callable[[str], None], engine: str,
    ) -> None:  # fmt: skip
        self.seed = seed
        self.folder = folder
        self.services = services
        self.begun_s = begun_s
        self.on_line = on_line
        self.lines: list[str] = []
        self.memory = Memory()
        self._asking: threading.Thread | None = None
        count = len(cluster.brokers)
        self.settings = KafkaSettings(
            bootstrap_servers=cluster.inner_servers, topic_prefix=f"chaos-{uuid.uuid4().hex[:8]}", lanes=LANES,
            partitions=PARTITIONS, replication_factor=min(3, count),
        )  # fmt: skip
        make_topics(self.settings, engine)
        outer = self.settings.model_copy(update={"bootstrap_servers": cluster.bootstrap_servers})
        redis_url = f"redis://127.0.0.1:{redis_link.port}/0"
        variables = {
            **environment(outer, redis_url), **SETTINGS, **ONE_ARENA,
            ENGINE: engine, PORT: str(services.port), FOLDER: str(folder),
        }  # fmt: skip
        self.registry = registry
        self.parts = ManagedProcesses(variables, folder)
        self.pool = AgentPool(self.parts, self.log, seed=seed)
        self.watch = TopicWatcher(self.settings)
        self.faults = Faults(self.pool, cluster, registry, links, redis_link, services, self.log)

    def play(self, seconds: float, every_s: float | None = EVERY_S) -> RunResult:
        """Run the load with a fault about every `every_s` (None for no faults), recover, and check the guarantees."""
        planned = () if every_s is None else schedule(self.seed, seconds, every_s=every_s)
        self.watch.start()
        self.pool.start()
        self.log(f"warming up until {WARM} workflows are closed")
        self._until(lambda: self.watch.counts()[1] >= WARM, WARM_WITHIN_S)
        self.begun_s = time.monotonic()
        self.log(f"START   {len(planned)} faults in {seconds:.0f} s")
        shown_s = sampled_s = 0.0
        waiting = list(planned)
        while (now_s := time.monotonic() - self.begun_s) < seconds and not self._crash_loops():
            self.pool.look()
            while waiting and waiting[0].at_s <= now_s:
                self.faults.begin(waiting.pop(0))
            if now_s >= sampled_s + SAMPLE_EVERY_S:
                sampled_s = now_s
                self._sample(now_s)
            if now_s >= shown_s + STATUS_EVERY_S:
                shown_s = now_s
                self._status_aside()
            time.sleep(LOOK_EVERY_S)
        return self._check_run(self._heal(), now_s)

    def stop(self) -> None:
        """Stop everything. This is safe to call at any time, and more than once."""
        self.faults.abandon()
        self.pool.stop()
        self.watch.stop()

    def status(self) -> None:
        """Log the run's progress."""
        begun, closed, waiting = self.watch.counts()
        lag = self.watch.lag()
        self.log(
            f"STATUS  workflows {begun} begun, {closed} closed, {waiting} wait for an operator · "
            f"faults {sum(self.faults.done.values())} · lag {'unknown' if lag is None else lag} · "
            f"service requests {self.services.asked}"
        )

    def _sample(self, now_s: float) -> None:
        for component in self.pool.running():
            with contextlib.suppress(psutil.Error):  # the process has just exited
                self.memory.take(component.name, now_s, memory_mb(component.pid))

    def _status_aside(self) -> None:
        """Log the progress from a thread, so that unreachable brokers do not delay the fault schedule."""
        if self._asking is None or not self._asking.is_alive():
            self._asking = threading.Thread(target=self.status, name="status", daemon=True)
            self._asking.start()

    def log(self, what: str) -> None:
        line = f"{time.monotonic() - self.begun_s:8.2f} s  {what}"
        self.lines.append(line)
        self.on_line(line)

    def _crash_loops(self) -> bool:
        """Whether so many components have crashed that continuing is pointless."""
        return len(self.pool.crashed) > CRASHES_MAX

    # --- the end ------------------------------------------------------------------------------------------------------

    def _heal(self) -> list[str]:
        """Stop the faults and agents, and wait for all work to end. Return what failed or timed out."""
        self.log("RECOVER faults stop, and the agents finish their workflows")
        self.faults.end()
        violations = [f"a fault could not be injected: {failure}" for failure in self.faults.failures]
        violations += [f"an agent process did not exit cleanly: {late}" for late in self.pool.dismiss_agents()]
        self.log("        the agents have ended")
        if not self._until(lambda: not self.watch.hanging() and self.watch.quiet_s() > QUIET_S, CLOSED_WITHIN_S):
            hanging = self.watch.hanging()
            violations += [f"{name}: 6: still open {CLOSED_WITHIN_S:.0f} s after the recovery" for name in hanging]
            if not hanging:
                violations.append(f"6: the ledger did not become quiet within {CLOSED_WITHIN_S:.0f} s")
        if not self._until(lambda: self.watch.lag() == 0, DRAINED_WITHIN_S):
            violations.append(
                f"6: a lag of {self.watch.lag()} is left {DRAINED_WITHIN_S:.0f} s after everything was closed"
            )
        self.status()
        return violations

    def _until(self, true: Callable[[], bool], within_s: float) -> bool:
        end = time.monotonic() + within_s
        shown_s = time.monotonic()
        while time.monotonic() < end and not self._crash_loops():
            self.pool.look()
            if true():
                return True
            if time.monotonic() > shown_s + STATUS_EVERY_S:
                shown_s = time.monotonic()
                self.status()
            time.sleep(LOOK_EVERY_S)
        return False

    def _check_run(self, violations: list[str], lasted_s: float) -> RunResult:
        result = RunResult(self.seed, *self.watch.counts(), asked=self.services.asked, violations=violations)
        result.growth, result.growth_max = self.memory.growth(lasted_s), growth_max(result.begun, lasted_s)
        grown = self.memory.unexplained(lasted_s, result.growth_max, disturbed=bool(self.faults.done))
        violations += [
            f"the memory of {name} grew by {mb:.1f} MB a minute, but the limit is {result.growth_max:.1f}"
            for name, mb in result.growth.items()
            if name in grown
        ]
        self.log(f"EVICTED {self.watch.evictions} workflows")
        if result.growth and not self.watch.evictions:
            violations.append("no workflow was evicted, so the check of memory has measured only the filling")
        result.faults.update({kind.value: count for kind, count in self.faults.done.items()})
        agent_reports = self.pool.last_reports()
        result.agent_reports.update(agent_reports.values())
        result.phases.update(status.phase.value for status in self.watch.statuses.values())
        for name in sorted({*self.watch.events, *self.services.effects}):
            parent = parent_of(name)
            above = None if parent is None else self._case(parent, agent_reports.get(parent))
            violations += [
                f"{name}: {what}" for what in check_guarantees(self._case(name, agent_reports.get(name), above))
            ]
        if not any(effect.undone_serials for effects in self.services.effects.values() for effect in effects):
            violations.append("nothing was undone, so the run proves nothing; on a busy machine, increase --every")
        violations += [f"a component crashed: {crash}" for crash in self.pool.crashed]
        violations += [f"the topic watcher failed: {failure}" for failure in self.watch.failures]
        violations += [f"a Redis key has no expiry: {key}" for key in _keys_without_expiry(self.registry.url)]
        self.log(f"CHECKED {len(violations)} violations")
        (self.folder / "timeline").write_text("\n".join(self.lines) + "\n")
        (self.folder / "memory").write_text(str(self.memory))
        write_evidence(violations, self.services, self.folder, self._inner_environment())
        return result

    def _case(self, name: str, agent_report: str | None, parent: Case | None = None) -> Case:
        incidents = [found for found in self.watch.incidents.values() if found.workflow_id == name]
        opened = [found for found in self.watch.open_incidents() if found.workflow_id == name]
        events: list[tuple[int, LedgerEvent]] = []
        for record in self.watch.events.get(name, []):
            found = decode(record.value)
            if isinstance(found, LedgerEvent):
                events.append((record.offset, found))
        effects = self.services.effects.get(name, [])
        return Case(name, effects, events, self.watch.statuses.get(name), incidents, agent_report, opened, parent)

    def _inner_environment(self) -> dict[str, str]:
        return {**self.parts.environment, "AMENDS_KAFKA__BOOTSTRAP_SERVERS": self.settings.bootstrap_servers}


@contextlib.contextmanager
def chaos(
    seed: int, brokers: int, folder: Path, on_line: Callable[[str], None], engine: str = TRANSACTIONS
) -> Iterator[Chaos]:
    """Provide the servers, proxies, services and components during the block, with logs in `folder`.

    Raises ServerUnavailable.
    """
    begun_s = time.monotonic()
    with contextlib.ExitStack() as stack:
        loop = stack.enter_context(network())
        services = ExternalServices(seed, begun_s, loop)
        registry = start_redis()
        stack.callback(registry.stop)
        redis_link = Link(
            "the link to Redis", free_port(), int(registry.url.rpartition(":")[2].partition("/")[0]), loop
        )
        links = [Link(f"the link to broker {number}", free_port(), 0, loop) for number in range(1, brokers + 1)]
        cluster = stack.enter_context(kafka_cluster(brokers, advertised_ports=[link.port for link in links]))
        for link, broker in zip(links, cluster.brokers, strict=True):
            link.upstream_port = broker.client_port
            stack.callback(link.close)
        stack.callback(redis_link.close)
        on_line(
            f"{cluster.kind} at {cluster.bootstrap_servers} (inside: {cluster.inner_servers}) · Redis: {registry.url}"
        )
        made = Chaos(seed, folder, cluster, registry, links, redis_link, services, begun_s, on_line, engine)
        stack.callback(made.stop)
        yield made


def _keys_without_expiry(url: str) -> list[str]:
    with redis.Redis.from_url(url) as client:
        return [str(key) for key in client.scan_iter() if client.ttl(key) == -1]

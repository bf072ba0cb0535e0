"""Sets up and runs a scenario, either with its own components and services or with ones that are already running."""

from __future__ import annotations

import contextlib
import os
import uuid
from collections.abc import Iterator, Mapping
from pathlib import Path

from amends.kafka.admin.cleanup import delete_groups, delete_topics
from amends.kafka.settings import KafkaSettings
from amends.local.errors import ServerUnavailable
from amends.local.scenarios.definitions import DemoScenario
from amends.local.scenarios.orchestrator import ScenarioResult, ScenarioRun
from amends.local.scenarios.processes import ScenarioProcesses
from amends.local.scenarios.services import PAYMENTS, SHIPPING, WAREHOUSE, DemoServices, demo_services
from amends.local.scenarios.timeline import Timeline
from amends.local.scenarios.topic_listener import TopicListener
from amends.local.servers.provision import Servers
from amends.local.story.audit import Addresses
from amends.local.story.tools import LANES
from amends.local.supervision.child_process import make_folder, remove_folder
from amends.local.supervision.components import PREFIX, ManagedProcesses, environment, make_topics
from amends.schemas._record import Record

# Twenty agents that start at once on a small machine need longer timeouts than the defaults.
LONGER_TIMEOUTS = {"AMENDS_PRODUCER__STANDING_WITHIN_MS": "30000", "AMENDS_PRODUCER__CONFIRM_WITHIN_MS": "30000"}


class RunSetup(Record):
    """One run's id, its topics, the environment of its processes and its temporary folder."""

    id: str
    settings: KafkaSettings
    environment: Mapping[str, str]
    folder: Path

    def make_processes(self, variables: Mapping[str, str]) -> ManagedProcesses:
        """Return an empty set of this run's processes, which also get these environment variables."""
        return ManagedProcesses({**self.environment, **LONGER_TIMEOUTS, **variables}, self.folder)


def run_scenario(scenario: DemoScenario, servers: Servers, timeline: Timeline) -> ScenarioResult:
    """Run one scenario on these servers, under a unique topic prefix. Leaves no processes or files behind."""
    with own_topics(servers, timeline, LANES) as run, demo_services() as outside:
        parts = run.make_processes(outside.environment)
        return ScenarioRun(scenario, run.settings, outside, parts, timeline, run.id).run()


@contextlib.contextmanager
def own_topics(servers: Servers, timeline: Timeline, lanes: tuple[str, ...]) -> Iterator[RunSetup]:
    """Create topics under a unique prefix and a folder, and remove them after the `with` block."""
    folder = make_folder("demo")
    run_id = _run_id()
    settings = KafkaSettings(
        bootstrap_servers=servers.kafka.bootstrap_servers,
        topic_prefix=f"amends-demo-{run_id}",
        lanes=lanes,
        partitions=4,
        replication_factor=1,
    )
    # On shared servers, the run needs a group, transactional ids and Redis keys of its own.
    names = {
        "AMENDS_PROCESSOR__APPLICATION_ID": settings.topic_prefix,
        "AMENDS_COMPENSATOR__REGISTRY_PREFIX": settings.topic_prefix,
    }
    try:
        make_topics(settings)
        yield RunSetup(run_id, settings, environment(settings, servers.redis.url) | names, folder)
    finally:
        remove_folder(folder)
        if servers.kafka.kind == "given":
            _clear_up(settings, timeline)


@contextlib.contextmanager
def running_components(
    settings: KafkaSettings, parts: ManagedProcesses, timeline: Timeline, contracts: str
) -> Iterator[tuple[ScenarioProcesses, TopicListener]]:
    """Run a processor and a compensator for `contracts`, and print their events. Stops all of `parts` afterwards."""
    processes = ScenarioProcesses(parts)
    listener = TopicListener(settings, lambda line: timeline.say(line.who, line.what))
    try:
        listener.start()
        started = processes.start_processor(), processes.start_compensator(contracts, settings.lanes)
        timeline.say("demo", "started " + ", ".join(f"{part.name} (pid {part.pid})" for part in started))
        processes.wait_until_ready()
        yield processes, listener
    finally:
        processes.stop()
        listener.stop()


def _clear_up(settings: KafkaSettings, timeline: Timeline) -> None:
    """Delete the run's topics and groups from the user's Kafka, and list any that remain. Redis keys expire."""
    left = [*delete_topics(settings), *delete_groups(settings, settings.topic_prefix)]
    warning = f"could not delete these from your Kafka; delete them manually: {', '.join(left)}" if left else ""
    timeline.say("demo", warning or f"deleted the topics and groups of this run, {settings.topic_prefix}.*")


def run_attached_scenario(scenario: DemoScenario, settings: KafkaSettings, timeline: Timeline) -> ScenarioResult:
    """Run one scenario against running processors, compensators and services. Only the agents are started here.

    A compensator that the scenario would kill is only reported. Raises ServerUnavailable if a lane or a service URL is
    not configured.
    """
    missing = [lane for lane in LANES if lane not in settings.lanes]
    if missing:
        raise ServerUnavailable(
            f"the demo's tools need the lanes {', '.join(LANES)}; AMENDS_KAFKA__LANES lacks {', '.join(missing)}"
        )
    outside = DemoServices(_addresses(os.environ))
    folder = make_folder("demo")
    try:
        ours = {name: value for name, value in os.environ.items() if name.startswith(PREFIX)}
        given = {**LONGER_TIMEOUTS, **ours, "AMENDS_KAFKA__BOOTSTRAP_SERVERS": settings.bootstrap_servers}
        parts = ManagedProcesses({**given, **outside.environment}, folder)
        return ScenarioRun(scenario, settings, outside, parts, timeline, _run_id(), attached=True).run()
    finally:
        remove_folder(folder)


def _addresses(env: Mapping[str, str]) -> Addresses:
    missing = [variable for variable in (PAYMENTS, WAREHOUSE, SHIPPING) if not env.get(variable)]
    if missing:
        raise ServerUnavailable(f"--attach needs the base URL of each service: set {', '.join(missing)}")
    return Addresses(payments=env[PAYMENTS], warehouse=env[WAREHOUSE], shipping=env[SHIPPING])


def _run_id() -> str:
    return uuid.uuid4().hex[:8]

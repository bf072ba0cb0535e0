"""Runs a processor, a compensator and an agent in this process, each with its own settings."""

from __future__ import annotations

import asyncio
import contextlib
import json
import threading
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from pathlib import Path
from urllib.error import HTTPError
from urllib.request import urlopen

from tests.security.tools import WORLD, book
from tests.support.kafka_helpers import eventually

from amends.compensators.service.worker import Worker
from amends.compensators.settings import CompensatorSettings
from amends.kafka.admin.status_shards import WritableShards
from amends.kafka.settings import KafkaSettings
from amends.local.supervision.child_process import free_port
from amends.local.supervision.components import ManagedProcess, ManagedProcesses
from amends.processors.engines.transactional.engine import TransactionalEngine
from amends.processors.service.run import state_machine_factory
from amends.processors.service.startup_checks import check_start
from amends.processors.settings import ProcessorSettings
from amends.producers import ProducerSettings, workflow
from amends.producers.execution.kafka_ledger import kafka_runtime
from amends.schemas.topics import FAUST

MODULE = "tests.security.tools"
SettingsOf = Callable[[str], KafkaSettings]


class ShopClosedError(Exception):
    """The error that makes the agent's workflow fail."""


@dataclass(frozen=True, slots=True)
class Running:
    """A processor in a thread."""

    engine: TransactionalEngine
    thread: threading.Thread

    @property
    def ended(self) -> bool:
        return not self.thread.is_alive()

    @property
    def partitions(self) -> int:
        return len(self.engine.progress.partitions)


@contextlib.contextmanager
def processor(kafka: KafkaSettings, *, rebuild: bool = False) -> Iterator[Running]:
    """A processor whose application id is the topics' prefix. What ends it is raised at the end of the block."""
    settings = ProcessorSettings(application_id=kafka.topic_prefix)
    check_start(kafka, rebuild=rebuild, application_id=settings.application_id)
    engine = TransactionalEngine(
        kafka, settings, state_machine_factory(kafka, settings, WritableShards(kafka)), rebuild=rebuild
    )
    raised: list[BaseException] = []

    def run() -> None:
        try:
            engine.run()
        except BaseException as error:
            raised.append(error)

    thread = threading.Thread(target=run, name="processor")
    thread.start()
    try:
        yield Running(engine, thread)
    finally:
        engine.stop()
        thread.join(60)
    if raised:
        raise raised[0]


@contextlib.contextmanager
def faust_process(
    kafka: KafkaSettings, folder: Path, *arguments: str
) -> Iterator[tuple[ManagedProcess, Callable[[], bool]]]:
    """A processor with the engine faust, as a process of its own, and whether it has both of its partitions."""
    port = free_port()
    variables = {
        **variables_of(kafka),
        "AMENDS_PROCESSOR__ENGINE": FAUST,
        "AMENDS_PROCESSOR__APPLICATION_ID": kafka.topic_prefix,
        "AMENDS_PROCESSOR__HEALTH_PORT": str(port),
    }
    parts = ManagedProcesses(variables, folder)
    part = parts.amends("processor", "processor", *arguments)

    def serves() -> bool:
        try:
            with urlopen(f"http://127.0.0.1:{port}/healthz", timeout=2) as answer:
                return len(json.load(answer)["partitions"]) == kafka.partitions
        except HTTPError as unhealthy:
            unhealthy.close()
        except OSError:
            pass
        return False

    try:
        yield part, serves
    finally:
        parts.stop()


@contextlib.contextmanager
def faust_worker(kafka: KafkaSettings, folder: Path, *arguments: str) -> Iterator[ManagedProcess]:
    """As `faust_process`, once both partitions are its own."""
    with faust_process(kafka, folder, *arguments) as (part, serves):
        eventually(lambda: serves() or not part.child.alive, 90)
        assert part.child.alive, part.log_tail(30)
        yield part


def variables_of(kafka: KafkaSettings) -> dict[str, str]:
    """Return settings as the variables that every part reads."""
    named = ("bootstrap_servers", "topic_prefix", "partitions", "replication_factor")
    found = {f"AMENDS_KAFKA__{name.upper()}": str(getattr(kafka, name)) for name in named}
    found["AMENDS_KAFKA__LANES"] = ",".join(kafka.lanes)
    return found | {f"AMENDS_KAFKA__{name.upper().replace('.', '_')}": value for name, value in kafka.options.items()}


@contextlib.contextmanager
def compensator(kafka: KafkaSettings, redis_url: str = "") -> Iterator[Worker]:
    settings = CompensatorSettings.model_validate({"modules": (MODULE,), "redis_url": redis_url, "drain_ms": 5_000})
    stop: list[Callable[[], object]] = []
    raised: list[BaseException] = []
    workers: list[Worker] = []

    async def serve() -> None:
        stopping, loop = asyncio.Event(), asyncio.get_running_loop()
        stop.append(lambda: loop.call_soon_threadsafe(stopping.set))
        workers.append(Worker(kafka, settings))
        await workers[0].run(stopping)

    def run() -> None:
        try:
            asyncio.run(serve())
        except BaseException as error:
            raised.append(error)

    thread = threading.Thread(target=run, name="compensator")
    thread.start()
    try:
        eventually(lambda: raised or (workers and workers[0].ready.is_set()))
        if not raised:
            yield workers[0]
    finally:
        if thread.is_alive() and stop:
            stop[0]()
        thread.join(60)
    if raised:
        raise raised[0]


def fail_a_workflow(kafka: KafkaSettings, workflow_id: str, *, fails: bool = True) -> None:
    """Be an agent that books two things and fails, or succeeds."""
    runtime = kafka_runtime(kafka, ProducerSettings(standing_within_ms=120_000))

    async def agent() -> None:
        with contextlib.suppress(ShopClosedError):
            async with workflow(workflow_id, agent="shopper", runtime=runtime):
                await book(f"{workflow_id} flight")
                await book(f"{workflow_id} hotel")
                if fails:
                    raise ShopClosedError

    try:
        asyncio.run(agent())
    finally:
        runtime.close()


def await_undone(workflow_id: str) -> None:
    """Wait until what `fail_a_workflow` did is undone, in order, once."""
    wanted = [f"{what} {workflow_id} {item}" for what, item in (
        ("book", "flight"), ("book", "hotel"), ("cancel", "hotel"), ("cancel", "flight"),
    )]  # fmt: skip
    eventually(lambda: [line for line in list(WORLD) if f" {workflow_id} " in line] == wanted)

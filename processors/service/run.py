"""Build the configured engine and run a processor in this process."""

from __future__ import annotations

import contextlib
import functools
import logging
import os
import signal
import socket
import sys
from collections.abc import Callable
from dataclasses import replace
from typing import TYPE_CHECKING

from amends.common.errors import SettingsWrong
from amends.common.extras import install_command
from amends.common.monitoring.gc_tuning import tune_garbage_collector
from amends.common.monitoring.logs import faust_log_options
from amends.kafka.access.default_broker import load_kafka_settings
from amends.kafka.admin.retention import read_ledger_retention_ms
from amends.kafka.admin.status_shards import WritableShards
from amends.kafka.errors import KafkaFault
from amends.kafka.settings import KafkaSettings, load_settings
from amends.kafka.signing.ignored import ignored_decisions
from amends.kafka.signing.keyring import load_keyring
from amends.processors.engines.transactional.disk_storage import DiskStorage
from amends.processors.engines.transactional.engine import TransactionalEngine
from amends.processors.model.config import BreakerConfig, PartitionConfig
from amends.processors.runtime.expiry import ExpiryThread
from amends.processors.runtime.health import health_server, watchdog
from amends.processors.runtime.interfaces import EngineError, SettingsRefusedError, StateMachineFactory
from amends.processors.runtime.owned_partition import CLOCK_JUMP_MS
from amends.processors.runtime.screened_partition import ScreenedPartition
from amends.processors.service.startup_checks import check_start, learn_schemas
from amends.processors.settings import ProcessorSettings
from amends.processors.state_machine.partition import Partition
from amends.schemas.text import escape_lines
from amends.schemas.topics import FAUST

if TYPE_CHECKING:
    from amends.processors.engines.faust.worker import ProcessorApp

logger = logging.getLogger(__name__)

EXIT_SETTINGS = SettingsRefusedError.exit_code
SWITCH_INTERVAL_S = 0.0003
"""The GIL switch interval. With the default of 5 ms, the client's threads wait that long for every broker response."""


class NoFaustError(EngineError):
    """The Faust engine is configured, but Faust is not installed."""

    exit_code = 78


def run(kafka: KafkaSettings, settings: ProcessorSettings, *, rebuild: bool = False, accept_loss: bool = False) -> None:
    """Run a processor in the main thread until SIGTERM or SIGINT.

    Raises:
        EngineError: The processor cannot start or continue. A Faust worker instead prints the error and exits with its
            code.
    """
    sys.setswitchinterval(SWITCH_INTERVAL_S)
    if settings.engine == FAUST:
        app = faust_app(kafka, settings, rebuild=rebuild, accept_loss=accept_loss)
        app.Worker(loglevel=logging.getLogger().level or logging.INFO, **faust_log_options()).execute_from_commandline()
    shards = WritableShards(kafka)
    retention = _retention_reader(kafka)
    factory = state_machine_factory(kafka, settings, shards, retention)
    _check(kafka, settings, shards, retention, rebuild=rebuild, accept_loss=accept_loss)
    engine = TransactionalEngine(kafka, settings, factory, rebuild=rebuild)
    for number in (signal.SIGTERM, signal.SIGINT):
        signal.signal(number, lambda *_: engine.stop())
    watch = watchdog(kafka, settings, lambda: engine.progress)
    health = health_server(kafka, settings, lambda: engine.progress)
    expiry = ExpiryThread(kafka, lambda: engine.progress)
    watch.start()
    expiry.start()
    tune_garbage_collector()
    try:
        engine.run()
    finally:
        watch.stop()
        expiry.stop()
        if health is not None:
            health.stop()
    logger.info("stopped: %s", engine.progress)


def faust_app(
    kafka: KafkaSettings, settings: ProcessorSettings, *, rebuild: bool = False, accept_loss: bool = False
) -> ProcessorApp:
    """Return the processor's Faust app. It opens no connections until a worker starts it.

    Raises:
        EngineError: Faust is not installed or does not support one of the Kafka options.
    """
    try:
        from amends.processors.engines.faust.worker import make_app
    except ModuleNotFoundError as missing:
        raise NoFaustError(
            f"the faust engine needs the module {missing.name}, which is not installed. "
            f"Unset AMENDS_PROCESSOR__ENGINE, or add amends[faust]: {install_command('faust')}"
        ) from missing

    shards = WritableShards(kafka)
    retention = _retention_reader(kafka)
    return make_app(
        kafka,
        settings,
        state_machine_factory(kafka, settings, shards, retention),
        rebuild=rebuild,
        before_start=lambda: _check(kafka, settings, shards, retention, rebuild=rebuild, accept_loss=accept_loss),
    )


def faust_app_from_environment() -> ProcessorApp:
    """Build the app for `faust -A` from the environment. On invalid settings, print the error and exit."""
    try:
        kafka = load_settings(KafkaSettings, "kafka")
        settings = load_settings(ProcessorSettings, "processor", beside=kafka, engine=FAUST)
        app = faust_app(kafka, settings)
    except SettingsWrong as wrong:
        sys.stderr.write(f"amends processor: {escape_lines(wrong, '  ')}\n")
        raise SystemExit(EXIT_SETTINGS) from None
    except EngineError as error:
        sys.stderr.write(f"amends processor: {escape_lines(error, '  ')}\n")
        raise SystemExit(error.exit_code) from None
    check = app.before_start

    def before_start() -> None:
        _require_servers_and_schemas(settings)
        check()

    app.before_start = before_start
    return app


def _require_servers_and_schemas(settings: ProcessorSettings) -> None:
    try:
        load_kafka_settings()
        learn_schemas(settings)
    except SettingsWrong as wrong:
        raise SettingsRefusedError(str(wrong)) from wrong


def _check(
    kafka: KafkaSettings,
    settings: ProcessorSettings,
    shards: Callable[[], int],
    retention: Callable[[], int | None],
    *,
    rebuild: bool,
    accept_loss: bool,
) -> None:
    check_start(
        kafka, rebuild=rebuild, accept_loss=accept_loss, engine=settings.engine, application_id=settings.application_id
    )
    with contextlib.suppress(KafkaFault):  # a takeover asks again
        shards()  # warns now if the status topic cannot be used
        retention()


def _retention_reader(kafka: KafkaSettings) -> Callable[[], int | None]:
    """Return a function that asks the brokers for the ledger's retention until they have answered once."""
    return functools.cache(lambda: read_ledger_retention_ms(kafka))


def state_machine_factory(
    kafka: KafkaSettings,
    settings: ProcessorSettings,
    status_shards: Callable[[], int] = lambda: 0,
    actual_retention_ms: Callable[[], int | None] = lambda: None,
) -> StateMachineFactory:
    """Return a factory for partition state machines with these settings. Raises SettingsRefusedError."""
    try:
        keyring = load_keyring(kafka)
    except SettingsWrong as wrong:
        raise SettingsRefusedError(str(wrong)) from wrong
    partition_config = PartitionConfig(
        topics=kafka.topics,
        lanes=frozenset(kafka.lanes),
        command_repeat_ms=settings.command_repeat_ms,
        grace_ms=settings.grace_ms,
        held_longer_ms=CLOCK_JUMP_MS,
        carry_after_ms=settings.carry_after_ms or kafka.ledger_retention_ms // 2,
        source=f"/amends/processors/{settings.instance_id or f'{socket.gethostname()}-{os.getpid()}'}",
        group=settings.application_id,
        breaker=BreakerConfig(
            settings.breaker_failures,
            settings.breaker_pause_ms,
            settings.breaker_pause_cap_ms,
            settings.breaker_incident_ms,
        ),
        partitions=kafka.partitions,
        lane_undos_max=settings.lane_undos_max,
        tool_undos_max=settings.tool_undos_max,
        lane_undos_per_minute=settings.lane_undos_per_minute,
        tool_undos_per_minute=settings.tool_undos_per_minute,
        room_bytes=settings.room_mb * 1_000_000,
    )

    def config() -> PartitionConfig:
        shards = status_shards()
        actual_ms = actual_retention_ms()
        return replace(
            partition_config,
            status_shards=shards,
            retention_ms=max(kafka.ledger_retention_ms, actual_ms or 0),
            reported_retention_ms=actual_ms,
        )

    def storage(partition: int) -> DiskStorage | None:
        return None if settings.engine == FAUST else DiskStorage(partition)

    if keyring is None:
        return lambda partition: Partition(partition, config(), storage(partition))
    logger.info("decisions need a signature by a key in %s", keyring.trust_file)
    return lambda partition: ScreenedPartition(
        partition, config(), keyring.screen, ignored_decisions.report, storage(partition)
    )

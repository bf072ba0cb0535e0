"""The processor's Faust app and worker, used by both `faust worker` and `amends processor`.

`faust worker` has the same startup checks, health endpoints and exit codes as `amends processor`. It does not accept
`--refold`, `--accept-loss` or `--instance`; use `AMENDS_PROCESSOR__INSTANCE_ID` for a stable name.

Add sensors to `amends.processors.faust_app.app`. They count an event as done once it is checkpointed. Faust's
Prometheus sensors need its web server, which only `faust worker` starts. It listens on loopback and exposes no tables.
Use `--web-port` for several workers on one machine.

A worker exits with 71 if any partition stalls, and with 75 if it cannot stop within 15 seconds of SIGTERM. It exits
with 65 if a missing event does not appear in twenty re-reads. A transactional write to the ledger leaves such a gap.
"""

from __future__ import annotations

import logging
import os
import sys
import threading
from collections.abc import AsyncIterator, Awaitable, Callable
from typing import Any, NoReturn, cast

import faust
from aiokafka.errors import (
    AuthenticationFailedError,
    AuthenticationMethodNotSupported,
    GroupAuthorizationFailedError,
    InconsistentGroupProtocolError,
    KafkaError,
    SaslAuthenticationFailed,
    TopicAuthorizationFailedError,
    UnsupportedSaslMechanismError,
)
from faust.types import EventT, ProducerT, StreamT
from mode.types.signals import BaseSignalT

from amends.common.monitoring.gc_tuning import tune_garbage_collector
from amends.common.monitoring.health_server import HealthServer
from amends.kafka.settings import KafkaSettings
from amends.processors.engines.faust.app_options import app_options
from amends.processors.engines.faust.engine import BrokerFaultError, FaustEngine
from amends.processors.engines.faust.table import state_table
from amends.processors.runtime.engine_switch import TwoEnginesError, two_engines_message
from amends.processors.runtime.expiry import ExpiryThread
from amends.processors.runtime.health import health_server, watchdog
from amends.processors.runtime.interfaces import EngineError, Faults, RightMissingError, StateMachineFactory, no_faults
from amends.processors.settings import ProcessorSettings
from amends.schemas.text import escape_lines
from amends.schemas.topics import FAUST

logger = logging.getLogger(__name__)

AGENT = "amends.fold"
TABLE = "amends-state"
ACCESS_ERRORS = (
    AuthenticationFailedError,
    AuthenticationMethodNotSupported,
    GroupAuthorizationFailedError,
    SaslAuthenticationFailed,
    TopicAuthorizationFailedError,
    UnsupportedSaslMechanismError,
)
STOP_S = 15.0
"""Time allowed for a clean shutdown before a forced exit. Faust waits a minute if its broker is unreachable."""
EXIT_LATE = 75


class SendGuard(faust.Sensor):
    """Stops the process when a record sent by Faust is not acknowledged, because Faust would commit past it."""

    def __init__(self, fail: Callable[[BaseException], object]) -> None:
        super().__init__()
        self._fail = fail

    def on_send_error(self, producer: ProducerT, exc: BaseException, state: Any) -> None:
        self._fail(_as_engine_error("a record was not acknowledged", exc))


class ProcessorApp(faust.App):
    """A Faust app with one agent, which consumes the ledger, and one table, which represents the state."""

    engine: FaustEngine
    processor_settings: ProcessorSettings
    kafka_settings: KafkaSettings
    before_start: Callable[[], None]
    """Runs the blocking startup checks. Raises EngineError if the worker must not start."""

    async def on_first_start(self) -> None:
        """Skip creating Faust's data directories, because nothing is stored on disk."""

    async def on_start(self) -> None:
        await super().on_start()
        self.add_future(self.engine.serve())

    async def on_stop(self) -> None:
        await self.engine.leave()
        await super().on_stop()


class ProcessorWorker(faust.Worker):
    """A Faust worker that exits with the engine's message and exit code when the engine fails."""

    app: ProcessorApp  # pyright: ignore[reportIncompatibleVariableOverride]

    _health: HealthServer | None = None
    _not_started: BaseException | None = None
    _exit_timer: threading.Timer | None = None

    async def start(self) -> None:
        try:
            await super().start()
        except Exception as error:
            self._not_started = error  # Faust records the reason for a crash, but not for a failed start
            raise

    @property
    def reason(self) -> BaseException | None:
        """The exception that stopped the worker, or None after a requested shutdown."""
        return self.crash_reason or self._not_started

    async def on_first_start(self) -> None:
        await super().on_first_start()  # sets up logging
        self._health = health_server(
            self.app.kafka_settings, self.app.processor_settings, lambda: self.app.engine.progress
        )

    def execute_from_commandline(self) -> NoReturn:
        app = self.app
        engine = self.app.engine
        try:
            app.before_start()
        except EngineError as error:
            self._refuse(error)
        engine.on_failure = self._end
        settings = app.processor_settings
        watch = watchdog(app.kafka_settings, settings, lambda: engine.progress)
        expiry = ExpiryThread(app.kafka_settings, lambda: engine.progress)
        watch.start()
        expiry.start()
        tune_garbage_collector()
        try:
            super().execute_from_commandline()
        except SystemExit as ended:
            failure = engine.failure or _as_failure(self, settings)
            if failure is not None:
                self._refuse(failure)
            raise ended from None
        finally:
            watch.stop()
            expiry.stop()
            if self._health is not None:
                self._health.stop()
            engine.close()
            logger.info("stopped: %s", engine.progress)
            if self._exit_timer is not None:
                self._exit_timer.cancel()

    def _on_sigterm(self) -> None:
        self._set_exit_deadline(EXIT_LATE)
        super()._on_sigterm()

    def _on_sigint(self) -> None:
        self._set_exit_deadline(EXIT_LATE)
        super()._on_sigint()

    def _set_exit_deadline(self, exit_code: int) -> None:
        """Force an exit unless the shutdown completes within `STOP_S` seconds."""
        if self._exit_timer is None:
            self._exit_timer = threading.Timer(STOP_S, _force_exit, (exit_code,))
            self._exit_timer.daemon = True
            self._exit_timer.start()

    def _end(self, failure: EngineError) -> None:
        """Start a shutdown after an engine failure. May be called from the loop or from one of Faust's threads."""
        logger.error("the processor is stopping: %s", failure)
        self._set_exit_deadline(failure.exit_code)
        self.loop.call_soon_threadsafe(self._on_sigterm)

    def _refuse(self, error: EngineError) -> NoReturn:
        # Each abandoned write would log its traceback during the exit, and bury this message.
        logging.getLogger("asyncio").setLevel(logging.CRITICAL)
        sys.stderr.write(f"amends processor: {escape_lines(error, '  ')}\n")
        sys.stderr.flush()
        raise SystemExit(error.exit_code)


def _force_exit(exit_code: int) -> None:
    sys.stderr.write(
        f"amends processor: shutdown did not finish within {STOP_S:g} s, possibly because no broker answers. Exiting "
        f"now (exit code {exit_code}). Nothing is lost: the next owner resumes from the last checkpoint\n"
    )
    sys.stderr.flush()
    os._exit(exit_code)


def _as_failure(worker: ProcessorWorker, settings: ProcessorSettings) -> EngineError | None:
    """Return the reason for Faust's crash as an EngineError, or None if it did not crash."""
    reason = worker.reason
    if reason is None or isinstance(reason, EngineError):
        return reason
    if isinstance(reason, InconsistentGroupProtocolError):
        return TwoEnginesError(two_engines_message(FAUST, settings.application_id))
    failure = _as_engine_error("Faust stopped", reason)
    is_brokers = isinstance(reason, KafkaError) and not isinstance(failure, RightMissingError)
    return BrokerFaultError(str(failure)) if is_brokers else failure


def _as_engine_error(what: str, reason: BaseException) -> EngineError:
    """Convert an exception from Faust's client into an EngineError."""
    message = f"{what}: {type(reason).__name__}: {reason}"
    if isinstance(reason, ACCESS_ERRORS):
        return RightMissingError(f"{message}. Check the credentials, and the ACLs from `amends acls --engine faust`")
    return EngineError(message)


def make_app(
    kafka: KafkaSettings,
    settings: ProcessorSettings,
    state_machine: StateMachineFactory,
    *,
    rebuild: bool = False,
    faults: Faults = no_faults,
    before_start: Callable[[], None] = lambda: None,
    **more: Any,
) -> ProcessorApp:
    """Build the app. It opens no connections until a worker starts it.

    Args:
        more: Additional Faust settings. They override the defaults, including those that the guarantees rely on.

    Raises:
        OptionRefusedError: Faust's client does not support one of the Kafka options.
    """
    app = ProcessorApp(settings.application_id, **{**app_options(kafka, settings), "Worker": ProcessorWorker, **more})
    app.engine = engine = FaustEngine(kafka, settings, state_machine, rebuild=rebuild, faults=faults)
    app.before_start = before_start
    app.processor_settings = settings
    app.kafka_settings = kafka
    table = state_table(app, TABLE, kafka.topics.changelog(FAUST), kafka.partitions, engine.changelog_ends, engine.take)
    engine.write = table.write
    engine.consumer = lambda: app.consumer
    engine.is_rebalancing = lambda: app.rebalancing
    app.sensors.add(SendGuard(engine.fail))
    ledger = app.topic(
        kafka.topics.ledger,
        key_type=bytes,
        value_type=bytes,
        key_serializer="raw",
        value_serializer="raw",
        partitions=kafka.partitions,
        allow_empty=True,
    )

    async def apply_ledger(stream: StreamT[Any]) -> None:
        """Apply ledger events. Each is acknowledged to Faust only after the checkpoint that covers it."""
        assert isinstance(stream, faust.Stream)
        manual_ack = stream.noack()

        async def acknowledge(event: EventT[Any]) -> None:
            await manual_ack.ack(event)

        events = cast("AsyncIterator[EventT[Any]]", manual_ack.events())
        async for event in events:
            await engine.take_event(event, acknowledge)

    app.agent(ledger, name=AGENT, concurrency=1)(apply_ledger)

    def assigned(sender: Any, /, *args: Any, signal: BaseSignalT[Any], **more: Any) -> Awaitable[None]:
        return engine.assigned()

    def revoked(sender: Any, /, *args: Any, signal: BaseSignalT[Any], **more: Any) -> Awaitable[None]:
        return engine.revoked()

    app.on_partitions_assigned.connect(assigned)  # pyright: ignore[reportArgumentType]  # typed for mypy_extensions
    app.on_partitions_revoked.connect(revoked)  # pyright: ignore[reportArgumentType]  # typed for mypy_extensions
    return app

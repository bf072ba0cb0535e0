"""The compensator service, which consumes undo lanes and executes the processor's commands.

It has one polling thread per lane (`lane_consumer.py`), the threads of the ledger follower and publisher
(`amends.kafka`), a watchdog thread, and one event loop for everything else. All durable state is in the ledger, so the
process may be killed at any point.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import os
import socket
from collections.abc import Callable, Iterator

from amends.common.monitoring.health_server import Health
from amends.common.monitoring.span_export import exported_spans
from amends.compensators.checks.checker import Checker
from amends.compensators.clock import lease_clock_ms
from amends.compensators.core.canary import build_canary
from amends.compensators.declarative.connections import require_tokens
from amends.compensators.execution.decryption import Decrypter
from amends.compensators.execution.handler_runner import Handlers
from amends.compensators.execution.process_pool import ProcessPool
from amends.compensators.execution.watchdog import LoopWatchdog
from amends.compensators.service.backlog_check import require_handlers
from amends.compensators.service.delivery import CommandContext, carry_out
from amends.compensators.service.dispatcher import Dispatcher
from amends.compensators.service.handler_spans import HandlerSpans
from amends.compensators.service.lane_consumer import Delivery, LaneEvents, LaneThread
from amends.compensators.service.lane_reports import report_backlog, report_checks
from amends.compensators.service.metrics import Metrics
from amends.compensators.service.startup import (
    lanes_to_serve,
    load_allowed_requests,
    loaded_tools,
    opened_registry,
    started_processes,
)
from amends.compensators.service.upkeep import prepare_upkeep, running_upkeep
from amends.compensators.settings import CompensatorSettings
from amends.kafka.access.acls import AclRole, required_acls
from amends.kafka.admin.retention import read_expiry_ms
from amends.kafka.admin.topics import require_topics
from amends.kafka.client.auth_failures import auth_failure_tracker
from amends.kafka.errors import KafkaFault
from amends.kafka.ledger_cache.follower import LedgerFollower
from amends.kafka.monitoring.broker_check import BrokerHealthServer, create_broker_monitor
from amends.kafka.produce.dead_letters import dead_letter_settings
from amends.kafka.produce.publisher import Publisher
from amends.kafka.schema_registry.lifecycle import with_schema_registry, with_schema_registry_metrics
from amends.kafka.settings import KafkaSettings
from amends.kafka.signing.keyring import load_keyring

log = logging.getLogger(__name__)

STOP_MS = 10_000


class Worker:
    """One compensator. Call `run` once, in a dedicated event loop."""

    def __init__(self, kafka: KafkaSettings, settings: CompensatorSettings) -> None:
        self._kafka = kafka
        self._settings = settings
        self._instance = settings.instance_id or f"{socket.gethostname()}-{os.getpid()}"
        self.metrics = Metrics()
        self._lane_names: tuple[str, ...] = ()
        self._lanes: list[LaneThread] = []
        self._dispatcher: Dispatcher | None = None
        self._pool: ProcessPool | None = None
        self._failure: BaseException | None = None
        self._ended = asyncio.Event()
        self.ready = asyncio.Event()
        """Set after the first partition assignment."""
        self.health_port: int | None = None
        """The port of the health server, once it has started."""

    async def run(self, stop: asyncio.Event) -> None:
        """Serve the lanes until `stop` is set, then drain.

        Raises:
            SettingsWrong, TopicsWrong, AccessRefused, ContractError, ModulesBroken, HandlersMissing, RegistryUnusable:
                Startup failed. The message says what to change.
            KafkaFault: The lanes can no longer be served, and the process should be restarted.
        """
        if self._settings.mode != "enforce":
            log.warning("AMENDS_MODE=%s: this compensator undoes nothing", self._settings.mode)
            with self._health_server():
                self.ready.set()
                await stop.wait()
            return
        keyring = load_keyring(self._kafka)
        tools = loaded_tools(self._settings)
        allowed = load_allowed_requests(self._settings)
        require_tokens(self._settings.modules, self._settings.connections)
        upkeep = prepare_upkeep(self._settings.modules)
        self._lane_names = lanes_to_serve(self._kafka, self._settings, tools)
        tools.add(build_canary())  # only now, because it must not add a lane
        rights = required_acls(AclRole.COMPENSATOR, self._kafka, lanes=self._lane_names)
        await asyncio.to_thread(require_topics, self._kafka, rights)
        await asyncio.to_thread(require_handlers, self._kafka, self._settings, self._lane_names, tools)
        async with contextlib.AsyncExitStack() as stack:
            expiry_ms = await asyncio.to_thread(read_expiry_ms, self._kafka)
            opening = opened_registry(self._settings, self.metrics.registry_away.inc, expiry_ms)
            registry = await stack.enter_async_context(opening)
            watchdog = LoopWatchdog()
            stack.callback(watchdog.stop)
            self._pool = await stack.enter_async_context(started_processes(self._settings, tools))
            publisher = stack.enter_context(
                Publisher(dead_letter_settings(self._kafka), deadline_ms=self._settings.publish_deadline_ms)
            )
            follower = stack.enter_context(LedgerFollower(self._kafka, self._kafka.topics.ledger))
            decrypter = Decrypter(self._settings.decryption_keys)
            handlers = Handlers(
                tools,
                self._pool,
                watchdog,
                decrypter,
                self._settings.connections,
                allowed=allowed,
                checks_resends=keyring is not None or allowed is not None,
            )
            tracer = stack.enter_context(exported_spans("amends-compensator"))
            spans = None if tracer is None else HandlerSpans(tracer)
            if spans is not None:
                stack.push_async_callback(spans.drain)
            parts = CommandContext(
                self._kafka, publisher, follower, registry, handlers, self.metrics, self._instance, keyring, spans
            )
            stack.enter_context(self._health_server())
            stack.enter_context(running_upkeep(upkeep))
            await self._serve(parts, lambda: Checker(tools, self._settings, self._lane_names), stop)

    # --- serving ----------------------------------------------------------------------------------------------------

    async def _serve(self, parts: CommandContext, build_checker: Callable[[], Checker], stop: asyncio.Event) -> None:
        self._dispatcher = Dispatcher(
            lambda delivery: self._carry_out(parts, delivery),
            self._done,
            concurrency_max=self._settings.concurrency_max,
            of_tool_max=self._settings.of_tool_max,
        )
        events = self._events(asyncio.get_running_loop(), self._dispatcher)
        self._lanes = [
            LaneThread(
                self._kafka,
                lane,
                events,
                session_ms=self._settings.session_timeout_ms,
                instance_id=self._settings.instance_id,
            )
            for lane in self._lane_names
        ]
        for lane in self._lanes:
            lane.start()
        log.info("compensator %s serves the lanes %s", self._instance, ", ".join(self._lane_names))
        waits = [asyncio.create_task(event.wait()) for event in (stop, self._ended)]
        reports = asyncio.create_task(
            report_backlog(self._kafka, parts.publisher, self._instance, self._dispatcher, self._lanes)
        )
        checks = asyncio.create_task(report_checks(self._kafka, parts.publisher, self._instance, build_checker))
        try:
            while not (stop.is_set() or self._ended.is_set()):
                await asyncio.wait(waits, timeout=1, return_when=asyncio.FIRST_COMPLETED)
                if parts.follower.failure is not None:
                    self._end(parts.follower.failure)
        finally:
            for wait in (*waits, reports, checks):
                wait.cancel()
            await self._drain(self._dispatcher)
            await asyncio.wait([checks])
        if self._failure is not None:
            raise self._failure

    def _events(self, loop: asyncio.AbstractEventLoop, dispatcher: Dispatcher) -> LaneEvents:
        def in_loop(call: Callable[..., None]) -> Callable[..., None]:
            def later(*arguments: object) -> None:
                with contextlib.suppress(RuntimeError):  # the loop is closed because the process is exiting
                    loop.call_soon_threadsafe(call, *arguments)

            return later

        waiting_max = self._settings.waiting_max
        # Resume fetching only at half the limit, so that it is not paused and resumed for every command.
        full = [False]

        def is_full() -> bool:
            full[0] = dispatcher.waiting > (waiting_max // 2 if full[0] else waiting_max)
            return full[0]

        return LaneEvents(
            on_deliveries=in_loop(dispatcher.put),
            on_assigned=in_loop(self.ready.set),
            is_full=is_full,
            on_end=in_loop(self._end),
        )

    async def _carry_out(self, parts: CommandContext, delivery: Delivery) -> None:
        try:
            await carry_out(parts, delivery)
        except Exception:
            # This is a bug in amends. Skip the command rather than block the partition: the processor repeats it until
            # its STARTED appears, and after that notices when its lease expires.
            log.exception("a bug in the compensator interrupted a command; the processor will recover it")
            self.metrics.broken.inc()
        self._done(delivery)
        self.metrics.seconds.observe((lease_clock_ms() - delivery.taken_at_ms) / 1000)

    def _done(self, delivery: Delivery) -> None:
        next(lane for lane in self._lanes if lane.lane == delivery.lane).done(delivery)

    def _end(self, error: BaseException | None) -> None:
        if error is not None and self._failure is None:
            self._failure = error if isinstance(error, KafkaFault) else KafkaFault(f"a lane ended: {error!r}")
            self._failure.__cause__ = error
        self._ended.set()

    async def _drain(self, dispatcher: Dispatcher) -> None:
        for lane in self._lanes:
            lane.drain()
        left = await dispatcher.drain(self._settings.drain_ms)
        if left:
            log.warning(
                "%d commands did not finish in time; the processor will recover them when their leases expire", left
            )
        for lane in self._lanes:
            lane.stop()
        for lane in self._lanes:
            if not await asyncio.to_thread(lane.join, STOP_MS):
                log.warning("lane %s did not leave its group in time", lane.lane)

    # --- health -----------------------------------------------------------------------------------------------------

    @contextlib.contextmanager
    def _health_server(self) -> Iterator[None]:
        if self._settings.health_port is None:
            yield
            return
        server = BrokerHealthServer(
            create_broker_monitor(self._kafka),
            with_schema_registry(self.health),
            with_schema_registry_metrics(self._metrics_text),
            host=self._settings.health_host,
            port=self._settings.health_port,
        ).start()
        self.health_port = server.port
        log.info("/healthz and /metrics on %s:%d", self._settings.health_host, server.port)
        try:
            yield
        finally:
            server.stop()

    def health(self) -> Health:
        """Report whether commands are finishing and lanes are being polled. Thread-safe."""
        dispatcher = self._dispatcher
        if dispatcher is None or not self._lanes:
            return Health(True, "starting")
        now_ms = lease_clock_ms()
        poll_age_ms = max(now_ms - lane.last_poll_ms for lane in self._lanes)
        oldest_ms = dispatcher.oldest_age_ms()
        detail: dict[str, object] = {
            "lanes": list(self._lane_names),
            "open": dispatcher.open,
            "oldest_command_ms": oldest_ms,
            "poll_age_ms": poll_age_ms,
            "processes_killed": self._pool.killed if self._pool is not None else 0,
        }
        if poll_age_ms > 3 * self._settings.session_timeout_ms:
            return Health(False, f"a lane was not polled for {poll_age_ms} ms", detail)
        if oldest_ms > self._settings.stall_ms and now_ms - dispatcher.last_end_ms > self._settings.stall_ms:
            return Health(False, f"no command ended for {now_ms - dispatcher.last_end_ms} ms", detail)
        if refused := auth_failure_tracker.message():
            return Health(False, refused, detail, waits=True)
        return Health(True, "", detail)

    def _metrics_text(self) -> bytes:
        self.metrics.open.set(self._dispatcher.open if self._dispatcher is not None else 0)
        self.metrics.killed.set(self._pool.killed if self._pool is not None else 0)
        return self.metrics.text()

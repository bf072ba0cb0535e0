"""The Faust engine: one agent and one table, with at-least-once processing.

Faust delivers ledger events to the agent, writes the changelog and assigns partitions (`assignment`). The rest is
shared with the default engine (`runtime/partition_driver.py`): the amends publisher sends each event's output right
after the event is applied, and a checkpoint follows. Everything runs in Faust's event loop, except for blocking broker
queries (`broker_queries`). `LedgerMessage` adapts Faust's events for the state machine.

Failures are handled as follows:

- If an event is skipped, which Faust can do in a rebalance, the engine seeks back (`seek`). If the event has expired or
  never arrives, the process exits without applying any later event.
- If an output or changelog record is not acknowledged, the process exits before committing its checkpoint.
- If the group evicts this member, the engine drops its partitions and writes nothing more for them. After a pause long
  enough for that to have happened, it suspends writes until the group could have reported it (`membership`).
- If another process takes this instance id, the process exits (`membership`).
- If there is lag but no progress, or a recovery never finishes, the watchdog exits the process.

Faust cannot be told to rejoin its group, so this engine exits where the default engine would rejoin. A supervisor must
restart it.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable, Coroutine
from typing import Any

from faust.types import ConsumerT, EventT

from amends.kafka.errors import AccessRefused, InstanceIdTaken, KafkaFault
from amends.kafka.settings import KafkaSettings
from amends.processors.engines.faust.app_options import heartbeat_ms
from amends.processors.engines.faust.assignment import PartitionAssignment
from amends.processors.engines.faust.broker_queries import BrokerQueries
from amends.processors.engines.faust.changelog_repair import ChangelogRepair
from amends.processors.engines.faust.checkpoints import Acknowledge, FaustCheckpointWriter, Write
from amends.processors.engines.faust.membership import InstanceIdGuard, PauseDetector
from amends.processors.engines.faust.progress import ProgressReporter
from amends.processors.engines.faust.seek import GapSeeker
from amends.processors.model.messages import Headers
from amends.processors.runtime.emitter import OutputLostError
from amends.processors.runtime.interfaces import EngineError, Faults, RightMissingError, StateMachineFactory, no_faults
from amends.processors.runtime.partition_driver import PartitionDriver, partitions_with_due_timers, wall_ms
from amends.processors.runtime.watchdog import Progress
from amends.processors.settings import ProcessorSettings
from amends.processors.store.commit_markers import VersionStamp
from amends.schemas.topics import COMPACTION_LAG_MS

logger = logging.getLogger(__name__)

IDLE_S = 0.02
BUSY_S = 0.003


class LedgerMessage:
    """Adapts a Faust event to the `LedgerRecord` protocol."""

    __slots__ = ("_headers", "appended_at_ms", "key", "offset", "value")

    def __init__(self, event: EventT[Any]) -> None:
        message = event.message
        self.offset: int = message.offset
        self.appended_at_ms = round(message.timestamp * 1000)
        self.key: bytes | None = message.key
        self.value: bytes | None = message.value
        self._headers: Any = message.headers

    @property
    def headers(self) -> Headers:
        found = self._headers or ()
        pairs = found.items() if isinstance(found, dict) else found
        return tuple((name, value or b"") for name, value in pairs)


class BrokerFaultError(EngineError):
    """A broker request failed or timed out. A restart may help."""

    exit_code = 75


class FaustEngine:
    """Runs one state machine for each ledger partition that Faust assigns to this process.

    Use it only from Faust's event loop, except for `progress`.

    Args:
        rebuild: Discard each partition's state once and rebuild it from the ledger.
        faults: A test hook; see `FAULT_POINTS` in `runtime/interfaces.py`.
    """

    def __init__(
        self,
        kafka: KafkaSettings,
        settings: ProcessorSettings,
        state_machine: StateMachineFactory,
        *,
        rebuild: bool = False,
        faults: Faults = no_faults,
    ) -> None:
        self._stopping = False
        self._queries = BrokerQueries(kafka, settings, state_machine, self._on_restore_progress)
        self._driver = PartitionDriver(kafka, settings)
        self._repair = ChangelogRepair(
            self._queries.late_records, first_ms=2 * settings.session_timeout_ms, every_ms=COMPACTION_LAG_MS // 3
        )
        self._seeker = GapSeeker(kafka.topics.ledger, self._queries.ledger_begins, lambda: self.consumer())  # noqa: PLW0108  # set later
        beat_ms = heartbeat_ms(settings)
        self._pauses = PauseDetector(slept_ms=settings.session_timeout_ms - beat_ms, silent_ms=2 * beat_ms)
        self._holding = PartitionAssignment(
            self._queries.take,
            self._driver,
            self._repair,
            self._seeker,
            self._pauses,
            rebuild=set(range(kafka.partitions)) if rebuild else set(),
            checkpoint_ms=settings.checkpoint_ms,
            write=self._write,
            faults=faults,
        )
        self._instance_guard = InstanceIdGuard(settings.instance_id, self._queries.member_named)
        self._reporter = ProgressReporter(self._queries, self._driver, self._holding)
        self._tasks: set[asyncio.Task[Any]] = set()
        self._timing = False
        self.failure: EngineError | None = None
        self.on_failure: Callable[[EngineError], object] = lambda error: None
        """Called once, when the process must exit."""
        self.write: Write
        """Passes a changelog record to Faust's client."""
        self.consumer: Callable[[], ConsumerT]
        """Returns Faust's consumer."""
        self.is_rebalancing: Callable[[], bool] = lambda: False
        """Returns True until Faust has finished seeking to the group's offsets."""

    @property
    def progress(self) -> Progress:
        """The loop's latest progress report. Safe to read from any thread."""
        return self._reporter.progress

    def fail(self, error: BaseException) -> None:
        """Report an error that must stop the process. Only the first one is kept."""
        if self.failure is not None or self._stopping:
            return
        self.failure = _as_engine_error(error)
        if not isinstance(error, EngineError | OutputLostError | KafkaFault):
            logger.error("unexpected error in the engine", exc_info=error)
        self.on_failure(self.failure)

    # --- events -------------------------------------------------------------------------------------------------------

    async def take_event(self, event: EventT[Any], acknowledge: Acknowledge) -> None:
        """Apply an event from Faust. Errors go to `fail`, because after an exception Faust counts it as done."""
        try:
            await self._pauses.awake()
            while self._driver.is_full:  # noqa: ASYNC110  # acknowledgements come from another thread
                await asyncio.sleep(BUSY_S)
            writer = self._holding.writer(event.message.partition)
            if writer is not None and self.failure is None:
                await self._apply_event(writer, event, acknowledge)
        except asyncio.CancelledError:
            raise
        except Exception as error:  # no exception may escape the agent
            self.fail(error)

    async def _apply_event(self, writer: FaustCheckpointWriter, event: EventT[Any], acknowledge: Acknowledge) -> None:
        record = LedgerMessage(event)
        if not await self._seeker.comes_in_order(writer, record.offset):
            return
        if writer.owned.take(record):
            self._reporter.folded += 1
            self._driver.send(writer.owned)
        await writer.done(record.offset, event, acknowledge)

    # --- the loop -----------------------------------------------------------------------------------------------------

    async def serve(self) -> None:
        """Run timers, replays and checkpoints until `leave` is called. Raises only on cancellation."""
        while not self._stopping and self.failure is None:
            try:
                self._run_iteration(wall_ms())
            except Exception as error:
                self.fail(error)
            busy = self._driver.unconfirmed or any(writer.is_committing for writer in self._holding)
            await asyncio.sleep(BUSY_S if busy else IDLE_S)

    def _run_iteration(self, now_ms: int) -> None:
        self._driver.confirm()
        if not self._pauses.look():
            self._driver.apply_again()
            for writer in self._holding:
                writer.advance(now_ms)
            self._driver.send_held()
            self._begin_timers(now_ms)
            self._begin_rewinds()
            for writer in self._repair.due(now_ms):
                self._begin(self._repair.sweep(writer, now_ms))
        if self._reporter.is_lag_due(now_ms):
            self._begin(self._reporter.look_at_lag())
            if not (self._holding.taking or list(self._holding)):
                self._begin(self._queries.require_membership())
        self._reporter.report()

    def _begin_timers(self, now_ms: int) -> None:
        due = partitions_with_due_timers(self._holding, now_ms)
        if due and not self._timing:
            self._timing = True
            self._begin(self._fire_timers(due))

    async def _fire_timers(self, due: list[FaustCheckpointWriter]) -> None:
        try:
            ends = await self._queries.ledger_ends([writer.partition for writer in due])
            await self._pauses.awake()
            self._driver.look_at_timers([writer for writer in due if not writer.is_dropped], ends)
        finally:
            self._timing = False

    def _begin_rewinds(self) -> None:
        if self.is_rebalancing():  # Faust's own seek to the group's offsets would override this one
            return
        for writer in self._seeker.due():
            self._begin(self._seeker.go_back(writer, writer.owned.next_offset))

    def _begin(self, work: Coroutine[Any, Any, None]) -> None:
        async def guarded() -> None:
            try:
                await work
            except asyncio.CancelledError:
                raise
            except Exception as error:
                self.fail(error)

        task = asyncio.get_running_loop().create_task(guarded())
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    # --- rebalances ---------------------------------------------------------------------------------------------------

    async def take(self, partitions: frozenset[int]) -> None:
        """Recover and own these partitions. Raises only on cancellation."""
        try:
            await self._holding.take(partitions, lambda: not self._stopping)
        except asyncio.CancelledError:
            raise
        except Exception as error:
            self.fail(error)
        self._reporter.report()

    async def changelog_ends(self, partitions: frozenset[int]) -> dict[int, int]:
        """Return the changelog's end offsets, or {} on a broker error, in which case Faust reads it needlessly."""
        try:
            return await self._queries.changelog_ends(partitions)
        except KafkaFault as fault:
            logger.warning("could not get the changelog's end offsets: %s", fault)
            return {}

    async def assigned(self) -> None:
        """Record this process's member id in the background, because heartbeats resume only when this returns."""
        self._begin(self._instance_guard.came())

    async def revoked(self) -> None:
        """Drop all partitions, as every rebalance requires.

        Raises:
            CancelledError: Another process has taken this instance id. Returning would make Faust rejoin.
        """
        await self._give_up()
        try:
            await self._instance_guard.require()
        except InstanceIdTaken as taken:
            self.fail(taken)
            raise asyncio.CancelledError from taken

    async def _give_up(self) -> None:
        try:
            await self._holding.give_up(keep=self.failure is None)
        except asyncio.CancelledError:
            raise
        except (TimeoutError, EngineError, OutputLostError, KafkaFault) as fault:
            logger.warning("the final checkpoint failed: %s", fault or "it took too long")
        except Exception as error:
            self.fail(error)
        self._reporter.report()

    async def leave(self) -> None:
        """Try to commit a final checkpoint, then stop. Raises only on cancellation."""
        await self._give_up()
        self._stopping = True

    def close(self) -> None:
        """Close the clients and threads. Call it once, after the event loop has stopped."""
        self._stopping = True
        self._driver.close()
        self._queries.close()

    def _write(self, partition: int, key: bytes, value: bytes | None, mark: VersionStamp) -> Awaitable[Awaitable[Any]]:
        return self.write(partition, key, value, mark)

    def _on_restore_progress(self, records: int) -> bool:
        self._reporter.restored += records  # runs in the recovery thread
        return not self._stopping


def _as_engine_error(error: BaseException) -> EngineError:
    if isinstance(error, EngineError):
        return error
    if isinstance(error, AccessRefused):
        return RightMissingError(str(error))
    if isinstance(error, InstanceIdTaken):
        return EngineError(str(error))
    if isinstance(error, OutputLostError | KafkaFault):
        return BrokerFaultError(str(error))
    return EngineError(f"{type(error).__name__}: {error}")

"""Report the Faust engine's progress to the watchdog, the health check and the metrics."""

from __future__ import annotations

from amends.processors.engines.faust.assignment import PartitionAssignment
from amends.processors.engines.faust.broker_queries import BrokerQueries
from amends.processors.runtime.known_ledger import LedgerReplacedError
from amends.processors.runtime.partition_driver import PartitionDriver, lag_by_partition
from amends.processors.runtime.watchdog import Progress

LAG_EVERY_MS = 5_000


class ProgressReporter:
    """Collects progress figures in Faust's event loop. Any thread may read `progress`."""

    def __init__(self, asking: BrokerQueries, serving: PartitionDriver, holding: PartitionAssignment) -> None:
        self._asking = asking
        self._serving = serving
        self._holding = holding
        self._lag_at_ms = 0
        self._lag: int | None = None
        self._ends: dict[int, int] = {}  # last known ledger end offsets
        self._shrunk: set[int] = set()  # partitions that were last seen to end before their applied events
        self._turns = 0
        self.folded = 0
        """Events applied since startup."""
        self.restored = 0
        """Changelog records read since startup. The recovery thread updates it."""
        self.progress = Progress()
        """The latest report."""

    def is_lag_due(self, now_ms: int) -> bool:
        """Return True once per `LAG_EVERY_MS`, when `look_at_lag` should be called."""
        if now_ms < self._lag_at_ms:
            return False
        self._lag_at_ms = now_ms + LAG_EVERY_MS
        return True

    async def look_at_lag(self) -> None:
        """Query the brokers and update the lag. Raises LedgerReplacedError if the ledger has lost applied events."""
        applied_to = {writer.partition: writer.owned.next_offset for writer in self._holding}
        held = list(applied_to)
        ends = await self._asking.ledger_ends(held) if held else {}
        self._ends = {partition: end.offset for partition, end in ends.items()}
        self._require_no_loss(applied_to)
        if not held:
            self._lag = await self._asking.idle_lag()
        else:
            self._lag = sum(waits for _, _, waits in self._waiting()) if ends else None

    def _require_no_loss(self, applied_to: dict[int, int]) -> None:
        """Notice a ledger that was created again, whose records Faust would silently drop as repeats.

        One answer is not enough, because it can come from a broker that is no longer the leader.
        """
        shrunk = {partition for partition, end in self._ends.items() if end < applied_to.get(partition, 0)}
        for partition in shrunk & self._shrunk:
            raise LedgerReplacedError(
                f"ledger partition {partition} ends at offset {self._ends[partition]}, but this processor has applied "
                f"events up to {applied_to[partition] - 1}. The topic was deleted and created again, has lost records, "
                "or is a mirror. Follow `amends docs operations/disaster-recovery`"
            )
        self._shrunk = shrunk

    def report(self) -> None:
        """Count one loop iteration and update `progress`."""
        self._turns += 1
        held = sorted(self._holding, key=lambda writer: writer.partition)
        self.progress = Progress(
            turns=self._turns,
            folded=self.folded,
            kept=self._holding.kept,
            lag=self._lag,
            waiting=tuple(self._waiting()),
            partitions=tuple(writer.partition for writer in held),
            taking=self._holding.taking,
            restored=self.restored,
            unconfirmed=self._serving.unconfirmed,
            emitted=self._serving.emitted,
            replayed=self._serving.replayed,
            refused=self._holding.refused,
            committing=tuple((writer.partition, writer.begun) for writer in held if writer.is_committing),
            backlogs=self._serving.backlogs(),
        )

    def _waiting(self) -> list[tuple[int, int, int]]:
        return lag_by_partition((writer.owned for writer in self._holding), self._ends)

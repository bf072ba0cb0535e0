"""The Faust table that ties the changelog to Faust's lifecycle. The state itself lives in the state machines.

The table makes Faust assign ledger and changelog partitions together, and hold back events until the state is restored.
Faust does not do the restore: it reads only 12,000 keys a second and keeps each key's last record, which may be stale
(`store/commit_markers.py`). Like an on-disk store, the table therefore reports that it is already at the changelog's
end, and the engine reads the changelog itself.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterable, Iterator
from typing import Any, NoReturn

import faust
from faust.stores.base import Store
from faust.types import TP, EventT

from amends.processors.store.commit_markers import VersionStamp

Ends = Callable[[frozenset[int]], Awaitable[dict[int, int]]]
Take = Callable[[frozenset[int]], Awaitable[None]]

NO_FILES = "amends stores no state on disk; the changelog is the only copy"
READ_ONLY_MESSAGE = "only the processor's state machine may write this table"


class EmptyStore(Store[bytes, bytes]):
    """An empty, read-only store that stops Faust from restoring the changelog."""

    def __post_init__(self) -> None:
        self.ends: dict[int, int] = {}

    def persisted_offset(self, tp: TP) -> int | None:
        """Report the changelog's last offset, so that Faust has nothing to restore."""
        end = self.ends.get(tp.partition)
        return None if end is None else end - 1

    def backup_partition(self, tp: TP | int, flush: bool = True, purge: bool = False, keep: int = 1) -> NoReturn:
        raise NotImplementedError(NO_FILES)

    def restore_backup(self, tp: TP | int, latest: bool = True, backup_id: int = 0) -> NoReturn:
        raise NotImplementedError(NO_FILES)

    async def need_active_standby_for(self, tp: TP) -> bool:
        return False

    def apply_changelog_batch(
        self, batch: Iterable[EventT[Any]], to_key: Callable[[Any], Any], to_value: Callable[[Any], Any]
    ) -> None:
        """Ignore the batch. The engine's own recovery reads these records too."""

    def reset_state(self) -> None:
        self.ends.clear()

    def __getitem__(self, key: bytes) -> bytes:
        raise KeyError(key)

    def __setitem__(self, key: bytes, value: bytes) -> NoReturn:
        raise TypeError(READ_ONLY_MESSAGE)

    def __delitem__(self, key: bytes) -> NoReturn:
        raise TypeError(READ_ONLY_MESSAGE)

    def __iter__(self) -> Iterator[bytes]:
        return iter(())

    def __len__(self) -> int:
        return 0


class StateTable(faust.Table[bytes, bytes]):
    """The processor's table. The engine supplies `ends`, which returns changelog end offsets, and `take`."""

    ends: Ends
    take: Take

    def _new_store(self) -> EmptyStore:
        self.empty_store = EmptyStore("memory://", self.app, self, table_name=self.name, loop=self.loop)
        return self.empty_store

    async def on_rebalance(
        self, assigned: set[TP], revoked: set[TP], newly_assigned: set[TP], generation_id: int = 0
    ) -> None:
        await super().on_rebalance(assigned, revoked, newly_assigned, generation_id)
        self.empty_store.ends = await self.ends(self._partitions(assigned))

    async def on_recovery_completed(self, active_tps: set[TP], standby_tps: set[TP]) -> None:
        """Recover the partitions. Faust delivers no ledger events until this returns."""
        await super().on_recovery_completed(active_tps, standby_tps)
        await self.take(self._partitions(active_tps))

    async def write(self, partition: int, key: bytes, value: bytes | None, mark: VersionStamp) -> Awaitable[Any]:
        """Send a changelog record, and return an awaitable for the broker's acknowledgement.

        Either this call or the awaitable may raise ProducerSendError.
        """
        self._sensor_on_set(self, key, value)
        return await self.changelog_topic.send(
            key=key,
            value=value,
            partition=partition,
            headers=mark.headers(),
            key_serializer="raw",
            value_serializer="raw",
            force=True,
        )

    def _partitions(self, partitions: Iterable[TP]) -> frozenset[int]:
        name = self.changelog_topic.get_topic_name()
        return frozenset(tp.partition for tp in partitions if tp.topic == name)


def state_table(app: faust.App, name: str, changelog: str, partitions: int, ends: Ends, take: Take) -> StateTable:
    """Create the table and register it with the app. The `changelog` topic must exist before a worker starts."""
    topic = app.topic(
        changelog,
        key_type=bytes,
        value_type=bytes,
        key_serializer="raw",
        value_serializer="raw",
        partitions=partitions,
        internal=True,
        acks=False,  # no agent consumes it, which Faust would otherwise log as a stall after five minutes
        allow_empty=True,
    )
    table = app.Table(
        name,
        partitions=partitions,
        help="the state of the workflows",
        key_type=bytes,
        value_type=bytes,
        changelog_topic=topic,
    )
    assert isinstance(table, StateTable), "the app must be created with Table=StateTable"
    table.ends = ends
    table.take = take
    return table

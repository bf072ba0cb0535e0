"""Readers that are kept between reads, because a new client costs several connections and round trips."""

from __future__ import annotations

import time
from collections.abc import Iterator
from contextlib import contextmanager

from amends.kafka.consume.partition_reader import PartitionReader
from amends.kafka.settings import KafkaSettings

IDLE_MAX_S = 60.0
"""An idle reader is not polled, so after longer than this its token may have expired."""


class ReaderPool:
    """Keeps one idle reader of each class, unless it is closed. Thread-safe."""

    def __init__(self, settings: KafkaSettings) -> None:
        self._settings = settings
        self._idle: dict[type, tuple[PartitionReader, float]] = {}
        self._is_closed = False

    @contextmanager
    def borrow[Reader: PartitionReader](self, kind: type[Reader]) -> Iterator[Reader]:
        """Lend a reader to this thread. One that has raised is not used again."""
        idle, since = self._idle.pop(kind, (None, 0.0))
        if isinstance(idle, kind) and time.monotonic() - since < IDLE_MAX_S:
            reader = idle
        else:
            if idle is not None:
                idle.close()
            reader = kind(self._settings)
        try:
            yield reader
        except BaseException:
            reader.close()
            raise
        reader.release()
        entry = reader, time.monotonic()
        if self._is_closed or self._idle.setdefault(kind, entry) is not entry:
            reader.close()

    def close(self) -> None:
        """Close the idle readers, and from now on each reader after its use."""
        self._is_closed = True
        while self._idle:
            self._idle.popitem()[1][0].close()

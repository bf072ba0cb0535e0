"""Make the Faust engine's changelog consistent without transactions. No I/O.

A zombie (a replaced process that has not noticed yet) can still write to this changelog. Every record therefore has a
*version stamp* in a header, which gives the last ledger offset applied, the rebuild counter and the writer. A
checkpoint consists of its changes followed, once they are all acknowledged, by a *commit marker* (`seal`). The marker
also names the application id.

State is a function of the ledger up to an offset, whichever process computed it. This gives the following rules:

- The highest commit marker defines the state. For each key, the record with the highest version up to that marker wins,
  regardless of its position and writer. A zombie's late record either has a lower version or agrees with the ledger.
- A replay changes state without advancing the offset. If the writer of the highest marker wrote a key, its record
  therefore wins over those of other writers. In its first checkpoint, a new owner overwrites the records of unfinished
  checkpoints (`ResolvedChangelog.contested`) and writes the pending replays. An owner never uses one version for two
  checkpoints, because the first marker would then commit half of the second.
- Tombstones are stamped too, so an older value that lands after a tombstone stays deleted.
- `--refold` increments the rebuild counter. Records from before a rebuild are ignored, whatever their offset.

Compaction keeps the last record of a key, which may not be the winner. In that case the winner must be written again,
unchanged, before compaction reaches it (`ResolvedChangelog.again`).

The compaction lag is 24 hours, so a zombie that pauses for a whole day could still restore old state.

Simpler designs fail. Stamps without commit markers could restore half of a workflow, one record per workflow has
quadratic cost, and committing offsets with a safety margin would always show consumer lag.
"""

from __future__ import annotations

import struct
from collections.abc import Iterable
from dataclasses import dataclass, field
from typing import NamedTuple

HEADER = "amends-mark"
COMMIT_MARKER_KEY = b"\x00seal"
"""Key of the commit marker. It cannot collide with a workflow id, because none begins with NUL."""
ABANDONED_KEY = b"\x00left"
"""Key of the marker that says the other engine has superseded this changelog (`runtime/engine_switch.py`)."""
_FORM = struct.Struct(">qqqq")

Value = bytes | None


class StateVersion(NamedTuple):
    """The version of a partition's state. Versions compare as tuples.

    Attributes:
        rebuilds: The rebuild counter.
        applied_to: The ledger offset of the last event applied, or -1.
        again: The number of earlier checkpoints at the same offset.
    """

    rebuilds: int
    applied_to: int
    again: int = 0

    def following(self, applied_to: int) -> StateVersion:
        """Return the version of the next checkpoint."""
        return StateVersion(self.rebuilds, applied_to, self.again + 1 if applied_to == self.applied_to else 0)


@dataclass(frozen=True, slots=True)
class VersionStamp:
    """The version stamp of a changelog record. `writer` is unique to one period of partition ownership."""

    version: StateVersion
    writer: int

    def encode(self) -> bytes:
        return _FORM.pack(*self.version, self.writer)

    @classmethod
    def decode(cls, data: bytes) -> VersionStamp:
        """Parse a stamp. Raises ValueError if it is malformed."""
        try:
            *version, writer = _FORM.unpack(data)
        except struct.error as error:
            raise ValueError(f"invalid version stamp in the {HEADER} header: {data!r}") from error
        return cls(StateVersion(*version), writer)

    def headers(self) -> list[tuple[str, bytes]]:
        return [(HEADER, self.encode())]


def read_stamp(headers: Iterable[tuple[str, bytes]]) -> VersionStamp:
    """Return the stamp in a changelog record's headers. Raises ValueError if another program wrote the record."""
    for name, data in headers:
        if name == HEADER:
            return VersionStamp.decode(data)
    raise ValueError(f"the record has no {HEADER} header")


StampedRecords = list[tuple[bytes, Value, VersionStamp]]
"""Changelog records, each with its key, value and version stamp."""
LateScan = tuple[StampedRecords, int, StateVersion]
"""The result of `engines.faust.recovery.late_records`."""


@dataclass(frozen=True, slots=True)
class ResolvedChangelog:
    """The committed state in a changelog partition, and the repairs that the partition needs."""

    state: dict[bytes, bytes]
    committed_version: StateVersion | None
    """Version of the highest commit marker, or None if there has been no checkpoint."""
    rebuilds_max: int
    """The highest rebuild counter seen, committed or not, or -1 if the changelog is empty."""
    keys: frozenset[bytes]
    """Every key that has a record, including keys from before a rebuild."""
    again: StampedRecords
    """Winning records that are not the last of their key and must be written again."""
    contested: dict[bytes, Value] = field(default_factory=dict)
    """The winning value of each key that has a competing record with an equal or higher version, committed or not.
    These keys must be overwritten before the next commit marker.
    """
    application_id: bytes = b""
    """The application id in the highest commit marker, or empty if it has none."""


class _Entry(NamedTuple):
    mark: VersionStamp
    value: Value


@dataclass(slots=True)
class ChangelogResolver:
    """Consumes a changelog partition in order and determines the winning record of each key."""

    rebuilds_max: int = -1
    _commit_marker: VersionStamp | None = None
    _application_id: bytes = b""
    _last_commit_marker: VersionStamp | None = None
    _entries: dict[bytes, list[_Entry]] = field(default_factory=dict)
    _beaten: set[bytes] = field(default_factory=set)
    """Keys whose last record lost and was pruned."""

    def take(self, key: bytes, value: Value, mark: VersionStamp) -> None:
        version = mark.version
        self.rebuilds_max = max(self.rebuilds_max, version.rebuilds)
        if key == COMMIT_MARKER_KEY:
            self._last_commit_marker = mark
            if self._commit_marker is None or version >= self._commit_marker.version:
                self._commit_marker = mark
                self._application_id = value or b""
            return
        entries = self._entries.setdefault(key, [])
        entries.append(_Entry(mark, value))
        if len(entries) > 1:
            self._prune(key, entries)

    @property
    def committed_version(self) -> StateVersion | None:
        """Version of the highest commit marker so far."""
        return None if self._commit_marker is None else self._commit_marker.version

    def _prune(self, key: bytes, entries: list[_Entry]) -> None:
        """Among committed records, keep only each writer's highest. A later marker decides which writer wins."""
        last = entries[-1]
        committed_version = self.committed_version
        if committed_version is not None and (len(entries) > 2 or last.mark.version <= committed_version):
            highest: dict[int, _Entry] = {}
            for entry in entries:
                version = entry.mark.version
                other = highest.get(entry.mark.writer)
                if (
                    committed_version.rebuilds <= version.rebuilds
                    and version <= committed_version
                    and (other is None or version >= other.mark.version)
                ):
                    highest[entry.mark.writer] = entry
            kept = {id(entry) for entry in highest.values()}
            entries[:] = [entry for entry in entries if id(entry) in kept or entry.mark.version > committed_version]
        if entries and entries[-1] is last:
            self._beaten.discard(key)
        else:
            self._beaten.add(key)

    def ended(self) -> ResolvedChangelog:
        """Return the result, after the partition has been read to its end."""
        state: dict[bytes, bytes] = {}
        again: StampedRecords = []
        contested: dict[bytes, Value] = {}
        if self._commit_marker is not None and self._commit_marker is not self._last_commit_marker:
            again.append((COMMIT_MARKER_KEY, self._application_id, self._commit_marker))
        for key, entries in self._entries.items():
            winner = self._winner(entries)
            if self._is_contested(entries, winner):
                contested[key] = None if winner is None else winner.value
            if winner is None:
                continue
            if winner is not entries[-1] or key in self._beaten:
                again.append((key, winner.value, winner.mark))
            if winner.value is not None:
                state[key] = winner.value
        return ResolvedChangelog(
            state,
            self.committed_version,
            self.rebuilds_max,
            frozenset(self._entries),
            again,
            contested,
            self._application_id,
        )

    def _is_contested(self, entries: list[_Entry], winner: _Entry | None) -> bool:
        committed_version = self.committed_version
        if committed_version is None or (winner is not None and len(entries) == 1):
            return False
        marks = (entry.mark for entry in entries if entry.mark.version.rebuilds == committed_version.rebuilds)
        if winner is None:
            return any(True for _ in marks)
        return any(mark.version >= winner.mark.version and mark != winner.mark for mark in marks)

    def _winner(self, entries: list[_Entry]) -> _Entry | None:
        if self._commit_marker is None:
            return None
        committed_version = self._commit_marker.version
        writer = self._commit_marker.writer
        covered = [
            e
            for e in entries
            if e.mark.version <= committed_version and e.mark.version.rebuilds == committed_version.rebuilds
        ]
        if len(covered) < 2:
            return covered[0] if covered else None
        return _highest(e for e in covered if e.mark.writer == writer) or _highest(covered)


def _highest(entries: Iterable[_Entry]) -> _Entry | None:
    """Return the entry with the highest version. The last one wins a tie."""
    best: _Entry | None = None
    for entry in entries:
        if best is None or entry.mark.version >= best.mark.version:
            best = entry
    return best

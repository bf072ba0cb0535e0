"""Keep unsigned, forged and copied decisions away from a partition's state machine, and report them. No I/O.

Records are screened on the way in, both live and in a replay, so no rule of the state machine can be reached without a
valid signature. A partition has at most one open `unverified_decision` incident, which counts the ignored decisions
until an operator acknowledges it.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Sequence
from dataclasses import replace
from typing import NamedTuple

from amends.processors.model.config import PartitionConfig
from amends.processors.model.messages import Headers, LedgerRecord, OutputRecord, StateRecord
from amends.processors.output.backlog import Backlog
from amends.processors.output.outbox import Outbox
from amends.processors.output.summaries import what_to_do
from amends.processors.state_machine.partition import Partition
from amends.processors.state_machine.replay_pass import ReplayPass
from amends.processors.store.run_storage import RunStorage
from amends.schemas.attributes.decisions import INCIDENT_ID, OFFSET
from amends.schemas.attributes.incidents import CLAIMED_BY, DECIDED_BY, IGNORED_COUNT, IGNORED_RANGES, IGNORED_WORKFLOW
from amends.schemas.commands import Incident, IncidentState
from amends.schemas.keys import incident_id
from amends.schemas.rules.incident_decisions import UNVERIFIED_DECISION
from amends.schemas.rules.lookups import ANSWER_PREFIX, LOOKUP_KEY, SKIPS_MAX, TRUST, Skips, format_skips, parse_skips
from amends.schemas.rules.operator_actions import Action, action_of
from amends.schemas.serialization.codec import decode_as, encode
from amends.schemas.signing.decisions import (
    SHOWN_CHARACTERS_MAX,
    OperatorEvent,
    deciding_operator,
    describe_decision,
    read_decision,
)
from amends.schemas.signing.screen import FirstUse, Screen

USED_PREFIX = b"\x00signature\x00"
INCIDENT_KEY = b"\x00unverified"
"""Changelog keys. A processor that does not verify signatures skips them."""

UPDATE_MS = 10_000
"""The minimum interval between updates of the incident, however many decisions are ignored."""

Report = Callable[[OperatorEvent, int, int, str], None]
"""Receives an ignored decision, its partition, its offset and the reason."""


class ScreenedPartition:
    """Implements `PartitionStateMachine` around a `Partition`.

    Args:
        new_screen: Creates a screen for a partition number.
    """

    def __init__(
        self,
        number: int,
        config: PartitionConfig,
        new_screen: Callable[[int], Screen],
        report: Report,
        storage: RunStorage | None = None,
    ) -> None:
        self._number = number
        self._inner = Partition(number, config, storage)
        self._new_screen = new_screen
        self._screen = new_screen(number)
        self._report = report
        self._outbox = Outbox(config, number)
        self._incident: Incident | None = None  # the open one
        self._is_published = True
        self._update_at_ms = 0
        self._ignored_previous = False  # this owner ignored the previous decision
        self._stored: set[str] = set()  # the signatures in the changelog
        self._is_dirty = self._has_lookups = False

    @property
    def applied_to(self) -> int:
        return self._inner.applied_to

    def restore(self, key: bytes, value: bytes | None) -> None:
        if key == INCIDENT_KEY:
            self._incident = None if value is None else decode_as(Incident, value)
        elif not key.startswith(USED_PREFIX):
            self._inner.restore(key, value)
        elif value is None:
            self._screen.used.pop(key.removeprefix(USED_PREFIX).decode(), None)
        else:
            self._screen.used[key.removeprefix(USED_PREFIX).decode()] = FirstUse(*json.loads(value))

    def recall(self, record: LedgerRecord) -> None:
        self._inner.recall(_screened(record, self._new_screen(self._number)))

    def restored(self, applied_to: int) -> None:
        self._screen.used = dict(sorted(self._screen.used.items(), key=lambda item: item[1]))
        self._stored = set(self._screen.used)
        self._is_published = self._incident is None  # the last owner may have held an update back
        self._inner.restored(applied_to)

    def apply_record(self, record: LedgerRecord) -> None:
        event = read_decision(record.value, record)
        if event is not None and record.offset > self._inner.applied_to:
            self._is_dirty = True
            if why := self._screen.why_ignored(event, record):
                self._report(event, self._number, record.offset, why)
                self._count(event, record, why)
                self._inner.skip_record(record)
                return
            self._ignored_previous = False
            if action_of(event) is Action.ACKNOWLEDGE:
                self._close(event, record)
        self._has_lookups |= record.key == LOOKUP_KEY
        self._inner.apply_record(record)

    def _count(self, event: OperatorEvent, record: LedgerRecord, why: str) -> None:
        before = self._incident
        count = 1 if before is None else int(before.attributes[IGNORED_COUNT]) + 1
        name = incident_id("", record.offset, UNVERIFIED_DECISION, str(self._number))
        ranges = [] if before is None else list(parse_skips(before.attributes.get(IGNORED_RANGES, "")))
        first = ranges.pop()[0] if ranges and self._ignored_previous else record.offset
        self._is_published = False
        self._ignored_previous = True
        self._incident = Incident(
            incident_id=name if before is None else before.incident_id,
            kind=UNVERIFIED_DECISION,
            state=IncidentState.OPEN,
            version=1,
            summary=f"{count} decision(s) in partition {self._number} had no valid signature and were ignored",
            detail=f"The latest, at offset {record.offset}, is {describe_decision(event)}: {why}. It had no effect.\n"
            f"To do: {what_to_do(UNVERIFIED_DECISION)}",
            partition=self._number,
            folded_to=record.offset,
            opened_at_ms=record.appended_at_ms if before is None else before.opened_at_ms,
            attributes={
                IGNORED_COUNT: str(count),
                OFFSET: str(record.offset),
                IGNORED_RANGES: format_skips((*ranges, (first, record.offset))[-SKIPS_MAX:]),
                IGNORED_WORKFLOW: event.workflow_id[:SHOWN_CHARACTERS_MAX],
                CLAIMED_BY: deciding_operator(event)[:SHOWN_CHARACTERS_MAX],
            },
        )

    def _close(self, event: OperatorEvent, record: LedgerRecord) -> None:
        if self._incident is None or event.attributes.get(INCIDENT_ID) != self._incident.incident_id:
            return
        closed = replace(
            self._incident,
            state=IncidentState.CLOSED,
            folded_to=record.offset,
            closed_at_ms=record.appended_at_ms,
            closed_by=event.by[:SHOWN_CHARACTERS_MAX],
            attributes={**self._incident.attributes, DECIDED_BY: event.by[:SHOWN_CHARACTERS_MAX]},
        )
        self._outbox.tell(closed, record.appended_at_ms)
        self._incident = None
        self._is_published = True
        self._update_at_ms = 0

    def outputs(self, now_ms: int) -> list[OutputRecord]:
        if self._incident is not None and not self._is_published and now_ms >= self._update_at_ms:
            self._outbox.tell(self._incident, now_ms)
            self._is_published = True
            self._update_at_ms = now_ms + UPDATE_MS
        outputs = self._inner.outputs(now_ms)
        if self._has_lookups:
            outputs = [self._with_trust(each) for each in outputs]
            self._has_lookups = False
        return outputs + self._outbox.take()

    def _with_trust(self, output: OutputRecord) -> OutputRecord:
        """Say in the answer to a lookup which trust is in force, so that `amends doctor` can compare it."""
        if output.key is None or not output.key.startswith(ANSWER_PREFIX):
            return output
        return replace(output, headers=[*output.headers, (TRUST, self._screen.trust().fingerprint.encode())])

    def timeouts(self, applied_time_ms: int) -> Sequence[OutputRecord]:
        return self._inner.timeouts(applied_time_ms)

    def next_due_ms(self) -> int | None:
        due_ms = self._inner.next_due_ms()
        if self._is_published:
            return due_ms
        return self._update_at_ms if due_ms is None else min(due_ms, self._update_at_ms)

    def next_replay(self) -> ScreenedPass | None:
        replay = self._inner.next_replay()
        if replay is None:
            return None
        screen = self._new_screen(self._number)  # the pass runs in another thread, and may start after an original
        screen.used.update(self._screen.used)
        return ScreenedPass(replay, screen)

    def finish_replay(self, stretch: ScreenedPass) -> None:
        self._inner.finish_replay(stretch.inner)

    def close(self) -> None:
        self._inner.close()

    def backlog(self) -> Backlog:
        return self._inner.backlog(() if self._incident is None else [self._incident])

    def changes(self) -> list[StateRecord]:
        made = self._inner.changes()
        if self._is_dirty:
            used = self._screen.used
            made += [(USED_PREFIX + name.encode(), None) for name in sorted(self._stored - used.keys())]
            new = sorted(used.keys() - self._stored)
            made += [(USED_PREFIX + name.encode(), json.dumps(used[name]).encode()) for name in new]
            made.append((INCIDENT_KEY, None if self._incident is None else encode(self._incident)))
            self._stored = set(used)
            self._is_dirty = False
        return made


class _Placeholder(NamedTuple):
    """Replaces an ignored record in a replay, which still needs its append time."""

    offset: int
    appended_at_ms: int
    key: None = None
    value: None = None
    headers: Headers = ()


def _screened(record: LedgerRecord, screen: Screen) -> LedgerRecord:
    is_ignored = screen.why_ignored(read_decision(record.value, record), record)
    return _Placeholder(record.offset, record.appended_at_ms) if is_ignored else record


class ScreenedPass:
    """Implements `ReplayRange`. It reports nothing, because the partition did when it first read the records."""

    def __init__(self, inner: ReplayPass, screen: Screen) -> None:
        self.inner = inner
        self._screen = screen
        self._keys = frozenset(replay.key for replay in inner.gatherings)

    @property
    def from_offset(self) -> int:
        return self.inner.from_offset

    @property
    def to_offset(self) -> int:
        return self.inner.to_offset

    @property
    def from_ms(self) -> int | None:
        return self.inner.from_ms

    @property
    def skips(self) -> Skips:
        return self.inner.skips

    def located(self, offset: int) -> None:
        self.inner.located(offset)

    def begins_at(self, offset: int) -> None:
        self.inner.begins_at(offset)

    def take(self, record: LedgerRecord) -> None:
        self.inner.take(_screened(record, self._screen) if record.key in self._keys else record)

"""The console's tables keep the record that reflects the latest ledger offset, regardless of write order."""

from __future__ import annotations

import dataclasses
import json
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any

import pytest
from tests.support.record_samples import full, least

from amends.console.cli.output import as_json
from amends.console.views.read_model import (
    IncidentFilter,
    LatestByKey,
    WorkflowFilter,
    by_prefix,
    dead_letter_row,
    with_open_incidents,
)
from amends.schemas.commands import DeadLetter, Incident, IncidentState, Phase, StatusRecord
from amends.schemas.keys import archive_key
from amends.schemas.serialization.codec import Record, encode
from amends.schemas.text import escape_lines


@dataclass(frozen=True)
class OnTopic:
    """A record as a topic gives it."""

    key: bytes | None
    value: bytes | None
    offset: int = 0
    topic: str = "t"
    partition: int = 0
    appended_at_ms: int = 1_000
    headers: Sequence[tuple[str, bytes]] = ()


def on_topic(record: Record, key: str) -> OnTopic:
    return OnTopic(key.encode(), encode(record))


def status_record(workflow_id: str, folded_to: int, phase: Phase = Phase.RUNNING, **more: Any) -> StatusRecord:
    return StatusRecord(workflow_id, 0, 0, phase, folded_to, **more)


def test_a_zombies_older_status_never_wins() -> None:
    table = LatestByKey(StatusRecord)
    table.apply_record(on_topic(status_record("a", 10, Phase.COMPENSATED), "a"))
    table.apply_record(on_topic(status_record("a", 7, Phase.RUNNING), "a"))
    found = table.get("a")
    assert found is not None
    assert found.phase is Phase.COMPENSATED


def test_an_incident_of_a_later_version_wins_at_the_same_offset() -> None:
    table = LatestByKey(Incident)
    opened = dataclasses.replace(least(Incident), incident_id="i", state=IncidentState.OPEN, version=1)
    table.apply_record(on_topic(dataclasses.replace(opened, version=2, state=IncidentState.CLOSED), "i"))
    table.apply_record(on_topic(opened, "i"))
    assert [row.state for row in table.rows()] == [IncidentState.CLOSED]


OUTAGE = dataclasses.replace(
    least(Incident), kind="breaker_open", state=IncidentState.OPEN, version=5, partition=0, opened_at_ms=2_000
)
ITS_END = dataclasses.replace(OUTAGE, state=IncidentState.CLOSED, opened_at_ms=0, closed_at_ms=3_000)


def shown_after(*words: Incident) -> list[tuple[int, IncidentState]]:
    table = LatestByKey(Incident)
    for word in words:
        table.apply_record(on_topic(word, "i"))
    return [(row.partition, row.state) for row in table.rows()]


def test_the_next_outage_of_a_tool_is_shown_though_its_version_is_lower() -> None:
    the_next = dataclasses.replace(OUTAGE, version=1, opened_at_ms=4_000)
    assert shown_after(OUTAGE, ITS_END, the_next) == [(0, IncidentState.OPEN)]


def test_a_breaker_is_shown_open_while_that_of_any_partition_is() -> None:
    beside = dataclasses.replace(OUTAGE, partition=1)
    assert shown_after(OUTAGE, beside, ITS_END) == [(1, IncidentState.OPEN)]
    [(_, state)] = shown_after(OUTAGE, beside, ITS_END, dataclasses.replace(ITS_END, partition=1))
    assert state is IncidentState.CLOSED


def test_a_zombie_does_not_open_a_breaker_again() -> None:
    assert shown_after(OUTAGE, ITS_END, OUTAGE) == [(0, IncidentState.CLOSED)]


def test_a_tombstone_removes_the_row() -> None:
    table = LatestByKey(StatusRecord)
    table.apply_record(on_topic(status_record("a", 1), "a"))
    table.apply_record(OnTopic(b"a", None))
    assert table.rows() == []


def test_an_archived_status_is_not_a_row() -> None:
    table = LatestByKey(StatusRecord)
    table.apply_record(on_topic(status_record("a", 1), archive_key("a").decode()))
    assert table.rows() == []


def test_an_unreadable_record_hides_no_other() -> None:
    table = LatestByKey(StatusRecord)
    table.apply_record(OnTopic(b"b", b"garbage", offset=4))
    table.apply_record(on_topic(least(DeadLetter), "c"))
    table.apply_record(on_topic(status_record("a", 1), "a"))
    assert [row.workflow_id for row in table.rows()] == ["a"]
    assert [row.key for row in table.unreadable] == ["b", "c"]


@pytest.mark.parametrize(
    ("wanted", "expected"),
    [
        (WorkflowFilter(), {"a", "b", "c"}),
        (WorkflowFilter(phases=frozenset({Phase.TURNED})), {"b"}),
        (WorkflowFilter(open_only=True), {"a", "b"}),
        (WorkflowFilter(agent="x"), {"a"}),
        (WorkflowFilter(with_incidents=True), {"b"}),
        (WorkflowFilter(started_since_ms=50), {"c"}),
        (WorkflowFilter(vacant=True), {"a"}),
    ],
)
def test_workflows_are_filtered(wanted: WorkflowFilter, expected: set[str]) -> None:
    rows = [
        status_record("a", 1, agent_id="x", started_at_ms=10, vacant_since_ms=30),
        status_record("b", 1, Phase.TURNED, incidents_open=1, started_at_ms=20),
        status_record("c", 1, Phase.SUCCEEDED, started_at_ms=90),
    ]
    assert {row.workflow_id for row in rows if wanted.wants(row)} == expected


def test_incidents_of_a_workflow_are_counted_by_their_current_state() -> None:
    opened = dataclasses.replace(least(Incident), workflow_id="a", workflow_offset=0, state=IncidentState.OPEN)
    of_an_older_instance = dataclasses.replace(opened, workflow_offset=7)
    closed = dataclasses.replace(opened, state=IncidentState.CLOSED)
    rows = with_open_incidents(
        [status_record("a", 1), status_record("b", 1, incidents_open=3)], [opened, closed, of_an_older_instance]
    )
    assert [row.incidents_open for row in rows] == [1, 0]


def test_closed_incidents_are_shown_only_when_asked_for() -> None:
    closed = dataclasses.replace(full(Incident), state=IncidentState.CLOSED)
    assert not IncidentFilter().wants(closed)
    assert IncidentFilter(closed_too=True).wants(closed)
    assert IncidentFilter(closed_too=True, lane=closed.lane, tool=closed.tool_name).wants(closed)
    assert not IncidentFilter(closed_too=True, lane="another").wants(closed)


def test_an_incident_is_found_by_how_its_id_begins_and_a_whole_id_is_never_ambiguous() -> None:
    rows = [dataclasses.replace(least(Incident), incident_id=name) for name in ("ab", "abc", "b")]
    assert [row.incident_id for row in by_prefix(rows, "ab")] == ["ab"]
    assert [row.incident_id for row in by_prefix(rows, "a")] == ["ab", "abc"]
    assert by_prefix(rows, "x") == []


def test_a_dead_undo_is_a_row_with_its_dead_letter() -> None:
    letter = full(DeadLetter)
    row = dead_letter_row(dataclasses.replace(on_topic(letter, "order-1"), partition=3, offset=9), "payments")
    assert (row.id, row.letter, row.reason, row.original) == ("payments:3:9", letter, letter.reason, letter.original)


def test_an_unreadable_record_is_a_row_with_its_bytes_and_errors() -> None:
    headers = [("__dlq.errors.message", b"not Avro"), ("__dlq.errors.offset", b"17"), ("other", b"x")]
    row = dead_letter_row(OnTopic(b"\xff", b"junk", headers=headers), "ledger")
    assert (row.letter, row.original, row.reason) == (None, b"junk", "not Avro")
    assert row.errors == (("message", "not Avro"), ("offset", "17"))


def test_text_from_a_record_cannot_move_the_terminal_cursor() -> None:
    assert escape_lines("a\x1b[2Jb\nc\r") == "a\\x1b[2Jb\nc\\x0d"


@pytest.mark.parametrize("record", [full(DeadLetter), least(StatusRecord), full(Incident)])
def test_every_row_is_json(record: Record) -> None:
    assert json.loads(json.dumps(as_json(record))) == as_json(record)


def test_bytes_are_shown_as_json_text_or_hex() -> None:
    assert as_json({"a": b'{"b": 1}', "c": b"text", "d": b"\xff"}) == {"a": {"b": 1}, "c": "text", "d": {"hex": "ff"}}

"""Several consoles write to one PostgreSQL database, whichever of them believes that it owns a partition."""

from __future__ import annotations

import hashlib
from concurrent.futures import ThreadPoolExecutor

import pytest
from tests.support.empty_stores import POSTGRES
from tests.unit.console.store.conftest import FakeKafka

from amends.console.store import StoreError
from amends.console.store.writer import StoreResetError
from amends.kafka.records import Record
from amends.schemas.facts import Decision, Party

pytestmark = pytest.mark.parametrize("database", [POSTGRES])


def answers(store):
    details = [store.workflow(row.workflow_id, row.workflow_offset) for row in store.workflows().rows]
    return details, store.totals(), store.incidents(), store.audit(), store.positions()


@pytest.fixture
def history(ledger, open_store):
    """Some records, and the answers of a console that has read them alone."""
    ledger.order("fine", end="SUCCEEDED")
    ledger.order("undone", end="FAILED")
    ledger.undone("s")
    ledger.stuck("lost")
    ledger.resolve("s", Decision.ACCEPT_LOSS, writer=Party.PERSON)
    ledger.stuck("stuck")
    alone = open_store()
    alone.ingest(ledger.records())
    return ledger.records(), answers(alone)


@pytest.fixture
def consoles(ledger, open_store):
    with ThreadPoolExecutor(2) as pool:
        stores = [open_store("shared"), *pool.map(open_store, ["shared"] * 2)]
    for store in stores:
        store.ledger = FakeKafka(ledger.records)
    return stores


def test_a_console_that_wakes_up_with_old_records_and_old_state_writes_nothing_stale(history, consoles):
    records, expected = history
    for end in range(len(records)):
        consoles[end % 2].ingest(records[max(0, end - 3) : end + 1])
    assert answers(consoles[2]) == expected


def test_consoles_that_write_the_same_partitions_at_once_count_everything_once(history, consoles):
    records, expected = history

    def write(store, size):
        for first in range(0, len(records), size):
            store.ingest(records[first : first + size])

    with ThreadPoolExecutor(3) as pool:
        list(pool.map(write, consoles, (1, 2, 3)))
    assert answers(consoles[0]) == expected


@pytest.mark.parametrize("loss", ["rebuild", "failover"])
def test_a_console_does_not_continue_after_rows_that_the_database_has_lost(history, consoles, loss):
    (records, _), (writer, other, _) = history, consoles
    writer.ingest(records[:2])
    if loss == "rebuild":
        other.clear()
    else:
        with other.database.writing() as db:
            db.execute("UPDATE positions SET next = 1")
    with pytest.raises(StoreResetError):
        writer.ingest(records[2:])
    assert other.totals().workflows_closed["succeeded"] == 0


def test_a_console_with_old_settings_stops_instead_of_rebuilding_in_turn(history, consoles, open_store):
    newer = open_store("shared", grace_ms=1)
    newer.ingest(history[0])
    with pytest.raises(StoreError, match="same settings"):
        consoles[0].resume()
    assert newer.workflows().rows


def test_a_record_that_the_database_cannot_hold_is_counted_and_stops_nothing(ledger, read):
    ledger.order("before")
    store = read()
    ledger.order("after")
    name = "".join(hashlib.sha256(b"%d" % number).hexdigest() for number in range(200))
    status = next(record for record in ledger.records() if record.topic == "amends.workflows")
    store.ingest([Record(status.topic, 1, 0, 0, name.encode(), status.value), *ledger.records()])
    assert (len(store.workflows().rows), len(store.statuses().rows), store.freshness().unreadable) == (2, 2, 1)

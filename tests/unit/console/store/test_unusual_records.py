"""Records and databases that the store must survive, or must refuse loudly."""

from __future__ import annotations

import psycopg
import pytest
from tests.support.console_databases import new_postgres_url
from tests.support.empty_stores import POSTGRES
from tests.support.partition_ledger import contract_of
from tests.support.signing import KAFKA, Keys

from amends.console.store import Follower, PayloadsUnavailableError, Store, StoreError
from amends.console.store.follower import _OutdatedError
from amends.console.store.writer import StoreResetError
from amends.kafka.errors import RecordGone
from amends.kafka.records import Record
from amends.kafka.signing.files import write_trust
from amends.kafka.signing.keyring import Keyring
from amends.schemas.facts import Decision, Party, Resolution, WorkflowEvent, WorkflowStatus
from amends.schemas.serialization.codec import encode
from amends.schemas.topics import Topics

only_postgres = pytest.mark.parametrize("database", [POSTGRES])


@pytest.mark.parametrize("end", [None, "SUCCEEDED"])
def test_a_record_in_the_wrong_partition_neither_stops_the_ingest_nor_hides_a_history(ledger, read, end):
    ledger.order("other")
    ledger.order("w", end=end)
    store = read()
    heartbeat = WorkflowEvent("w", 3, WorkflowStatus.HEARTBEAT, "a", 0)
    records = ledger.records()
    store.ledger.list_records = lambda: [*ledger.records(), misplaced]
    store.ingest([misplaced := Record(records[0].topic, 1, 0, ledger.now_ms, b"w", encode(heartbeat))])
    ledger.report(WorkflowStatus.SUCCEEDED)
    read()
    ledger.append(heartbeat)
    read()
    ledger.append(heartbeat)
    assert len(read().ledger_entries("w")) == len(ledger.entries) - 3 + 1
    assert store.ledger_offsets("w") is None


@pytest.mark.parametrize("fault", ["missing", "overwritten"])
def test_records_that_kafka_has_lost_do_not_stop_the_ingest(ledger, read, monkeypatch, fault):
    ledger.order("intact", end="SUCCEEDED")
    ledger.order("lost", end="SUCCEEDED")
    store, last = read(), len(ledger.entries) - 1
    serve = store.ledger.read

    def serve_damaged(partition, offsets):
        if fault == "missing" and last in offsets:
            raise RecordGone("no such record")
        other = Record("amends.ledger", 0, last, 0, b"other", b"")
        return [other if each.offset == last else each for each in serve(partition, offsets)]

    monkeypatch.setattr(store.ledger, "read", serve_damaged)
    monkeypatch.setattr("amends.console.store.runs.loaded.FETCHED_AT_ONCE", 2)
    ledger.append(WorkflowEvent("lost", 4, WorkflowStatus.HEARTBEAT, "a", 0))
    ledger.workflow_id = "intact"
    ledger.started("late", contract_of("ship"), workflow_offset=0)
    assert [(row.workflow_id, row.steps) for row in read().workflows().rows] == [("lost", 1), ("intact", 2)]
    assert store.ledger_offsets("intact").offsets == (0, 1, 2, 3, 9)
    with pytest.raises(PayloadsUnavailableError, match="does not have"):
        store.ledger_entries("lost")


@pytest.mark.parametrize("name", ["a\uffffb", "a\0b", "a\uffff0\0\uffff"])
def test_a_workflow_id_comes_back_unchanged(ledger, read, name):
    ledger.order(name, end="SUCCEEDED")
    read()
    ledger.started("late", contract_of("ship"))
    store = read()
    assert [(row.workflow_id, row.steps) for row in store.workflows().rows] == [(name, 2)]
    assert store.freshness().unreadable == 0


@pytest.mark.slow
def test_a_database_that_cannot_hold_all_text_is_refused():
    url = new_postgres_url()
    name = url.rpartition("/")[2]
    with psycopg.connect(url, autocommit=True) as connection:
        connection.execute(f"CREATE DATABASE {name}_latin ENCODING 'LATIN1' LOCALE 'C' TEMPLATE template0")
    with pytest.raises(StoreError, match="LATIN1"):
        Store(f"{url}_latin", Topics())


@only_postgres
def test_a_database_that_another_console_has_emptied_is_not_reported_as_current(open_store):
    first, second = open_store("one"), open_store("one")
    first.progress.finish_round(1)
    second.clear()
    with pytest.raises(StoreResetError):
        first.write_note("as_of_ms", "1")
    assert (first.freshness().as_of_ms, second.read_note("as_of_ms")) == (None, "")


@only_postgres
def test_a_console_of_another_cluster_takes_a_database_over_only_once_it_is_unused(open_store):
    first, second = open_store("one"), open_store("one")
    first.claim("production", 0)
    first.claim("production", 50_000)
    with pytest.raises(StoreError, match="another Kafka cluster"):
        second.claim("staging", 100_000)
    second.claim("staging", 120_000)


@only_postgres
def test_a_new_key_causes_a_rebuild_only_once_all_consoles_trust_it(ledger, open_store, tmp_path, monkeypatch):
    keys, late_file = Keys(tmp_path), tmp_path / "late.json"
    write_trust(late_file, keys.trust)
    stores = [open_store("one", keyring=keyring) for keyring in (keys.keyring, Keyring(KAFKA, str(late_file)))]
    early, late = (Follower(store, KAFKA) for store in stores)
    late._check_keys()
    keys.add("new")
    ledger.stuck("w")
    retry = keys.sign(Resolution("w", Decision.RETRY, Party.PERSON, "ann", step_id="s"), ledger.now_ms, name="new")
    stores[1].ingest([*ledger.records(), Record("amends.ledger", 0, 6, ledger.now_ms, b"w", encode(retry))])
    monkeypatch.setattr("amends.console.store.store.IN_USE_MS", 0)
    for follower in (early, late, early, late):
        follower._check_keys()
    write_trust(late_file, keys.trust)
    early._check_keys()
    with pytest.raises(_OutdatedError, match="now trusted"):
        late._check_keys()

"""The audit trail shows what the processor did with a decision, also if the console has another trust file."""

from dataclasses import replace

import pytest
from tests.support.signing import Keys
from tests.support.verdicts import ignoring, outcomes, request

from amends.console.store.audit.verdicts import list_refused_keys
from amends.kafka.records import Record
from amends.processors.runtime.screened_partition import UPDATE_MS, ScreenedPartition
from amends.schemas.serialization.codec import encode
from amends.schemas.topics import DAY_MS


@pytest.fixture
def keys(tmp_path):
    return Keys(tmp_path)


def verify_with(ledger, keys):
    ledger.partition = ScreenedPartition(0, ledger.config, keys.keyring.screen, lambda *_: None)


def test_an_unsigned_decision_is_shown_as_applied_once_a_processor_has_applied_it(ledger, keys, open_store):
    store, event = open_store(keyring=keys.keyring), request(ledger, "w")
    unread = Record(ledger.config.topics.ledger, 0, len(ledger.entries), ledger.now_ms, b"w", encode(event))
    assert outcomes(store, [*ledger.records(), unread], ledger.now_ms) == {"w": "unverified"}
    ledger.append(event)
    assert ledger.commanded()
    assert outcomes(store, ledger.records(), ledger.now_ms) == {"w": "applied"}


@pytest.mark.parametrize("has_trust_file", [False, True])
def test_exactly_the_decisions_that_the_processor_ignored_are_shown_as_rejected(
    ledger, keys, open_store, has_trust_file
):
    verify_with(ledger, keys)
    store, expected = open_store(keyring=keys.keyring if has_trust_file else None), {}
    for number, is_signed in enumerate([True, False, False, True, False, True]):
        event = request(ledger, f"w{number}")
        ledger.append(keys.sign(event, ledger.now_ms) if is_signed else event)
        expected[event.workflow_id] = "applied" if is_signed else "rejected"
    if has_trust_file:  # the processor still holds back the incident's update
        assert outcomes(store, ledger.records(), ledger.now_ms) == expected | {"w2": "unverified", "w4": "unverified"}
    ledger.wait(UPDATE_MS)
    assert len(ledger.commanded()) >= 3
    assert outcomes(store, ledger.records(), ledger.now_ms) == expected


def test_a_rejection_outlasts_the_incident_that_reported_it(ledger, keys, open_store):
    verify_with(ledger, keys)
    ledger.append(replace(request(ledger, "w"), by="agent"))
    ledger.order("later", end="SUCCEEDED")
    store = open_store(keyring=keys.keyring)
    assert outcomes(store, ledger.records(), ledger.now_ms) == {"w": "rejected"}
    assert store.audit().rows[0].note == "it is not signed"
    with store.database.writing() as db:
        db.execute("DELETE FROM incidents")
    assert outcomes(store, [], ledger.now_ms) == {"w": "rejected"}


def test_the_console_cannot_tell_once_the_incident_may_have_expired(ledger, keys, open_store):
    ledger.append(request(ledger, "w"))
    store = open_store(keyring=keys.keyring)
    assert outcomes(store, ledger.records(), ledger.now_ms + 16 * DAY_MS) == {"w": "unverified"}
    assert "cannot tell" in store.audit().rows[0].note


def test_the_console_cannot_tell_while_an_open_incident_may_yet_list_the_decision(ledger, keys, open_store):
    ledger.append(request(ledger, "w"))
    records = [*ledger.records(), ignoring(ledger, 0)]
    assert outcomes(open_store(keyring=keys.keyring), records, ledger.now_ms) == {"w": "unverified"}


def test_an_accepted_decision_that_a_rebuilt_processor_ignores_is_not_shown_as_rejected(ledger, keys, open_store):
    store, event = open_store(keyring=keys.keyring), request(ledger, "w")
    offset = len(ledger.entries)
    ledger.append(event)
    assert outcomes(store, ledger.records(), ledger.now_ms) == {"w": "applied"}
    for _ in range(2):
        assert outcomes(store, [ignoring(ledger, offset)], ledger.now_ms) == {"w": "unverified"}


def test_a_key_that_arrives_late_is_noticed_even_if_its_decision_already_shows_as_applied(
    ledger, keys, open_store, tmp_path
):
    (tmp_path / "other").mkdir()
    other, store = Keys(tmp_path / "other"), open_store(keyring=keys.keyring)
    ledger.append(other.sign(request(ledger, "w"), ledger.now_ms))
    assert outcomes(store, ledger.records(), ledger.now_ms) == {"w": "applied"}
    with store.database.reading() as db:
        assert list_refused_keys(db) == {key.key_id for key in other.keyring.trust().keys}

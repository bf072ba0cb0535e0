"""What a team that works from dead letters sees."""

from unittest import mock

from tests.support.console_pages import read_page
from tests.support.reports import decide, in_sqlite

from amends.console.store import DeadLetterQuery
from amends.schemas.facts import Decision, Party, UndoStatus


def test_a_letter_names_its_agent_tenant_and_kind(ledger, read):
    ledger.stuck("w", tenant="acme")
    (row,) = read().dead_letters().rows
    incident = read().incident(row.incident_id).row.incident
    expected = {"agent_id": incident.agent_id, "tenant": "acme", "incident_kind": "undo_failed"}
    assert expected.items() <= row.letter.attributes.items()
    assert incident.attributes["tenant"] == "acme"


def test_after_a_failed_retry_only_the_new_letter_is_open(ledger, read):
    ledger.stuck("w")
    version = read().incidents().rows[0].incident.version
    ledger.resolve("s", Decision.RETRY, writer=Party.PERSON, version=version)
    undo = ledger.step("s").undo
    for status in (UndoStatus.STARTED, UndoStatus.FAILED):
        ledger.undo("s", status, generation=undo.generation, attempt=undo.attempt, retryable=False)
    store = read()
    new, old = store.dead_letters().rows
    assert (new.is_open, old.is_open) == (True, False)
    assert list(store.dead_letters(DeadLetterQuery(open_only=True)).rows) == [new]
    assert sum(store.totals().dead_letters_open.values()) == 1
    assert "Superseded" in read_page(store, f"/dead-letters/{old.id}")


def test_a_page_without_letters_leads_to_all_open_incidents(read):
    assert 'href="/incidents">see all open incidents' in read_page(read(), "/dead-letters?lane=pay")


@in_sqlite
def test_an_incident_is_open_since_its_first_failure_and_is_found_by_a_pasted_name(ledger, read):
    ledger.stuck("w")
    ledger.now_ms += 3_600_000
    decide(ledger, Decision.RETRY)
    undo = ledger.step("s").undo
    for status in (UndoStatus.STARTED, UndoStatus.FAILED):
        ledger.undo("s", status, generation=undo.generation, attempt=undo.attempt, retryable=False)
    (row,) = read().incidents().rows
    assert row.incident.opened_at_ms > 3_600_000
    with mock.patch("amends.console.web.pages.incidents.offered_actions", return_value=[]):
        assert "Since 1970-01-01 00:16" in read_page(read(), f"/incidents/{row.incident.incident_id}")
    assert row.incident.incident_id in read_page(read(), "/incidents.csv?tool=pay%20")

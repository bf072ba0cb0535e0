"""What a team that works from dead letters sees."""

from tests.support.console_pages import read_page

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

"""The history of an incident. That of a tool or lane has a row that outlasts the retention."""

from amends.kafka.records import Record, TopicPartition
from amends.schemas.commands import Incident, IncidentState
from amends.schemas.rules.operator_actions import Target, build_resume, destinations
from amends.schemas.serialization.codec import encode


def test_old_notes_leave_with_the_ledger_but_that_of_the_current_pause_is_kept(open_store):
    store = open_store()
    for offset, (note, closed_at_ms) in enumerate([("first note", None), ("", 2), ("second note", None)]):
        state = IncidentState.OPEN if closed_at_ms is None else IncidentState.CLOSED
        pause = Incident("p", "paused", state, offset + 1, "", note, folded_to=offset, closed_at_ms=closed_at_ms)
        store.ingest([Record("amends.incidents", 0, offset, 0, b"p", encode(pause))])
    resume = build_resume(Target("lane", "default"), 1, by="ann", reason="over", now_ms=2)
    store.ingest(Record("amends.ledger", 0, 0, 2, key, encode(resume)) for key, _ in destinations(resume, 1))

    def history_from(oldest):
        store.prune({TopicPartition("amends.ledger", 0): oldest})
        return [change.text for change in store.incident("p").history]

    assert history_from(0) == ["opened: first note", "closed", "opened: second note"]
    assert history_from(1) == ["opened: second note"]


def test_a_new_version_of_the_same_opening_adds_no_line(open_store):
    store = open_store()
    for version in (1, 2):
        incident = Incident("u", "unknown", IncidentState.OPEN, version, "", "why", workflow_id="a", folded_to=version)
        store.ingest([Record("amends.incidents", 0, version, 0, b"u", encode(incident))])
    assert [change.text for change in store.incident("u").history] == ["opened: why"]

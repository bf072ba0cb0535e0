"""The lines that `amends up` prints."""

from types import SimpleNamespace

from tests.support.pager import opened

from amends.local.dev_server.activity import Activity
from amends.schemas.commands import EndedEpoch, Phase, StatusRecord
from amends.schemas.facts import Failure, UndoEvent, UndoStatus
from amends.schemas.keys import partition_copy_key
from amends.schemas.later_updates import describe_later_update, describe_recount
from amends.schemas.serialization.codec import encode
from amends.schemas.topics import Topics

TOPICS = Topics()


def record(topic, value):
    return SimpleNamespace(topic=topic, key=value.workflow_id.encode(), value=encode(value), headers=())


def test_a_failed_undo_is_one_line_without_escapes_or_the_errors_message():
    event = UndoEvent("w\x1b[2J\n", "s", 0, 0, UndoStatus.FAILED, "o", error=Failure("Denied", "key hunter2"))
    line = Activity(TOPICS).apply(record(TOPICS.ledger, event))
    assert "was not undone by this attempt (Denied)" in line
    assert line.isprintable()
    assert "hunter2" not in line


def test_an_undo_that_needs_a_check_names_the_rows():
    evidence = f"1 row(s) were restored. {describe_later_update('the row (id = 7) of orders')}"
    event = UndoEvent("w", "s", 0, 0, UndoStatus.UNDONE, "o", evidence=evidence)
    line = Activity(TOPICS).apply(record(TOPICS.ledger, event))
    assert "but needs a check. Another writer or a migration has since updated the row (id = 7) of orders." in line


def test_a_partial_undo_prints_its_warnings_and_no_more_of_its_error():
    said = [describe_recount("the row (id = 1) of stock"), describe_later_update("the row (id = 7) of orders")]
    error = Failure("amends.ChangedSince", ". ".join(["2 row(s) were restored", *said, "hunter2"]))
    line = Activity(TOPICS).apply(record(TOPICS.ledger, UndoEvent("w", "s", 0, 0, UndoStatus.FAILED, "o", error=error)))
    assert f"The restored part needs a check. {said[1]}. {said[0]}. See: " in line
    assert "hunter2" not in line


def test_each_rollback_is_printed_once():
    activity, partial, whole = Activity(TOPICS), (EndedEpoch(0, 3),), (EndedEpoch(1, -1),)
    statuses = [
        StatusRecord("w", 0, 0, Phase.RUNNING, 1),
        StatusRecord("w", 0, 1, Phase.RUNNING, 5, turns=partial, savepoint="paid"),
        StatusRecord("w", 0, 1, Phase.RUNNING, 6, turns=partial, savepoint="paid"),
        StatusRecord("w", 0, 2, Phase.TURNED, 7, turns=whole),
        StatusRecord("w", 0, 2, Phase.COMPENSATED, 8, turns=whole),
    ]
    lines = [activity.apply(record(TOPICS.workflows, status)) for status in statuses]
    assert lines == ["", "rollback  w: to the savepoint paid", "", "rollback  w", ""]


def test_an_incident_is_one_line_even_if_its_partitions_copy_arrives_first():
    activity, value = Activity(TOPICS), encode(opened("a"))
    records = (
        SimpleNamespace(topic=TOPICS.incidents, key=key, value=value) for key in (partition_copy_key("a", 0), b"a")
    )
    assert [activity.apply(each).partition(" ")[0] for each in records] == ["incident", ""]

"""The audit note of a rewind's start keeps its size and selection after the database is lost."""

import pytest

from amends.console.decisions.model import Activity
from amends.console.rewind.model import Rewind, Selection
from amends.console.rewind.recovery import AuditRow, build_start_note, recover
from amends.console.store.audit.entries import NAME_MAX


def write(summary, selection):
    return build_start_note(summary, Rewind("rw1", selection, "ann", 9_000, count=1_200))


def read(note):
    rewind = recover("rw1", [AuditRow(Activity.START_REWIND, "ann", 9_000, note[:NAME_MAX], None)])
    return rewind.count, rewind.selection


def test_the_size_and_selection_do_not_depend_on_the_wording_of_the_summary():
    selection = Selection(agent="a | b&count=3", since_ms=1_000, before_ms=2_000)
    assert read(write("7 words | that may change", selection)) == (1_200, selection)


@pytest.mark.parametrize(("summary_length", "agent_length"), [(1, NAME_MAX), (NAME_MAX, 1)])
def test_a_note_that_would_be_too_long_keeps_the_size_and_drops_the_whole_selection(summary_length, agent_length):
    note = write("s" * summary_length, Selection(agent="a" * agent_length, since_ms=1_000))
    assert read(note) == (1_200, Selection())


def test_the_size_is_read_from_a_note_of_release_0_5():
    assert read("1,200 workflows, 50.00 EUR") == (1_200, Selection())


@pytest.mark.parametrize("note", ["", "wrong | price", "wrong | count=many"])
def test_any_other_note_has_no_size(note):
    assert read(note) == (0, Selection())

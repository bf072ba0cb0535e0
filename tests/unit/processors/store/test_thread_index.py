"""The index of threads keeps each task's latest report, within its limits and across a restore."""

import pytest
from tests.support.partition_ledger import Ledger

from amends.processors.store.thread_index import CLOSED_TASKS_MAX, KEPT_AT_LEAST_MS, ROOM_BYTES, ThreadIndex
from amends.schemas.attributes.chats import NO_EFFECTS
from amends.schemas.attributes.undo_requests import OFFER
from amends.schemas.commands import Phase, StatusRecord
from amends.schemas.rules.lookups import LOOKUP_KEY
from amends.schemas.rules.threads import Task, build_report, decode_history, decode_tasks
from amends.schemas.rules.undo_requests import CallState, Entry, Offer, encode_offer
from amends.schemas.serialization.codec import decode, encode

DAY_MS = 86_400_000


def report(id, folded_to, phase=None, at_ms=0):
    return Task(id, folded_to, b"" if phase is None else encode(StatusRecord(id, 0, 0, phase, folded_to)), at_ms)


def listed(index, thread="t"):
    data = index.find(thread)
    return data and {each.workflow_id: each.status and decode(each.status).phase for each in decode_tasks(data)}


@pytest.fixture
def index():
    return ThreadIndex(30 * DAY_MS, ROOM_BYTES)


def test_a_late_or_repeated_report_changes_nothing(index):
    index.add("t", report("a", 5, Phase.SUCCEEDED))
    index.add("t", report("b", 1))
    before = index.find("t")
    index.add("t", report("a", 1, at_ms=9))
    index.add("t", report("a", 5, Phase.SUCCEEDED, at_ms=9))
    assert index.find("t") == before


def test_a_task_that_joins_again_is_open_until_its_next_report(index):
    index.add("t", report("a", 5, Phase.COMPENSATED))
    index.add("t", report("a", -1), is_joining=True)
    assert listed(index) == {"a": b""}
    index.add("t", report("a", 9, Phase.SUCCEEDED))
    assert listed(index) == {"a": Phase.SUCCEEDED}


def test_a_long_thread_keeps_its_open_tasks_and_learns_of_an_old_turns_rollback(index):
    index.add("t", report("paused", 1))
    for number in range(2 * CLOSED_TASKS_MAX):
        index.add("t", report(f"turn-{number}", 2, Phase.SUCCEEDED))
    assert len(listed(index)) == CLOSED_TASKS_MAX + 1
    assert "turn-0" not in listed(index)
    index.add("t", report("turn-0", 3, Phase.COMPENSATED))
    assert (listed(index)["paused"], listed(index)["turn-0"]) == (b"", Phase.COMPENSATED)


def test_successes_displace_neither_a_recent_thread_nor_a_rollback():
    index = ThreadIndex(30 * DAY_MS, room_bytes=800)  # for two threads
    index.add("undone", report("a", 1, Phase.COMPENSATED))
    for thread in "xyz":
        index.add(thread, report("a", 1, Phase.SUCCEEDED))
    index.expire(KEPT_AT_LEAST_MS)
    assert index.find("x")
    index.expire(KEPT_AT_LEAST_MS + 1)
    assert [thread for thread in ("undone", *"xyz") if index.find(thread)] == ["undone", "y", "z"]


def test_threads_that_only_talk_are_forgotten_first():
    index = ThreadIndex(30 * DAY_MS, room_bytes=800)
    index.add("booked", report("a", 1, Phase.SUCCEEDED))
    talk = encode(StatusRecord("a", 0, 0, Phase.SUCCEEDED, 1, attributes={NO_EFFECTS: "true"}))
    for thread in "xyz":
        index.add(thread, Task("a", 1, talk, 1))
    index.expire(DAY_MS)
    assert [thread for thread in ("booked", *"xyz") if index.find(thread)] == ["booked", "z"]


def test_no_entry_outlasts_the_period_even_in_an_active_thread(index):
    for day in (0, 14, 28):
        index.add("t", report(f"day-{day}", 1, Phase.SUCCEEDED, day * DAY_MS))
    assert list(listed(index)) == ["day-14", "day-28"]
    index.expire(44 * DAY_MS)
    assert dict(index.changes()) == {b"\x00thread\x00t": None}


def test_a_restored_index_expires_its_oldest_thread_first(index):
    for thread, day in (("old", 0), ("new", 10)):
        index.add(thread, report("a", 1, Phase.SUCCEEDED, day * DAY_MS))
    restored = ThreadIndex(30 * DAY_MS, ROOM_BYTES)
    for key, value in reversed(list(index.changes())):
        restored.restore(key, value)
    restored.restored()
    restored.expire(16 * DAY_MS)
    assert (restored.find("old"), restored.find("new")) == (None, index.find("new"))


def test_a_partition_deletes_an_expired_thread_from_its_changelog():
    ledger = Ledger()
    for thread in ("old", "new"):
        ledger.append(None, raw=encode(build_report(thread, report("a", 1, Phase.SUCCEEDED))), key=LOOKUP_KEY)
        changes = dict(ledger.partition.changes())
        ledger.now_ms += 40 * DAY_MS
    assert changes[b"\x00thread\x00old"] is None
    assert changes[b"\x00thread\x00new"]


def test_the_estimated_room_keeps_threads_for_a_day():
    def run_hours(room_bytes, hours):
        index = ThreadIndex(30 * DAY_MS, room_bytes)
        for minute in range(hours * 60):
            index.add(f"{minute:04}", report("a", 1, Phase.SUCCEEDED, at_ms=minute * 60_000))
            index.expire(minute * 60_000)
        return index

    assert run_hours(100_000, 1).estimate_need_bytes(3_600_000) == 0
    short = run_hours(100_000, 23)
    need = short.estimate_need_bytes(23 * 3_600_000)
    assert (short.find("0000"), 400_000 < need < 600_000) == (None, True)
    assert listed(run_hours(need, 23), "0000") == {"a": Phase.SUCCEEDED}


def book(index, numbers, *, undo_for_ms=DAY_MS, at_ms=0):
    """Report a turn with one change for each number, which is also its offset."""
    offer = Offer(at_ms + undo_for_ms, [Entry("step", CallState.UNDOABLE)], 0, "t", "", "", None, is_edited=False)
    for number in numbers:
        attributes = {OFFER: encode_offer(offer)} if undo_for_ms else {}
        status = StatusRecord(str(number), number, 0, Phase.SUCCEEDED, at_ms, started_at_ms=1, attributes=attributes)
        index.add("t", Task(str(number), at_ms, encode(status), at_ms))


def older(index):
    turns, (_, forgotten_to) = decode_history(index.find_history("t"))
    return [int(each.workflow_id) for each in turns], forgotten_to


def restore(records, room_bytes=ROOM_BYTES):
    index = ThreadIndex(30 * DAY_MS, room_bytes)
    for key, value in records:
        index.restore(key, value)
    index.restored()
    return index


def test_a_history_keeps_the_latest_displaced_turns(index, monkeypatch):
    monkeypatch.setattr("amends.processors.store.thread_history.OLDER_TURNS_MAX", 3)
    book(index, range(1, CLOSED_TASKS_MAX + 6))
    assert older(index) == ([3, 4, 5], 2)


def test_a_turn_that_is_reported_again_has_one_entry_in_its_place(index):
    book(index, range(1, 23))
    book(index, [1, *range(23, 43)], at_ms=5)
    assert older(index) == (list(range(1, 23)), 0)


def test_an_expired_turn_stays_only_after_one_that_can_be_undone(index):
    book(index, [1], undo_for_ms=5)
    book(index, [2])
    book(index, [3], undo_for_ms=0)
    book(index, range(4, 24), at_ms=10)
    assert older(index) == ([2, 3], 1)


def test_a_thread_without_undo_has_no_history(index):
    book(index, range(30), undo_for_ms=0)
    assert [key for key, _ in index.changes()] == [b"\x00thread\x00t"]


@pytest.mark.parametrize("order", [list, reversed])
def test_a_restored_history_holds_its_thread_until_it_expires_and_is_deleted_with_it(index, order):
    book(index, [1])
    book(index, range(2, 23), undo_for_ms=0)
    records = list(index.changes())
    restored = restore(order(records), room_bytes=100)
    restored.expire(DAY_MS)
    assert (older(restored), list(restored.changes())) == (([1, 2], 0), [])
    restored.expire(DAY_MS + 1)
    assert dict(restored.changes()) == dict.fromkeys(dict(records))


@pytest.mark.parametrize(("count", "forgotten_to_ms"), [(14, None), (25, 7)])
def test_an_index_from_before_histories_may_have_lost_turns_before_its_oldest(index, count, forgotten_to_ms):
    book(index, range(count), at_ms=7)
    restored = restore([(b"\x00thread\x00t", index.find("t"))])
    data = dict(restored.changes()).get(b"\x00history\x00t")
    assert (data and decode_history(data).forgotten_to[0]) == forgotten_to_ms

"""The latest tasks of the threads whose keys belong to one partition (`schemas.rules.threads`).

A thread is kept for at least 15 minutes after its last change, and then while there is room. Threads whose last change
was a rollback or left a task open have room of their own, so that a busy fleet's successes do not displace what a
conversation has yet to be told. Of a thread's tasks, and of the threads, those without effects are forgotten first.
A thread with work that the application may still undo is not displaced, because that undo must find the later turns.
Its history shares its room, and is deleted with it.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Iterator
from contextlib import suppress

from amends.processors.model.messages import StateRecord
from amends.processors.model.state.header import SUCCEEDED
from amends.processors.store.changelog import HISTORY_PREFIX, THREAD_PREFIX
from amends.processors.store.thread_history import with_displaced, without_oldest
from amends.schemas.attributes.chats import NO_EFFECTS
from amends.schemas.attributes.undo_requests import OFFER
from amends.schemas.commands import StatusRecord
from amends.schemas.rules.threads import (
    CLOSED_TASKS_MAX,
    NEWEST_KEPT,
    Task,
    ThreadHistory,
    decode_history,
    decode_tasks,
    encode_history,
    encode_tasks,
)
from amends.schemas.rules.undo_requests import read_offer
from amends.schemas.serialization.codec import UnreadableRecord, decode_as
from amends.schemas.topics import DAY_MS

ROOM_BYTES = 64_000_000
"""The least room for each kind of thread, over all partitions. A turn takes about 240 bytes."""
THREAD_OVERHEAD_BYTES = 300
KEPT_AT_LEAST_MS = 15 * 60_000
OPEN_TASKS_MAX = 100
_SURELY_KEPT = CLOSED_TASKS_MAX - NEWEST_KEPT
"""An index with fewer turns that have effects has displaced none of them."""


class _Threads(OrderedDict[str, tuple[int, bytes]]):
    """The time of each thread's last change and its encoded entries, oldest first."""

    size_bytes = 0

    def put(self, thread: str, at_ms: int, data: bytes) -> None:
        self[thread] = at_ms, data
        self.size_bytes += len(data) + THREAD_OVERHEAD_BYTES

    def discard(self, thread: str) -> None:
        if thread in self:
            self.size_bytes -= len(self.pop(thread)[1]) + THREAD_OVERHEAD_BYTES


class ThreadIndex:
    """The threads of one partition.

    Args:
        period_ms: No entry outlasts this, because it may quote a rollback's reason.
        room_bytes: The partition's room for each kind of thread.
    """

    def __init__(self, period_ms: int, room_bytes: int) -> None:
        self._room_bytes = room_bytes
        self._kept_ms = period_ms // 2  # once for a thread, and once for its oldest entry
        self._succeeded = _Threads()
        self._others = _Threads()
        self._idle = _Threads()  # without effects; they get the room that `_succeeded` leaves
        self._undoable = _Threads()
        self._kinds = self._idle, self._succeeded, self._others, self._undoable
        self._histories = _Threads()
        self._changed: dict[bytes, bytes | None] = {}  # by changelog key

    def find(self, thread: str) -> bytes | None:
        """Return a thread's encoded entries, or None if it is unknown."""
        found = self._succeeded.get(thread) or self._others.get(thread) or self._idle.get(thread)
        found = found or self._undoable.get(thread)
        return None if found is None else found[1]

    def find_history(self, thread: str) -> bytes | None:
        """Return a thread's encoded `ThreadHistory`, or None if it has none."""
        return self._histories[thread][1] if thread in self._histories else None

    def add(self, thread: str, task: Task, *, is_joining: bool = False) -> None:
        """Apply a report, unless it is old or repeated. A task that `is_joining` counts as open whatever was known."""
        data = self.find(thread)
        tasks = {} if data is None else {each.workflow_id: each for each in decode_tasks(data)}
        if (known := tasks.pop(task.workflow_id, None)) is not None:
            if is_joining:
                task = task._replace(folded_to=known.folded_to)
            elif task.folded_to < known.folded_to or (task.folded_to == known.folded_to and known.status):
                return
        since_ms = task.changed_at_ms - self._kept_ms
        recent = [each for each in tasks.values() if each.changed_at_ms > since_ms] + [task]
        closed = [each for each in recent if each.status]
        opened = [each for each in recent if not each.status]
        displaced = opened[:-OPEN_TASKS_MAX]
        if len(closed) > CLOSED_TASKS_MAX:
            displaced.append(next(filter(_is_idle, closed[:-NEWEST_KEPT]), closed[0]))
        kept = [each for each in recent if each not in displaced]
        self._put(thread, kept)
        self._changed[THREAD_PREFIX + thread.encode()] = self.find(thread)
        if thread in self._histories or (thread in self._undoable and len(recent) >= _SURELY_KEPT):
            displaced += [each for each in tasks.values() if each.changed_at_ms <= since_ms]
            self._extend_history(thread, kept, displaced)

    def _extend_history(self, thread: str, kept: list[Task], displaced: list[Task]) -> None:
        data = self.find_history(thread)
        if data and not displaced:
            return
        history = decode_history(data) if data else ThreadHistory()
        for each in displaced:
            history = with_displaced(history, each, _read_status(each), each.changed_at_ms + self._kept_ms)
        history = without_oldest(history, list(filter(None, map(_read_status, kept))), kept[-1].changed_at_ms)
        self._put_history(thread, encode_history(history))

    def _put_history(self, thread: str, data: bytes | None) -> None:
        if data != self.find_history(thread):
            self._changed[HISTORY_PREFIX + thread.encode()] = data
            self._histories.discard(thread)
            if data:
                self._histories.put(thread, 0, data)

    def _put(self, thread: str, tasks: list[Task]) -> None:
        self._remove(thread)
        threads = self._others
        if (last := _read_status(tasks[-1])) and last.phase is SUCCEEDED:
            threads = self._idle if all(map(_is_idle, tasks)) else self._succeeded
        data = encode_tasks(tasks)
        if thread in self._histories or (threads is not self._idle and OFFER.encode() in data):
            threads = self._undoable
        threads.put(thread, tasks[-1].changed_at_ms, data)

    def _remove(self, thread: str) -> None:
        for threads in self._kinds:
            threads.discard(thread)

    def expire(self, now_ms: int) -> None:
        """Drop the threads that are too old or exceed the limit."""
        for threads in self._kinds:
            room_bytes = self._room_bytes - (self._succeeded.size_bytes if threads is self._idle else 0)
            while threads:
                thread = next(iter(threads))
                age_ms = now_ms - threads[thread][0]
                size_bytes = threads.size_bytes + (self._histories.size_bytes if threads is self._undoable else 0)
                is_displaced = size_bytes > room_bytes and age_ms > KEPT_AT_LEAST_MS
                if is_displaced and threads is self._undoable:
                    is_displaced = self._has_expired(thread, now_ms)
                if age_ms <= self._kept_ms and not is_displaced:
                    break
                threads.discard(thread)
                self._changed[THREAD_PREFIX + thread.encode()] = None
                self._put_history(thread, None)

    def _has_expired(self, thread: str, now_ms: int) -> bool:
        """Return whether the time to undo has passed for all turns of a thread."""
        data = self.find_history(thread)
        older = decode_history(data).turns if data else ()
        offers = map(read_offer, filter(None, map(_read_status, decode_tasks(self._undoable[thread][1]))))
        return all(each.until_ms < now_ms for each in (*offers, *older) if each)

    def estimate_need_bytes(self, now_ms: int) -> int:
        """Return the room that holds a day of threads with effects at the recent rate, or 0 if there is enough."""
        needs = [0]
        for threads in (self._succeeded, self._others):
            if threads.size_bytes > 0.9 * self._room_bytes:  # before that, active threads would look like new ones
                age_ms = now_ms - next(iter(threads.values()))[0]
                needs.append(threads.size_bytes * min(DAY_MS, self._kept_ms) // max(age_ms, KEPT_AT_LEAST_MS))
        return max(needs) if max(needs) > self._room_bytes else 0

    def restore(self, key: bytes, value: bytes | None) -> None:
        """Load one changelog record."""
        thread = key.removeprefix(THREAD_PREFIX).removeprefix(HISTORY_PREFIX).decode()
        if key.startswith(HISTORY_PREFIX):
            self._put_history(thread, value)
        elif value is None:
            self._remove(thread)
        else:
            self._put(thread, decode_tasks(value))

    def restored(self) -> None:
        """Finish the restore. An engine may load the records in any order."""
        self._changed = {}
        for thread in self._histories:
            if thread not in self._undoable and (data := self.find(thread)):
                self._put(thread, decode_tasks(data))
        for thread in self._undoable.keys() - self._histories.keys():
            tasks = decode_tasks(self._undoable[thread][1])
            if len(tasks) >= _SURELY_KEPT:  # a release before 1.0 has stored it, and kept no history
                self._put_history(thread, encode_history(_infer_history(tasks)))
        for threads in self._kinds:
            for thread in sorted(threads, key=threads.__getitem__):
                threads.move_to_end(thread)

    def changes(self) -> Iterator[StateRecord]:
        """Yield the changelog records of the threads that changed since the last call."""
        changed, self._changed = self._changed, {}
        yield from changed.items()


def _infer_history(tasks: list[Task]) -> ThreadHistory:
    """Return the history of an index that has none. Any turn that it has lost had closed before its oldest one."""
    changing = [each for each in tasks if each.status and not _is_idle(each)]
    is_whole = len(changing) < _SURELY_KEPT
    return ThreadHistory() if is_whole else ThreadHistory(forgotten_to=(changing[0].changed_at_ms, 0))


def _is_idle(task: Task) -> bool:
    status = _read_status(task)
    return status is not None and NO_EFFECTS in status.attributes


def _read_status(task: Task) -> StatusRecord | None:
    with suppress(UnreadableRecord):
        return decode_as(StatusRecord, task.status) if task.status else None
    return None

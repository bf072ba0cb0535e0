"""The latest tasks of the threads whose keys belong to one partition (`schemas.rules.threads`).

A thread is kept for at least 15 minutes after its last change, and then while there is room. Threads whose last change
was a rollback or left a task open have room of their own, so that a busy fleet's successes do not displace what a
conversation has yet to be told. Of a thread's tasks, and of the threads, those without effects are forgotten first.
A thread with work that the application may still undo is not displaced, because that undo must find the later turns.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Iterator
from contextlib import suppress

from amends.processors.store.changelog import THREAD_PREFIX
from amends.schemas.attributes.chats import NO_EFFECTS
from amends.schemas.attributes.undo_requests import OFFER
from amends.schemas.commands import Phase, WorkflowEcho
from amends.schemas.rules.threads import CLOSED_TASKS_MAX, NEWEST_KEPT, Task, decode_tasks, encode_tasks
from amends.schemas.rules.undo_requests import read_offer
from amends.schemas.serialization.codec import UnreadableRecord, decode_as
from amends.schemas.topics import DAY_MS

ROOM_BYTES = 64_000_000
"""The least room for each kind of thread, over all partitions. A turn takes about 240 bytes."""
THREAD_OVERHEAD_BYTES = 300
KEPT_AT_LEAST_MS = 15 * 60_000
OPEN_TASKS_MAX = 100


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
        self._changed: dict[str, None] = {}

    def find(self, thread: str) -> bytes | None:
        """Return a thread's encoded entries, or None if it is unknown."""
        found = self._succeeded.get(thread) or self._others.get(thread) or self._idle.get(thread)
        found = found or self._undoable.get(thread)
        return None if found is None else found[1]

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
        self._put(thread, [each for each in recent if each not in displaced])
        self._changed[thread] = None

    def _put(self, thread: str, tasks: list[Task]) -> None:
        self._remove(thread)
        threads = self._others
        if (last := _read_status(tasks[-1])) and last.phase is Phase.SUCCEEDED:
            threads = self._idle if all(map(_is_idle, tasks)) else self._succeeded
        data = encode_tasks(tasks)
        if threads is not self._idle and OFFER.encode() in data:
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
                is_displaced = threads.size_bytes > room_bytes and age_ms > KEPT_AT_LEAST_MS
                if is_displaced and threads is self._undoable:
                    offers = map(read_offer, filter(None, map(_read_status, decode_tasks(threads[thread][1]))))
                    is_displaced = all(offer.until_ms < now_ms for offer in offers if offer)
                if age_ms <= self._kept_ms and not is_displaced:
                    break
                threads.discard(thread)
                self._changed[thread] = None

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
        thread = key.removeprefix(THREAD_PREFIX).decode()
        if value is None:
            self._remove(thread)
        else:
            self._put(thread, decode_tasks(value))

    def restored(self) -> None:
        """Finish the restore. An engine may load the records in any order."""
        for threads in self._kinds:
            for thread in sorted(threads, key=threads.__getitem__):
                threads.move_to_end(thread)

    def changes(self) -> Iterator[tuple[bytes, bytes | None]]:
        """Yield the changelog records of the threads that changed since the last call."""
        changed, self._changed = self._changed, {}
        for thread in changed:
            yield THREAD_PREFIX + thread.encode(), self.find(thread)


def _is_idle(task: Task) -> bool:
    status = _read_status(task)
    return status is not None and NO_EFFECTS in status.attributes


def _read_status(task: Task) -> WorkflowEcho | None:
    with suppress(UnreadableRecord):
        return decode_as(WorkflowEcho, task.status) if task.status else None
    return None

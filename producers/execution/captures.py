"""Keeps the calls with a capture in one workflow tree from spoiling each other's undo, within one process.

- Calls on one record run in turn, because they would otherwise record the same before-image.
- A child that fails by itself would restore its before-image over the equal value that another workflow has written
  since. So the later writer tells the child's processor before it reads the record, and takes that back once its own
  write is gone or would be rolled back together with the child's (`processors.aggregate.safeguards.later_writes`).
"""

from __future__ import annotations

import asyncio
import threading
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from functools import partial
from typing import TYPE_CHECKING

from amends.producers.deduplication.tree_undos import build_heartbeat
from amends.producers.execution.condition import SharedCondition
from amends.producers.model.outcome import Call
from amends.producers.model.rollback_report import build_workflow_story
from amends.schemas._record import replace
from amends.schemas.attributes.children import LATER_WRITE, LATER_WRITE_JSON, LaterWrite
from amends.schemas.facts import StepEvent
from amends.schemas.payload.codec import canonical_digest
from amends.schemas.rules.data_flow import RECORD, UNKNOWN_ID
from amends.tools.arguments.resource_keys import resource_digests
from amends.tools.runner import list_running_steps

if TYPE_CHECKING:
    from amends.producers.execution.scope import Scope

WAIT_MS = 30_000
"""How long a running call makes others wait. They then run beside it, as they would without amends."""


@dataclass(eq=False)
class CapturingCall:
    """A call with a capture.

    Attributes:
        lineage: Its scope, followed by those around it.
        restores: Its undo writes the before-image back, unlike a refund that only subtracts.
        began_at_s: When its turn came, by the monotonic clock.
        may_have_written: It has started, and is not known to have had no effect.
    """

    lineage: list[Scope]
    records: set[str]
    restores: bool
    began_at_s: float | None = None
    started: StepEvent | None = None
    may_have_written: bool = False


def name_records(call: Call) -> set[str]:
    """Return the records that a call declares. A call that declares none shares its record only with an equal call."""
    names = set(resource_digests(call.contract, call.arguments)) - {UNKNOWN_ID}
    if call.own_key is not None:  # a request's other resources, such as its service, only order the undos
        names = {name for name in names if name.startswith(RECORD)}
    return names or {call.contract.tool_name + canonical_digest(dict(call.arguments))}


class TreeCaptures:
    """The calls with a capture of a workflow and its descendants. Thread-safe."""

    def __init__(self) -> None:
        self._lock = threading.RLock()
        self._changed = SharedCondition()
        self._queue: list[CapturingCall] = []  # the running and the waiting calls, in the order of their arrival
        self._of_children: dict[Scope, list[CapturingCall]] = {}
        self._overwrites: list[tuple[CapturingCall, CapturingCall]] = []  # a child's call, and a later one

    def join(self, call: CapturingCall) -> None:
        """Put a call at the end of the queue."""
        with self._lock:
            self._queue.append(call)

    def await_turn(self, call: CapturingCall) -> None:
        """Block until the earlier calls on a call's records have ended, and announce its write."""
        for has_ended, within_ms in self._list_ahead(call):
            if asyncio._get_running_loop() is None:  # blocking an event loop would stop the calls ahead
                self._changed.wait(has_ended, within_ms)
        self.announce(call)

    async def await_turn_async(self, call: CapturingCall) -> None:
        """Async version of `await_turn`."""
        for has_ended, within_ms in self._list_ahead(call):
            await self._changed.wait_async(has_ended, within_ms)
        self.announce(call)

    def announce(self, call: CapturingCall) -> None:
        """Queue a report of a call for each child whose own rollback would revert it."""
        call.began_at_s = time.monotonic()
        with self._lock:
            earlier = []
            for scope, calls in list(self._of_children.items()):
                holder = _find_holder(calls[0])
                if holder is call.lineage[-1]:
                    del self._of_children[scope]
                elif holder not in call.lineage:
                    earlier += [each for each in calls if each.records & call.records and not _is_gone(each)]
            self.review(*((each, call) for each in earlier))
            if call.restores and len(call.lineage) > 1:
                self._of_children.setdefault(call.lineage[0], []).append(call)

    def leave(self, call: CapturingCall) -> None:
        """Let the next call run."""
        with self._lock:
            self._queue.remove(call)
            self.review()
        self._changed.announce()

    def review(self, *new: tuple[CapturingCall, CapturingCall]) -> None:
        """Tell the children's processors which later writes have appeared, and which no longer count."""
        with self._lock:
            before = self._list_writers()
            pairs = (*self._overwrites, *new)
            self._overwrites = [(first, then) for first, then in pairs if self._would_revert(first, then)]
            after = self._list_writers()
            for first, writer in before ^ after:
                _tell(first, writer, stands=(first, writer) in after)

    def _list_ahead(self, call: CapturingCall) -> Iterator[tuple[Callable[[], bool | None], int]]:
        """Yield a condition for the end of each call to wait for, and the milliseconds that this call has left."""
        with self._lock:
            queued = self._queue[: self._queue.index(call)]
        callers = {step.attempt for step in list_running_steps()}
        if any(each.started and each.started.attempt in callers for each in queued):
            return  # a call that holds its records must not wait for others, which may be waiting for it
        for each in queued:
            if each.records & call.records:
                running_s = time.monotonic() - each.began_at_s if each.began_at_s else 0
                yield partial(self._has_ended, each), WAIT_MS - int(running_s * 1000)

    def _has_ended(self, call: CapturingCall) -> bool | None:
        with self._lock:
            return call not in self._queue or None

    def _list_writers(self) -> set[tuple[CapturingCall, Scope]]:
        return {(first, then.lineage[0]) for first, then in self._overwrites}

    def _would_revert(self, first: CapturingCall, then: CapturingCall) -> bool:
        may_stand = then in self._queue or not _is_gone(then)
        return may_stand and _find_holder(first) not in then.lineage


def _find_holder(call: CapturingCall) -> Scope:
    """Return the innermost workflow whose failure would undo a call."""
    return next((scope for scope in call.lineage if not scope.has_succeeded), call.lineage[-1])


def _is_gone(call: CapturingCall) -> bool:
    if call.started is None or not call.may_have_written:
        return True
    status = call.lineage[0].latest_status
    assert status is not None
    story = build_workflow_story(status)
    return story.is_undone or any(each.step_id == call.started.step_id for each in story.undone)


def _tell(first: CapturingCall, writer: Scope, *, stands: bool) -> None:
    started = first.started
    assert started is not None
    note = LaterWrite(started.step_id, writer.config.workflow_id, first.lineage[1] in writer.list_lineage(), stands)
    heartbeat = build_heartbeat((started.workflow_id, started.workflow_offset), started)
    writer.events.queue_untracked(replace(heartbeat, attributes={LATER_WRITE: LATER_WRITE_JSON.encode(note)}))

"""Schedule commands: one after another within a sequence (`core.sequences`), and otherwise concurrently, up to a limit.

The processor repeats a command until its STARTED appears, so a lagging lane can hold many copies. Of the queued
commands for the same attempts, only the newest runs, because it was computed from the most recent ledger state.

A per-tool limit keeps slots free for other tools, so a slow tool delays only the commands that wait for it.
"""

from __future__ import annotations

import asyncio
from collections import Counter, deque
from collections.abc import Callable, Coroutine, Iterable
from functools import partial

from amends.compensators.clock import lease_clock_ms
from amends.compensators.core.sequences import name_sequence, repeats_check
from amends.compensators.service.lane_consumer import Delivery
from amends.schemas.commands import ProbeCommand, ResendCommand, UndoCommand

Line = tuple[str, bytes | None, str]


def subject_of(delivery: Delivery) -> object:
    """Return a key that is equal for repeats of one command. An unreadable record equals no other."""
    match delivery.command:
        case UndoCommand(entries=entries):
            return tuple((entry.step_id, entry.generation, entry.attempt) for entry in entries)
        case ProbeCommand(step_id=step_id, number=number):
            return ("probe", step_id, number)
        case ResendCommand(step_id=step_id, number=number):
            return ("resend", step_id, number)
        case _:
            return delivery


def tool_of(delivery: Delivery) -> str:
    """Return the tool of the command's first handler, or an empty string for an unreadable record."""
    match delivery.command:
        case UndoCommand(entries=entries):
            return entries[0].tool_name if entries else ""
        case ProbeCommand(tool_name=name) | ResendCommand(tool_name=name):
            return name
        case _:
            return ""


class Dispatcher:
    """Runs `carry_out` for each delivery. Use it from one event loop; `waiting` and the ages may be read by any thread.

    A delivery whose partition is revoked before it starts is dropped, because the next owner will receive it.
    `superseded` is called for a queued delivery that a later one repeats, and for a repeat of a running dry check.
    """

    def __init__(
        self,
        carry_out: Callable[[Delivery], Coroutine[object, object, None]],
        superseded: Callable[[Delivery], None],
        *,
        concurrency_max: int,
        of_tool_max: int | None = None,
    ) -> None:
        self._carry_out = carry_out
        self._superseded = superseded
        self._concurrency_max = concurrency_max
        self._of_tool_max = of_tool_max or concurrency_max
        self._lines: dict[Line, deque[Delivery]] = {}
        self._ready: deque[Line] = deque()
        self._held: dict[str, deque[Line]] = {}
        """For each tool that is at its limit, the queues that wait for it."""
        self._of_tool: Counter[str] = Counter()
        self._running: dict[asyncio.Task[None], Delivery] = {}
        self._draining = False
        self.waiting = 0
        self.last_end_ms = lease_clock_ms()

    def put(self, deliveries: Iterable[Delivery]) -> None:
        for delivery in deliveries:
            line = (delivery.lane, delivery.record.key, name_sequence(delivery.command))
            queue = self._lines.get(line)
            if queue is None:
                queue = self._lines[line] = deque()
                self._ready.append(line)
            elif repeats_check(delivery.command, (each.command for each in self._running.values())):
                self._superseded(delivery)
                continue
            else:
                self._drop_repeated(queue, subject_of(delivery))
            queue.append(delivery)
            self.waiting += 1
        self._begin()

    def _drop_repeated(self, queue: deque[Delivery], subject: object) -> None:
        for earlier in [waiting for waiting in queue if subject_of(waiting) == subject]:
            queue.remove(earlier)
            self.waiting -= 1
            self._superseded(earlier)

    def _begin(self) -> None:
        while self._ready and len(self._running) < self._concurrency_max and not self._draining:
            line = self._ready.popleft()
            tool = tool_of(self._lines[line][0])
            if self._of_tool[tool] >= self._of_tool_max:
                self._held.setdefault(tool, deque()).append(line)
                continue
            delivery = self._lines[line].popleft()
            self.waiting -= 1
            if not delivery.assignment.held:
                self._next(line)
                self._release(tool)
                continue
            self._of_tool[tool] += 1
            task = asyncio.create_task(self._carry_out(delivery))
            self._running[task] = delivery
            task.add_done_callback(partial(self._on_task_done, line, tool))

    def _on_task_done(self, line: Line, tool: str, task: asyncio.Task[None]) -> None:
        del self._running[task]
        self._of_tool[tool] -= 1
        if not self._of_tool[tool]:
            del self._of_tool[tool]
        self._release(tool)
        self.last_end_ms = lease_clock_ms()
        self._next(line)
        self._begin()
        if not task.cancelled():
            task.result()

    def _release(self, tool: str) -> None:
        """Unblock the queue that has waited longest for `tool`."""
        if held := self._held.get(tool):
            self._ready.appendleft(held.popleft())
            if not held:
                del self._held[tool]

    def _next(self, line: Line) -> None:
        if self._lines[line]:
            self._ready.append(line)
        else:
            del self._lines[line]

    @property
    def open(self) -> int:
        """The number of commands that are queued or running."""
        return self.waiting + len(self._running)

    def oldest_age_ms(self) -> int:
        """Return the time since the oldest running command was fetched, or 0 if none is running."""
        taken = [delivery.taken_at_ms for delivery in list(self._running.values())]
        return lease_clock_ms() - min(taken) if taken else 0

    async def drain(self, deadline_ms: int) -> int:
        """Stop starting commands and wait for running ones. After `deadline_ms`, cancel the rest and return their
        count.
        """
        self._draining = True
        if self._running:
            await asyncio.wait(set(self._running), timeout=deadline_ms / 1000)
        left = list(self._running)
        for task in left:
            task.cancel()
        if left:
            await asyncio.wait(left, timeout=1)
        return len(left)

"""Virtual time, and processes that can be killed, paused and resumed between any two I/O operations.

Each operation that a generator yields is atomic. Before it is performed, the run's `Faults` decide what happens to the
process. Records and requests already in flight still arrive, even if their sender has died.
"""

from __future__ import annotations

from collections.abc import Callable, Generator
from dataclasses import dataclass, field
from heapq import heappop, heappush
from typing import Any, Protocol


@dataclass(frozen=True, slots=True)
class Kill:
    """Ends the process, like `kill -9`."""


@dataclass(frozen=True, slots=True)
class Freeze:
    """Pauses the process for a given time, after which it continues unaware."""

    duration_ms: int


Fault = Kill | Freeze | None


class Faults(Protocol):
    """Decides what happens to a process before its next operation."""

    def at(self, process: Process, effect: object) -> Fault: ...


@dataclass(eq=False)
class Process:
    """A simulated process with its own memory. `points` counts its operations."""

    role: str
    name: str
    alive: bool = True
    frozen_until_ms: int = 0
    points: int = 0
    written_at_ms: int = 0  # its records reach the broker in the order they were sent
    held_up: list[object] = field(default_factory=list[object])  # the I/O requests at which it is paused


class Schedule:
    """Runs scheduled actions in time order, and in order of submission when times are equal."""

    def __init__(self, faults: Faults, log: Callable[[int, str, str], None], *, is_tracing: bool = True) -> None:
        self.is_tracing = is_tracing  # costly timeline entries are formatted only if this is set
        self.now_ms = 1_000_000
        self.events = 0
        self.on_kill: Callable[[Process], None] = lambda process: None
        self.on_freeze: Callable[[Process, int], None] = lambda process, ms: None
        self._faults = faults
        self._log = log
        self._count = 0
        self._due: list[tuple[int, int, Process | None, Callable[[], None]]] = []

    def log(self, who: str, what: str) -> None:
        self._log(self.now_ms, who, what)

    def after(self, delay_ms: int, do: Callable[[], None], process: Process | None = None) -> None:
        """Schedule an action. It is postponed while `process` is paused, and dropped if that has died."""
        self._count += 1
        heappush(self._due, (self.now_ms + delay_ms, self._count, process, do))

    def run(self, until: Callable[[], bool] | None, end_ms: int) -> bool:
        """Run until the condition holds (True) or time is over (False)."""
        due = self._due
        while until is None or not until():
            if not due or due[0][0] > end_ms:
                return False
            at_ms, number, process, do = heappop(due)
            if at_ms > self.now_ms:
                self.now_ms = at_ms
            if process is not None:
                if not process.alive:
                    continue
                if process.frozen_until_ms > self.now_ms:
                    heappush(due, (process.frozen_until_ms, number, process, do))
                    continue
            self.events += 1
            do()
        return True

    def passes(self, process: Process, effect: object) -> bool:
        """Inject any fault that is due before an operation. Return whether the process is alive; it may be paused."""
        process.points += 1
        fault = self._faults.at(process, effect)
        if fault is None:
            return True
        if isinstance(fault, Kill):
            self.log(process.name, f"is killed before {described(effect)}")
            self.kill(process)
            return False
        self.log(process.name, f"freezes for {fault.duration_ms} ms before {described(effect)}")
        process.frozen_until_ms = self.now_ms + fault.duration_ms
        self.on_freeze(process, fault.duration_ms)
        return True

    def kill(self, process: Process) -> None:
        process.alive = False
        self.on_kill(process)


@dataclass(eq=False)
class Task:
    """A generator of I/O requests run by a process. `perform` takes a request and a callback for its result."""

    schedule: Schedule
    process: Process
    steps: Generator[Any, Any, Any]
    perform: Callable[[Any, Callable[[Any], None]], None]
    ended: Callable[[Any], None] = field(default=lambda value: None)

    def start(self) -> None:
        self._go_on(self.steps.send, None)

    def answer(self, value: Any) -> None:
        self._go_on(self.steps.send, value)

    def throw(self, error: BaseException) -> None:
        self._go_on(self.steps.throw, error)

    def _go_on(self, advance: Callable[[Any], Any], value: Any) -> None:
        try:
            effect = advance(value)
        except StopIteration as stop:
            self.ended(stop.value)
            return
        process, schedule = self.process, self.schedule
        if not schedule.passes(process, effect):
            return
        if process.frozen_until_ms > schedule.now_ms:
            process.held_up.append(effect)
            schedule.after(0, lambda: self._wake(effect), process)
        else:
            self.perform(effect, self.answer)

    def _wake(self, effect: object) -> None:
        self.process.held_up.remove(effect)
        self.perform(effect, self.answer)


def described(effect: object) -> str:
    """Format an I/O request for the timeline."""
    if isinstance(effect, str):
        return effect
    found = getattr(effect, "event", None) or getattr(effect, "events", None) or ()
    events = found if isinstance(found, tuple) else (found,)
    words = [str(getattr(event, "status", None) or getattr(event, "decision", "")) for event in events]
    return f"{type(effect).__name__}({', '.join(words)})" if words else type(effect).__name__

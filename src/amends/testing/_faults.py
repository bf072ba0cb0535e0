"""The faults that a test has asked for and that have not happened yet."""

from __future__ import annotations

import threading
from collections.abc import Awaitable, Callable
from contextlib import AbstractContextManager, nullcontext
from dataclasses import dataclass
from enum import Enum

from amends.compensators.core.handler_results import Answer
from amends.compensators.execution.handler_input import Invocation


class AgentKilled(BaseException):
    """Raised in place of the death of the agent's process, after `Sandbox.kill_in`.

    It is not an `Exception`, so that agents and frameworks do not handle it as a tool's error.
    """


class Fault(Enum):
    """A kind of fault. Its value names the method of `Sandbox` that injects it."""

    LOST_ANSWER = "lose_answer"
    LOST_REQUEST = "lose_request"
    KILL_AFTER_EFFECT = "kill_in"
    KILL_BEFORE_EFFECT = "kill_in, before the effect"
    KILL_AFTER_RECORD = "rehearse"
    FAILED_UNDO = "fail_undo"
    LOST_UNDO_ANSWER = "lose_undo_answer"


OF_UNDOS = frozenset({Fault.FAILED_UNDO, Fault.LOST_UNDO_ANSWER})
OF_RECORDS = frozenset({Fault.KILL_AFTER_RECORD})
OF_CALLS = frozenset(Fault) - OF_UNDOS - OF_RECORDS


@dataclass(slots=True)
class _Planned:
    fault: Fault
    tool: str
    times: int | None
    happened: int = 0


class FaultPlan:
    """Hands out the faults of each tool in the order in which they were added. Thread-safe.

    Attributes:
        around_call: Surrounds each call of the named tool, and may add the fault that this call suffers.
        run_handler: If set, it runs all handlers. It is told whether the handler is a coroutine function.
    """

    def __init__(self) -> None:
        self.around_call: Callable[[str], AbstractContextManager[object]] = nullcontext
        self.run_handler: Callable[[Invocation, bool], Awaitable[Answer]] | None = None
        self._lock = threading.Lock()
        self._planned: list[_Planned] = []

    def add(self, fault: Fault, tool: str, times: int | None) -> None:
        if times is not None and times < 1:
            raise ValueError(f"times must be at least 1, or None for always, not {times!r}")
        with self._lock:
            self._planned.append(_Planned(fault, tool, times))

    def take(self, tool: str, among: frozenset[Fault]) -> Fault | None:
        """Return the fault that must happen now, if any."""
        with self._lock:
            for planned in self._planned:
                if planned.tool == tool and planned.fault in among and planned.happened != planned.times:
                    planned.happened += 1
                    return planned.fault
        return None

    def clear(self) -> None:
        """Drop all faults."""
        with self._lock:
            self._planned.clear()

    def unused(self) -> list[str]:
        """Describe the faults that never happened."""
        with self._lock:
            return [f"{each.fault.value} for {each.tool!r}" for each in self._planned if not each.happened]

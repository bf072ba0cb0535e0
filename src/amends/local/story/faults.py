"""Fault injection for the example services: reject a call, act as if down, or hang before or after the effect.

`POST /faults` arms a fault for a number of requests to one call, named by method and path pattern. A hanging call is
held until `DELETE /held`, which closes its connection without a response, like a network failure.
"""

from __future__ import annotations

import threading
from dataclasses import asdict
from typing import Literal, get_args

from amends.schemas._record import Record

Fault = Literal["refuse", "down", "hang_before_effect", "hang_after_effect"]
FAULTS: tuple[str, ...] = get_args(Fault)

LOOPBACK = "127.0.0.1"

HELD_MAX_S = 600.0


class HeldCall(Record):
    """A call whose response is withheld. `peer_host` and `peer_port` identify the calling process."""

    call: str
    fault: str
    peer_port: int
    key: str
    peer_host: str = LOOPBACK


class FaultSwitches:
    """The armed faults and held calls of one service. Thread-safe."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._armed: dict[str, tuple[str, int]] = {}
        self._held: dict[int, HeldCall] = {}
        self._let_go = threading.Event()
        self._drawn = threading.local()

    def set(self, call: str, fault: str, times: int) -> None:
        """Arm `fault` for the next `times` requests to `call`. Raises ValueError for an unknown fault."""
        if fault not in FAULTS:
            raise ValueError(f"no such fault: {fault!r}; there are {', '.join(FAULTS)}")
        with self._lock:
            self._armed[call] = (fault, times)

    def clear(self) -> None:
        with self._lock:
            self._armed.clear()

    def next_for(self, call: str) -> str | None:
        """Return the fault to inject into this request, if any, and use up one of its occurrences."""
        with self._lock:
            fault, times = self._armed.get(call, ("", 0))
            if times <= 0:
                return None
            self._armed[call] = (fault, times - 1)
            self._drawn.let_go = self._let_go
            return fault

    def hold(self, held: HeldCall) -> None:
        """Block until `let_go` has been called since this thread drew its fault, or for at most `HELD_MAX_S`."""
        with self._lock:
            waits = getattr(self._drawn, "let_go", self._let_go)
            self._held[id(held)] = held
        waits.wait(HELD_MAX_S)
        with self._lock:
            self._held.pop(id(held), None)

    def held(self) -> list[dict[str, str | int]]:
        with self._lock:
            return [asdict(call) for call in self._held.values()]

    def let_go(self) -> None:
        """Release all held calls, and those that are about to be held. Later calls can be held again."""
        with self._lock:
            self._let_go.set()
            self._let_go = threading.Event()

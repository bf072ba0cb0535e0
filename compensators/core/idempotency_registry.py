"""The interface of the idempotency registry, with an in-memory and a no-op implementation.

The registry only saves duplicate work. It is not the lock: the ownership check in the ledger is. See "The compensator"
in docs/internals/protocol.md.

- There is at most one entry per undo key, which includes the generation. The entry is CLAIMED, DONE, FAILED or IN_DOUBT
  for one attempt.
- An owner is one delivery of a command, not a host. A claim can therefore be repeated after a lost reply, and a
  restarted host is a different owner.
- Unless the entry is DONE, a claim for a later attempt succeeds, because only the processor grants attempts. A claim
  whose lease has expired can be taken over.
- `settle` moves a CLAIMED entry to a final state if the fencing token matches. Nothing else sets IN_DOUBT.
- Losing entries (through a flush, a failover, eviction or having no registry) costs a failed ownership check at worst,
  never a second undo.

`tests/contract/test_registry.py` runs the same tests against every implementation.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from enum import StrEnum
from typing import Protocol

from msgspec import Struct
from msgspec.structs import replace

from amends.schemas.facts import UndoStatus

NO_FENCE = -1
"""The fencing token of a claim that no registry granted. Renewing or settling with it does nothing."""


class State(StrEnum):
    CLAIMED = "CLAIMED"
    DONE = "DONE"
    FAILED = "FAILED"
    IN_DOUBT = "IN_DOUBT"


class Closing(Struct, frozen=True):
    """The outcome that closed an undo, as stored in a DONE entry. Older entries have its fields as JSON keys."""

    attempt: int
    status: UndoStatus  # UNDONE or NOTHING_TO_UNDO
    owner: str
    verified: bool = False
    evidence: str = ""


class ClaimRequest(Struct, frozen=True):
    key: str
    attempt: int
    owner: str
    lease_ms: int
    group: str = ""  # the workflow id; claims made together share it and are stored in one cluster slot


class ClaimGranted(Struct, frozen=True):
    """The claim succeeded and the attempt may start. The ownership check still decides whether it runs."""

    fence: int


class Busy(Struct, frozen=True):
    """Another delivery holds this attempt, and its lease has not expired."""


class Ended(Struct, frozen=True):
    """This attempt has ended, or a later one was claimed."""


class Done(Struct, frozen=True):
    """The registry has the undo recorded as done. The ownership check decides whether this ledger agrees."""

    closing: Closing


ClaimAnswer = ClaimGranted | Busy | Ended | Done


class Registry(Protocol):
    """The interface of an idempotency registry. No method raises an error because the registry is unreachable."""

    async def claim(self, requests: tuple[ClaimRequest, ...]) -> tuple[ClaimAnswer, ...]:
        """Claim attempts in order, and stop after the first answer that is neither `ClaimGranted` nor `Done`.

        There may therefore be fewer answers than requests. If the registry is unreachable, every answer is
        `ClaimGranted(NO_FENCE)`.
        """
        ...

    async def renew(self, key: str, attempt: int, fence: int, lease_ms: int, group: str = "") -> bool:
        """Extend the claim's lease to `lease_ms` from now. Return False if the caller no longer holds the claim."""
        ...

    def settle(
        self, key: str, attempt: int, fence: int, state: State, closing: Closing | None, group: str = ""
    ) -> Awaitable[bool]:
        """Move the claim to a final state. Return False if the caller no longer holds the claim.

        `closing` must be given if, and only if, `state` is DONE.
        """
        ...


class _Entry(Struct, frozen=True):
    state: State
    attempt: int
    owner: str
    fence: int
    lease_ends_at_ms: int
    closing: Closing | None = None


class MemoryRegistry:
    """An in-process idempotency registry for tests, the simulation and single-machine use."""

    def __init__(self, now_ms: Callable[[], int]) -> None:
        self._now_ms = now_ms
        self._entries: dict[str, _Entry] = {}
        self._fence = 0

    async def claim(self, requests: tuple[ClaimRequest, ...]) -> tuple[ClaimAnswer, ...]:
        return self.claim_now(requests)

    def claim_now(self, requests: tuple[ClaimRequest, ...]) -> tuple[ClaimAnswer, ...]:
        """Claim synchronously, for the simulation."""
        answers: list[ClaimAnswer] = []
        for request in requests:
            answers.append(self._claim(request))
            if not isinstance(answers[-1], ClaimGranted | Done):
                break
        return tuple(answers)

    def _claim(self, request: ClaimRequest) -> ClaimAnswer:
        entry = self._entries.get(request.key)
        if entry is None or (entry.attempt < request.attempt and entry.state is not State.DONE):
            return self._take(request)
        if entry.state is State.DONE:
            assert entry.closing is not None
            return Done(entry.closing)
        if entry.attempt > request.attempt or entry.state is not State.CLAIMED:
            return Ended()
        if entry.owner == request.owner:
            return ClaimGranted(entry.fence)
        return Busy() if self._now_ms() < entry.lease_ends_at_ms else self._take(request)

    def _take(self, request: ClaimRequest) -> ClaimGranted:
        self._fence += 1
        ends_at_ms = self._now_ms() + request.lease_ms
        self._entries[request.key] = _Entry(State.CLAIMED, request.attempt, request.owner, self._fence, ends_at_ms)
        return ClaimGranted(self._fence)

    async def renew(self, key: str, attempt: int, fence: int, lease_ms: int, group: str = "") -> bool:
        return self.renew_now(key, attempt, fence, lease_ms)

    def renew_now(self, key: str, attempt: int, fence: int, lease_ms: int) -> bool:
        entry = self._own(key, attempt, fence)
        if entry is None:
            return False
        self._entries[key] = replace(entry, lease_ends_at_ms=self._now_ms() + lease_ms)
        return True

    async def settle(
        self, key: str, attempt: int, fence: int, state: State, closing: Closing | None, group: str = ""
    ) -> bool:
        return self.settle_now(key, attempt, fence, state, closing)

    def settle_now(self, key: str, attempt: int, fence: int, state: State, closing: Closing | None) -> bool:
        assert (state is State.DONE) == (closing is not None)
        assert state is not State.CLAIMED
        entry = self._own(key, attempt, fence)
        if entry is None:
            return False
        self._entries[key] = replace(entry, state=state, closing=closing)
        return True

    def _own(self, key: str, attempt: int, fence: int) -> _Entry | None:
        entry = self._entries.get(key)
        own = entry is not None and entry.state is State.CLAIMED and (entry.attempt, entry.fence) == (attempt, fence)
        return entry if own else None

    def flush(self) -> None:
        """Drop all entries, as Redis does after a flush or failover. Fencing tokens keep increasing."""
        self._entries.clear()


class NoRegistry:
    """A no-op idempotency registry: every claim succeeds, and only the ownership check decides."""

    async def claim(self, requests: tuple[ClaimRequest, ...]) -> tuple[ClaimAnswer, ...]:
        return tuple(ClaimGranted(NO_FENCE) for _ in requests)

    async def renew(self, key: str, attempt: int, fence: int, lease_ms: int, group: str = "") -> bool:
        return False

    async def settle(
        self, key: str, attempt: int, fence: int, state: State, closing: Closing | None, group: str = ""
    ) -> bool:
        return False

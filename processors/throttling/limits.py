"""Concurrency limit, rate limit, slow start and wait queue for the undos of one tool or lane in a partition.

- An undo takes a permit when it is commanded. It releases the permit when its attempt ends, or when its batch stops
  before reaching it.
- An idle tool starts with 16 permits and gains one per successful undo, so only a few undos hit a broken tool.
- Suppose that five refunds always fail. They must not keep the permits from healthy ones, so undos with fewer failures
  go first. Untried undos are served in the order of their rollbacks, and those that keep failing take turns.

Partitions do not coordinate. Each has an equal share of a limit and at least one permit, so a skewed ledger gets less
than the limit. A batch can exceed a concurrency limit.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass, field
from heapq import heappop, heappush
from itertools import count
from typing import NamedTuple

from amends.processors.model.config import BreakerConfig, LimitShare
from amends.processors.store.workflow_store import Slot
from amends.processors.throttling.circuit_breaker import CLOSED, Breaker
from amends.schemas.contract import UndoTerms

SLOW_START_PERMITS = 16
"""Number of permits with which an idle tool starts."""

LAST_RANK = 3
"""Further failures do not lower an undo's rank. After an outage, a healthy one may have failed most often."""

_numbers = count()


class QueuePriority(NamedTuple):
    """A run's place in a queue. Lower values are served first."""

    rank: int  # 0 if its request is untried; for an undo, the number of its failures, up to `LAST_RANK`
    since_ms: int
    started_offset: int


class WaitQueue:
    """A priority queue of waiting runs, in which each run appears once."""

    __slots__ = ("_heap", "_turns", "_untried")

    def __init__(self) -> None:
        self._turns: dict[Slot, QueuePriority] = {}
        self._heap: list[tuple[QueuePriority, int, Slot]] = []  # may hold stale entries, but not at its top
        self._untried: dict[Slot, None] = {}  # in order of arrival

    def __len__(self) -> int:
        return len(self._turns)

    def __iter__(self) -> Iterator[Slot]:
        return iter(self._turns)

    def __contains__(self, slot: Slot) -> bool:
        return slot in self._turns

    def add(self, slot: Slot, turn: QueuePriority) -> None:
        """Queue a run. If several of its steps wait, it keeps the best of their priorities."""
        if slot not in self._turns or turn < self._turns[slot]:
            self._turns[slot] = turn
            heappush(self._heap, (turn, next(_numbers), slot))
            if not turn.rank:
                self._untried[slot] = None

    def discard(self, slot: Slot) -> None:
        if self._turns.pop(slot, None) is not None:
            self._untried.pop(slot, None)
            self._tidy()

    def is_before(self, turn: QueuePriority) -> bool:
        """Whether a waiting run comes before this priority."""
        return bool(self._heap) and self._heap[0][0] < turn

    def first(self) -> Slot:
        """Return the run with the best priority. The queue must not be empty."""
        return self._heap[0][2]

    def choose_trial(self) -> Slot:
        """Return the newest run that has not failed or, if all have, the one with the best priority.

        If one tenant's host is down, the older untried runs are mostly that tenant's.
        """
        return next(reversed(self._untried)) if self._untried else self.first()

    def _tidy(self) -> None:
        heap = self._heap
        while heap and self._turns.get(heap[0][2]) != heap[0][0]:
            heappop(heap)


@dataclass(slots=True)
class TokenBucket:
    """A token bucket that holds one second's worth of tokens. It starts empty, so a restart allows no burst."""

    per_s: float
    tokens: float = 0.0
    at_ms: int = 0

    def available(self, now_ms: int) -> int:
        """Refill the bucket and return the number of whole tokens."""
        if self.at_ms == 0 or now_ms < self.at_ms:  # first call, or the clock went back
            self.at_ms = now_ms
        most = max(1.0, self.per_s)
        self.tokens = min(most, self.tokens + (now_ms - self.at_ms) * self.per_s / 1_000)
        self.at_ms = now_ms
        return int(self.tokens + 1e-9)

    def next_ms(self) -> int:
        """Return when the next token is available."""
        return self.at_ms + max(1, int((1.0 - self.tokens) * 1_000 / self.per_s + 0.999))


@dataclass(slots=True, eq=False)
class Limiter:
    """The limits, wait queue and circuit breaker of one tool or lane."""

    name: str
    concurrency: int
    """Maximum number of undos in flight."""
    grows: bool = False
    """Whether slow start applies. It does for tools whose circuit breaker is enabled."""
    rate: TokenBucket | None = None
    lane: str = ""
    terms: UndoTerms | None = None
    """For a tool, the undo options from which its limits were taken."""
    breaker: Breaker = CLOSED
    breaker_config: BreakerConfig = field(default_factory=BreakerConfig)
    taken: int = 0
    queue: WaitQueue = field(default_factory=WaitQueue)
    called: Slot | None = None
    """The run that was last taken from the queue."""
    probe: tuple[Slot, int] | None = None
    """The trial undo of an open circuit breaker, as its run and step number."""
    put_off: tuple[Slot, int] | None = None
    """The trial undo, if it is waiting because the breaker reopened before its command was repeated."""
    _grown: int = 0

    def bound(self, share: LimitShare) -> None:
        """Set new limits. Tokens are kept, because two versions of a tool may alternate."""
        self.concurrency = share.concurrency
        if share.per_s is None:
            self.rate = None
        elif self.rate is None:
            self.rate = TokenBucket(share.per_s)
        else:
            self.rate.per_s = share.per_s

    def lets_through(self, now_ms: int, mine: tuple[Slot, int] | None, *, has_permit: bool) -> bool:
        """Whether an undo may be commanded now.

        Args:
            mine: The undo's run and step number, or None for any undo but the trial.
            has_permit: The undo already has a permit, and its command is being repeated.
        """
        if self.breaker.is_open:
            if now_ms < self.breaker.retry_at_ms:
                return False
            return self._has_rate(now_ms) if self.probe is None else self.probe == mine
        return has_permit or self.has_room(now_ms)

    def has_room(self, now_ms: int) -> bool:
        """Whether the limits allow another undo, whatever the circuit breaker says."""
        return not self._is_full() and (self.rate is None or self._has_rate(now_ms))

    def _is_full(self) -> bool:
        return self.taken >= self.concurrency or (self.grows and self.taken >= SLOW_START_PERMITS + self._grown)

    def _has_rate(self, now_ms: int) -> bool:
        return self.rate is None or self.rate.available(now_ms) > 0

    def is_turn_of(self, slot: Slot, turn: QueuePriority) -> bool:
        """Whether this run is next. Trials rotate among runs, so that no run spends all its retries on them."""
        if self.breaker.is_open:
            return self.called is slot or not self.queue
        return not self.queue.is_before(turn)

    def calls(self, now_ms: int) -> bool:
        """Whether a waiting run may proceed now."""
        return self.lets_through(now_ms, self.put_off, has_permit=False)

    def call(self) -> Slot:
        """Remove and return the next waiting run. During a trial, only the trial's run is returned."""
        if self.breaker.is_open and self.probe is not None:
            self.called = self.probe[0]
            self.put_off = None
        else:
            self.called = self.queue.choose_trial() if self.breaker.is_open else self.queue.first()
        self.queue.discard(self.called)
        return self.called

    def begin_trial(self, slot: Slot, number: int) -> None:
        """Give the open breaker's trial to a step. That uses up its run's turn, or it would take every trial."""
        self.probe = (slot, number)
        self.put_off = None
        self.called = None

    def next_ms(self, now_ms: int) -> int | None:
        """Return when a waiting run can proceed, or None if none is waiting or an undo must end first."""
        if not self.queue:
            return None
        if self.breaker.is_open:
            if self.probe is None and self.rate is not None and not self._has_rate(now_ms):
                return max(self.breaker.retry_at_ms, self.rate.next_ms())
            return None if self.probe not in (None, self.put_off) else self.breaker.retry_at_ms
        if self.lets_through(now_ms, None, has_permit=False):
            return now_ms
        return None if self._is_full() or self.rate is None else self.rate.next_ms()

    def take(self) -> None:
        self.taken += 1
        if self.rate is not None:
            self.rate.tokens -= 1

    def untake(self) -> None:
        """Refund a permit and a token, so that a repeated command counts only once."""
        self.taken -= 1
        if self.rate is not None:
            self.rate.tokens += 1

    def give_back(self, *, took: bool) -> None:
        """Release a permit. `took` says that the undo succeeded, which advances the slow start."""
        self.taken -= 1
        if took:
            self._grown += 1
        if not self.taken and not self.queue:
            self._grown = 0

    def set_breaker(self, breaker: Breaker) -> None:
        """Replace the circuit breaker. If that closes it, restart the slow start with one permit."""
        if self.breaker.is_open and not breaker.is_open:
            self._grown = 1 - SLOW_START_PERMITS
        self.breaker = breaker

"""Decide which followers can rely on the process's shard, and which need their partition of `amends.workflows`. No I/O.

The processor sends a workflow's status records to the shards that it has subscribed. A follower relies on the shard
only while the latest record there shows such a subscription and no answer is overdue. Otherwise it falls back to the
workflow's partition, from an offset that predates the follower, so it misses nothing.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass

from amends.producers.model.ledger import Listener
from amends.schemas.attributes.calls import FENCE, RESOLVE
from amends.schemas.facts import LedgerEvent, StepEvent, StepStatus, WorkflowEvent, WorkflowStatus
from amends.schemas.keys import partition_for

PATIENCE_S = 1.0
"""How long a follower waits for its shard before it falls back."""
UNROUTED_S = 300.0
"""How long the shard is not used after a processor has ignored it."""
REWIND_MAX = 5_000
"""How many records a subscribed follower goes back. Its processor is usually just slow, which affects every agent."""

_REQUESTED = StepStatus.REQUESTED
_ANSWERED = frozenset(
    {WorkflowStatus.STARTED, WorkflowStatus.SUCCEEDED, WorkflowStatus.FAILED, WorkflowStatus.ROLLBACK_REQUESTED}
)


def is_answered(event: LedgerEvent) -> bool:
    """Return whether the processor normally publishes a status record because of this event."""
    if type(event) is StepEvent:
        return FENCE in event.attributes or event.status is _REQUESTED
    return type(event) is WorkflowEvent and (event.status in _ANSWERED or RESOLVE in event.attributes)


@dataclass(slots=True, eq=False)
class Follower:
    """One listener of one workflow."""

    key: bytes
    listener: Listener
    since: Sequence[int]  # end offsets of `amends.workflows`, by partition, from before it began
    awaited: int = -1  # the offset of the last event whose answer it expects on the shard
    routed_to: int = -1  # `folded_to` of the latest record on the shard
    is_guest: bool = False  # that record promised no further ones

    @property
    def is_subscribed(self) -> bool:
        return self.routed_to >= 0 and not self.is_guest


class Followers:
    """The followers of one process. Only `by_key` may be read without the caller's lock. Times are monotonic."""

    def __init__(self, partitions: int) -> None:
        self.by_key: dict[bytes, tuple[Follower, ...]] = {}
        self.has_shard = False
        self.next_due_at = 0.0
        """`fall_back` has nothing to do before this time."""
        self._partitions = partitions
        self._waiting: dict[Follower, float] = {}  # when each falls back
        self._fallen_back: dict[Follower, int] = {}  # the partition of each
        self._unrouted_until = float("-inf")
        self._suspect: tuple[bytes, float] | None = None  # a workflow whose answer has come only by the fallback

    @property
    def all_are_subscribed(self) -> bool:
        """Whether every follower relies on the shard and has the answers that it expects."""
        return not self._waiting and not self._fallen_back

    @property
    def suspect_key(self) -> bytes | None:
        """The workflow whose answer has come only by the fallback. Its shard record counts even without followers."""
        return None if self._suspect is None else self._suspect[0]

    def is_routed(self, now: float) -> bool:
        """Return whether the process asks for status records on its shard."""
        return self.has_shard and now >= self._unrouted_until

    def add(self, follower: Follower, now: float) -> None:
        self.by_key[follower.key] = (*self.by_key.get(follower.key, ()), follower)
        self._wait(follower, now)

    def remove(self, follower: Follower) -> None:
        """Remove a follower. Removing it twice is harmless."""
        if others := tuple([each for each in self.by_key.get(follower.key, ()) if each is not follower]):
            self.by_key[follower.key] = others
        else:
            self.by_key.pop(follower.key, None)
        self._settle(follower)

    def expect(self, key: bytes, offset: int, now: float, *, names_shard: bool) -> None:
        """Note that this process wrote an event at `offset` which the processor answers with a status record."""
        for follower in self.by_key.get(key, ()):
            if follower.routed_to < offset and (names_shard or follower.is_subscribed):
                follower.awaited = max(follower.awaited, offset)
                self._wait(follower, now)

    def give_up_waiting(self, key: bytes, now: float) -> None:
        """Let the workflow's followers that are not subscribed fall back at once."""
        for follower in self.by_key.get(key, ()):
            if follower in self._waiting and not follower.is_subscribed:
                self._schedule(follower, now)

    def distrust_shard(self, now: float) -> None:
        """Let every follower fall back at once, because records on the shard may have been missed."""
        for followers in self.by_key.values():
            for follower in followers:
                follower.is_guest = True
                self._schedule(follower, now)

    def heard_on_shard(self, key: bytes, folded_to: int, now: float, *, is_guest: bool) -> None:
        if key == self.suspect_key:
            self._suspect = None
        for follower in self.by_key.get(key, ()):
            if folded_to < follower.routed_to:
                continue
            was_subscribed = follower.is_subscribed
            follower.routed_to = folded_to
            follower.is_guest = is_guest
            if is_guest and was_subscribed:
                self._schedule(follower, now)
            elif not is_guest and folded_to >= follower.awaited and self.is_routed(now):
                self._settle(follower)

    def heard_by_fallback(self, key: bytes, folded_to: int, now: float) -> None:
        if self._suspect is None and self.is_routed(now):
            followers = self.by_key.get(key, ())
            if any(each.routed_to < each.awaited <= folded_to and not each.is_guest for each in followers):
                self._suspect = key, now + PATIENCE_S

    def finds_unrouted(self, now: float) -> bool:
        """Return whether an answer has just proved to be missing from the shard. If so, stop using it for a while."""
        if self._suspect is None or now < self._suspect[1]:
            return False
        self._suspect = None
        self._unrouted_until = now + UNROUTED_S
        self.distrust_shard(now)
        return True

    def fall_back(self, now: float, ends: Sequence[int]) -> dict[int, int]:
        """Let the overdue followers fall back, and return the offset from which each of their partitions is needed.

        Args:
            ends: Recent end offsets of `amends.workflows`, by partition.
        """
        starts: dict[int, int] = {}
        for follower in [each for each, due_at in self._waiting.items() if due_at <= now]:
            del self._waiting[follower]
            partition = self._fallen_back[follower] = partition_for(follower.key, self._partitions)
            start = follower.since[partition]
            if follower.is_subscribed:
                start = max(start, ends[partition] - REWIND_MAX)
            starts[partition] = min(start, starts.get(partition, start))
        self.next_due_at = min(self._waiting.values(), default=float("inf"))
        return starts

    def needed_partitions(self) -> set[int]:
        """Return the partitions of `amends.workflows` to which followers have fallen back."""
        return set(self._fallen_back.values())

    def _wait(self, follower: Follower, now: float) -> None:
        if follower not in self._waiting and follower not in self._fallen_back:
            self._schedule(follower, now + PATIENCE_S if self.is_routed(now) else now)

    def _schedule(self, follower: Follower, due_at: float) -> None:
        self._waiting[follower] = due_at
        self.next_due_at = min(self.next_due_at, due_at)

    def _settle(self, follower: Follower) -> None:
        self._waiting.pop(follower, None)
        self._fallen_back.pop(follower, None)

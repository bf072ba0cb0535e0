"""Derives the fault schedule from a seed. No I/O.

Faults are dealt from a shuffled deck, so a short run sees many kinds and a long run sees every kind often.
"""

from __future__ import annotations

import random
from collections.abc import Iterator
from dataclasses import dataclass
from enum import StrEnum

FROZEN_S = 8.0
"""Longer than leases (4 s) and sessions (6 s), but under half the lease of an undo that relies on `verify` (20 s)."""

EVERY_S = 3.5


class Kind(StrEnum):
    """The kinds of fault. Each value is a readable description."""

    KILL_PROCESSOR = "kill -9 a processor"
    FREEZE_PROCESSOR = "freeze a processor"
    RETIRE_PROCESSOR = "stop a processor with SIGTERM"
    KILL_COMPENSATOR = "kill -9 a compensator"
    FREEZE_COMPENSATOR = "freeze a compensator"
    RETIRE_COMPENSATOR = "stop a compensator with SIGTERM"
    KILL_AGENTS = "kill -9 five agents"
    FREEZE_AGENTS = "freeze five agents"
    RETIRE_AGENTS = "stop five agents with SIGTERM"
    KILL_BROKER = "kill -9 a broker"
    STOP_BROKER = "stop a broker"
    FREEZE_BROKER = "freeze a broker"
    ROLL_BROKERS = "restart the brokers one by one"
    KILL_ALL_BROKERS = "kill -9 all brokers at once"
    FILL_DISK = "fill a broker's disk"
    FLUSH_REDIS = "flush Redis"
    KILL_REDIS = "kill -9 Redis"
    FREEZE_REDIS = "freeze Redis"
    FILL_REDIS = "fill Redis, so that it rejects writes"
    CUT_ALL = "reset all connections to the brokers"
    CUT_BROKER = "refuse connections to a broker"
    STALL_BROKER = "stall the connections to a broker"
    CUT_COMPONENT = "cut a component off from the brokers"
    STALL_COMPONENT = "stall a component's connections to the brokers"
    CUT_REDIS = "refuse connections to Redis"
    STALL_REDIS = "stall the connections to Redis"
    SERVICES_DOWN = "take the external services down"
    SERVICES_SLOW = "slow the external services down"


DECK: dict[Kind, int] = {
    **dict.fromkeys(Kind, 1),
    Kind.KILL_PROCESSOR: 2,
    Kind.KILL_COMPENSATOR: 3,
    Kind.FREEZE_COMPENSATOR: 2,
    Kind.KILL_AGENTS: 3,
    Kind.FREEZE_AGENTS: 2,
    Kind.FLUSH_REDIS: 2,
    Kind.CUT_COMPONENT: 2,
}

LASTING_S: dict[Kind, tuple[float, float]] = {
    Kind.FREEZE_PROCESSOR: (FROZEN_S, FROZEN_S),
    Kind.FREEZE_COMPENSATOR: (FROZEN_S, FROZEN_S),
    Kind.FREEZE_AGENTS: (FROZEN_S, FROZEN_S),
    Kind.KILL_BROKER: (0, 6),
    Kind.STOP_BROKER: (0, 6),
    Kind.FREEZE_BROKER: (6, 12),
    Kind.KILL_ALL_BROKERS: (0, 2),
    Kind.FILL_DISK: (2, 6),
    Kind.KILL_REDIS: (0, 4),
    Kind.FREEZE_REDIS: (2, 8),
    Kind.FILL_REDIS: (3, 8),
    Kind.CUT_BROKER: (2, 8),
    Kind.STALL_BROKER: (2, 8),
    Kind.CUT_COMPONENT: (3, 10),
    Kind.STALL_COMPONENT: (3, 10),
    Kind.CUT_REDIS: (2, 8),
    Kind.STALL_REDIS: (2, 8),
    Kind.SERVICES_DOWN: (1, 4),
    Kind.SERVICES_SLOW: (3, 8),
}
"""The shortest and longest duration of each fault. The others are instantaneous."""


@dataclass(frozen=True, slots=True)
class Fault:
    """One scheduled fault. `pick`, from 0 to 1, selects the target among the candidates at that time."""

    number: int
    at_s: float
    kind: Kind
    pick: float
    lasting_s: float

    def __str__(self) -> str:
        lasting = f", for {self.lasting_s:.1f} s" if self.lasting_s else ""
        return f"fault {self.number}: {self.kind}{lasting}"


def schedule(seed: int, seconds: float, *, first_s: float = 3.0, every_s: float = EVERY_S) -> tuple[Fault, ...]:
    """Return the faults of a run: one about every `every_s` from `first_s` on, none in its last two seconds."""
    rng = random.Random(seed)
    kinds = _deal(rng)
    faults: list[Fault] = []
    at_s = first_s
    while at_s < seconds - 2:
        kind = next(kinds)
        least, most = LASTING_S.get(kind, (0.0, 0.0))
        faults.append(Fault(len(faults) + 1, round(at_s, 2), kind, rng.random(), round(rng.uniform(least, most), 1)))
        at_s += rng.uniform(0.3 * every_s, 1.7 * every_s)
    return tuple(faults)


def _deal(rng: random.Random) -> Iterator[Kind]:
    while True:
        deck = [kind for kind, count in DECK.items() for _ in range(count)]
        rng.shuffle(deck)
        yield from deck

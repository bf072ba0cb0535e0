"""The random faults of a run and their rates. All randomness comes from one `random.Random`."""

from __future__ import annotations

from dataclasses import dataclass, field
from random import Random
from typing import Any

from tests.simulation.external_services import CALL_LEASE_MS, UNDO_LEASE_MS
from tests.simulation.schedule import Fault, Freeze, Kill, Process

from amends.compensators.core.effects import CallForward, CallUndo
from amends.producers.model.effects import Invoke

SENDS = (Invoke, CallUndo, CallForward)
"""Under assumption A1, a process pauses for less than half a lease between its clock check and one of these."""

A1_MARGIN_MS = 200


class FastRandom(Random):
    """A faster `Random` that yields the same numbers. A run draws about a thousand."""

    def randint(self, a: int, b: int) -> int:
        count = b - a + 1
        bits = count.bit_length()
        found = self.getrandbits(bits)
        while found >= count:
            found = self.getrandbits(bits)
        return a + found


LONG_GRACE_MS = 3_600_000
"""A grace period that is longer than a run."""


@dataclass(slots=True)
class FaultMix:
    """The fault rates of a run, each a probability per opportunity."""

    faults_max: int = 4
    fault_rate: float = 0.02
    freezes: float = 0.4  # the share of process faults that are pauses; the rest are kills
    keeps_a1: bool = True
    roles: tuple[str, ...] = ("agent", "processor", "compensator")
    slow: float = 0.05  # a message has a long delay
    ack_lost: float = 0.02
    write_refused: float = 0.02
    duplicate: float = 0.05  # an output record of the processor is sent twice
    call_refused: float = 0.1
    call_uncertain: float = 0.1
    undo_refused: float = 0.1
    undo_uncertain: float = 0.15
    query_fails: float = 0.15  # a probe, verify or capture fails
    registry_lost: float = 0.05  # a request to the idempotency registry, or its reply, is lost
    flushes: int = 1
    rebalances: int = 1
    operator_acts: float = 0.3
    jitter_ms: int = 10
    repeated: float = 0.02  # an event is appended twice
    outages: int = 0  # of the ledger
    grace_ms: int = LONG_GRACE_MS  # how long a closed workflow is kept before eviction
    late_restarts: int = 0  # how many times an agent starts again later with the same workflow id
    late_ms: tuple[int, ...] = (1, 20, 300, 2_000, 8_000)  # the possible delays of a duplicate event
    registry_reverts: int = 0  # how many times the idempotency registry reverts to an older state
    skew_ms: int = 0  # the largest error of a processor's clock
    later_dropped: float = 0.0  # a service drops a request that it has accepted
    callback_lost: float = 0.0  # a service's callback never arrives
    approvals: float = 0.0  # an operator grants a request for approval
    partitions: int = 1  # of the ledger and all co-partitioned topics
    budgets: dict[str, Any] = field(default_factory=dict)  # circuit breaker, rate and concurrency settings
    rebuilds: int = 0  # how many times a partition's state is rebuilt from the ledger
    bulk_rollbacks: int = 0  # how many bulk rollbacks an operator starts
    edits: float = 0.0  # an operator edits the arguments of a failed undo
    acquires: bool = False  # agents without a parent take no workflow from a live owner, as protected ones do
    pauses: bool = False  # an operator pauses tools and lanes, and presses "retry now"
    concurrent_writes: float = 0.0  # a concurrent writer overwrites an agent's value
    read_fails: float = 0.0  # an agent cannot read the ledger, although it can write
    children_notify: bool = False  # a child that succeeds tells its parent where it started
    held_longer_ms: int = 0  # how long a closed workflow is kept beyond its grace period
    retention_ms: int = 0  # older ledger records expire; 0 keeps them all
    status_shards: int = 0
    storage_full: float | None = None  # a write of closed runs is refused; None: they stay decoded in memory
    lands_late: float = 0.0  # an unanswered request lands long after its `settle_ms`
    pays_again: float = 0.0  # the user repeats an unanswered call after the agent has replied
    retries_jobs: bool = False  # a queue retries workflows under their ids, and no agent resumes one
    keeps_turns: bool = False  # a root workflow whose agent is gone keeps its finished calls
    finishes_calls: bool = False  # and finishes a call that was cut off; a silent job's open calls are probed at once
    retry_within_ms: int = 0  # such a retry continues its job's run
    services_down_ms: range = range(0)  # when, after the run's start, no compensator can reach a service
    demands_progress: bool = False  # no refusal is permanent, and the run must end without an operator
    first_try_lands: float = 0.0  # a client's first try lands, and its own retry is refused
    has_application: bool = False  # it takes finished work back
    dying_callers: float = 0.0  # how often a click's process dies, at any of its operations
    undoes_silent_turns: bool = False  # users also press Undo under turns that run, or have just been killed
    keeps_later_turns: bool = False  # a click without `later` passes `keep_later`
    thread: str = ""  # the key of the thread whose turns the root workflows are
    is_beside_0_5: bool = False  # agents and compensators write what those of 0.5.0 did
    compacts: bool = False  # the compacted topics lose all but the last record of each key, again and again
    remember_for_ms: int = 0  # of the retried jobs, which then ask the processor before they begin
    root_remember_ms: int = 0  # of the other roots, which run again after a rollback unless they resume
    fail_on: tuple[type[Exception], ...] = ()  # the errors for which a job is given up at once
    chooses: bool = False  # each try of a job would choose differently, but records its choice with `once`
    has_transactions: bool = False  # a job's keyed tools also write a row in its transaction
    lapses: float = 0.0  # an effect vanishes between two tries of its job
    runs_side_by_side: bool = False  # otherwise a workflow's commands run in turn, as on a compensator of 0.9.0

    @property
    def may_reuse_ids(self) -> bool:
        """Whether a workflow id can get a second run, because of a retry or after the first run's grace period."""
        is_retried = self.retries_jobs or self.root_remember_ms > 0
        return is_retried or self.late_restarts > 0 or self.grace_ms < LONG_GRACE_MS

    @classmethod
    def none(cls) -> FaultMix:
        """Return a mix without faults."""
        zero = 0.0
        return cls(
            0, zero, zero, True, (), zero, zero, zero, zero, zero, zero, zero, zero, zero, zero, 0, 0, zero, 0, zero
        )

    @classmethod
    def mixed(cls, rng: Random, *, keeps_a1: bool = True) -> FaultMix:
        """Return a random mix of all kinds of fault."""

        def rate(high: float) -> float:
            return rng.choice((0.0, high / 3, high))

        roles = rng.choice(
            (("agent", "processor", "compensator"),) * 3 + (("compensator",), ("agent",), ("processor", "compensator"))
        )
        return cls(
            faults_max=rng.randint(0, 6),
            fault_rate=rng.choice((0.005, 0.02, 0.06)),
            freezes=rng.choice((0.0, 0.4, 0.8)),
            keeps_a1=keeps_a1,
            roles=roles,
            slow=rate(0.15),
            ack_lost=rate(0.08),
            write_refused=rate(0.06),
            duplicate=rate(0.2),
            call_refused=rate(0.2),
            call_uncertain=rate(0.25),
            undo_refused=rate(0.2),
            undo_uncertain=rate(0.3),
            query_fails=rate(0.3),
            registry_lost=rate(0.2),
            flushes=rng.choice((0, 0, 1, 3)),
            rebalances=rng.choice((0, 0, 1, 3)),
            operator_acts=rng.choice((0.0, 0.0, 0.5)),
            jitter_ms=rng.choice((0, 10)),
            repeated=rng.choice((0.0, 0.03)),
            outages=rng.choice((0, 0, 1, 3)),
        )

    @classmethod
    def for_compensators(cls, rng: Random, *, keeps_a1: bool = True) -> FaultMix:
        """Return a mix that targets compensators with kills, pauses, duplicate commands and lost responses."""
        roles = rng.choice((("compensator",), ("compensator",), ("compensator", "processor")))
        return cls(
            faults_max=rng.randint(2, 8),
            fault_rate=rng.choice((0.05, 0.12, 0.25)),
            freezes=rng.choice((0.4, 0.8, 1.0)),
            keeps_a1=keeps_a1,
            roles=roles,
            slow=rng.choice((0.05, 0.15, 0.3)),
            ack_lost=0.05,
            write_refused=0.02,
            duplicate=rng.choice((0.1, 0.4)),
            call_uncertain=0.1,
            call_refused=0.0,
            undo_refused=rng.choice((0.0, 0.2)),
            undo_uncertain=rng.choice((0.1, 0.3)),
            query_fails=rng.choice((0.0, 0.2)),
            registry_lost=rng.choice((0.0, 0.2)),
            flushes=rng.randint(0, 4),
            rebalances=rng.randint(0, 4),
            operator_acts=rng.choice((0.0, 1.0)),
            jitter_ms=10,
            repeated=rng.choice((0.0, 0.1)),
        )

    @classmethod
    def for_agents(cls, rng: Random, *, keeps_a1: bool = True) -> FaultMix:
        """Return a mix that kills and pauses agents inside calls, so that they resume beside their successors."""
        return cls(
            faults_max=rng.randint(1, 6),
            fault_rate=rng.choice((0.03, 0.08, 0.2)),
            freezes=rng.choice((0.2, 0.7, 1.0)),
            keeps_a1=keeps_a1,
            roles=rng.choice((("agent",), ("agent",), ("agent", "processor"))),
            slow=rng.choice((0.02, 0.1, 0.3)),
            ack_lost=rng.choice((0.0, 0.1)),
            write_refused=rng.choice((0.0, 0.1)),
            duplicate=0.05,
            call_refused=rng.choice((0.0, 0.2)),
            call_uncertain=rng.choice((0.1, 0.4)),
            undo_refused=0.0,
            undo_uncertain=0.05,
            query_fails=rng.choice((0.0, 0.2)),
            registry_lost=0.0,
            flushes=0,
            rebalances=rng.choice((0, 1)),
            operator_acts=rng.choice((0.0, 0.8)),
            jitter_ms=10,
            repeated=rng.choice((0.0, 0.1)),
        )

    @classmethod
    def for_processors(cls, rng: Random, *, keeps_a1: bool = True) -> FaultMix:
        """Return a mix with frequent processor failovers, after which the zombies keep running."""
        mix = cls.mixed(rng, keeps_a1=keeps_a1)
        mix.roles = rng.choice((("processor",), ("processor", "compensator")))
        mix.faults_max = rng.randint(3, 10)
        mix.fault_rate = rng.choice((0.03, 0.1, 0.2))
        mix.freezes = rng.choice((0.5, 0.9))
        mix.rebalances = rng.choice((0, 3))
        mix.outages = 0
        return mix


@dataclass(slots=True)
class FaultCounter:
    """Numbers the faults of a run, so that it can be repeated with some of them left out."""

    left_out: frozenset[int] = frozenset()
    count: int = 0

    def happen(self) -> bool:
        self.count += 1
        return self.count - 1 not in self.left_out


@dataclass(slots=True)
class RandomFaults:
    """Kills and pauses processes at random points, at most `faults_max` times and until `stopped`."""

    mix: FaultMix
    rng: Random
    fault_counter: FaultCounter = field(default_factory=FaultCounter)
    happened: int = 0
    stopped: bool = False

    def at(self, process: Process, effect: object) -> Fault:
        mix, rng = self.mix, self.rng
        if self.stopped or self.happened >= mix.faults_max or process.role not in mix.roles:
            return None
        if rng.random() >= mix.fault_rate:
            return None
        self.happened += 1
        left_out = not self.fault_counter.happen()
        if rng.random() >= mix.freezes:
            return None if left_out else Kill()
        freeze_ms = rng.choice((rng.randint(50, 1_000), rng.randint(500, 5_000), rng.randint(3_000, 25_000)))
        if mix.keeps_a1 and any(isinstance(held, SENDS) for held in process.held_up):
            return None  # another of its tasks has already paused before a send, and A1 allows no more
        if mix.keeps_a1 and isinstance(effect, SENDS):
            freeze_ms = min(
                freeze_ms, (UNDO_LEASE_MS if isinstance(effect, CallUndo) else CALL_LEASE_MS) // 2 - A1_MARGIN_MS
            )
        return None if left_out else Freeze(freeze_ms)


@dataclass(slots=True)
class FaultsAt:
    """One fault per (role, point), counted over all processes of the role. Used for exhaustive runs."""

    faults: dict[tuple[str, int], Fault]
    counts: dict[str, int] = field(default_factory=dict)
    fault_counter: FaultCounter = field(default_factory=FaultCounter)
    stopped: bool = False

    def at(self, process: Process, effect: object) -> Fault:
        count = self.counts.get(process.role, 0)
        self.counts[process.role] = count + 1
        return self.faults.get((process.role, count))

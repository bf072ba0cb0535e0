"""One run: draws a scenario from a seed, injects faults, lets the system settle and checks the guarantees."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field, replace
from functools import partial
from random import Random
from typing import Any
from unittest.mock import patch

from tests.simulation import broken_undos, misleading_checks
from tests.simulation.agent_behaviour import AgentKnowledge
from tests.simulation.agents import REMEMBER_FOR_MS, AgentProcess
from tests.simulation.application import Application
from tests.simulation.child_workflows import check_child_workflows
from tests.simulation.compensators import CompensatorProcess, Lane
from tests.simulation.decoding import decoded, shared_decoding
from tests.simulation.eviction import unrecoverable_runs
from tests.simulation.external_services import SETTLE_MS, Declined
from tests.simulation.invariants import (
    check_concurrency_limits,
    check_dead_letters,
    check_guarantees,
    check_leftovers,
    check_live_agents,
    check_processor_state,
    check_replay_after_expiry,
)
from tests.simulation.jobs import JobQueue, check_retries
from tests.simulation.lapses import let_effect_lapse, read_commit_report_times
from tests.simulation.last_operator import (
    LastOperator,
    read_open_incidents,
    read_rollback_times,
    read_statuses,
    read_waiting_times,
)
from tests.simulation.late_requests import check_first_tries, check_late_requests
from tests.simulation.ledger_history import Case
from tests.simulation.operators import Approver, BulkRollbackOperator, ConcurrentWriter, Operator
from tests.simulation.oracle import Setup, judge
from tests.simulation.pauses import PausingOperator, check_pauses
from tests.simulation.pipeline import GROUP, LAG_MAX_MS, LANDS_MAX_MS, Pipeline
from tests.simulation.policies import check_policies
from tests.simulation.processors import SESSION_MS, ProcessorProcess
from tests.simulation.progress import check_progress, find_reported_outages
from tests.simulation.random_faults import FastRandom, FaultMix, FaultsAt, RandomFaults
from tests.simulation.schedule import Process, Schedule
from tests.simulation.scripts import (
    Child,
    Independence,
    Script,
    all_scripts,
    as_lasting_turn,
    script_of,
    script_of_many_calls,
    with_abandoning,
    with_agent_undos,
    with_approvals,
    with_children,
    with_complete_contracts,
    with_consent,
    with_covering,
    with_declared_resources,
    with_defaults,
    with_deferred_work,
    with_detached_workflows,
    with_hidden_pending_undos,
    with_late_requests,
    with_parallel_calls,
    with_plans,
    with_policies,
    with_queued_job,
    with_retry_deadlines,
    with_savepoints,
    with_short_ids,
    with_special_tools,
)
from tests.simulation.status_shards import check_status_shards
from tests.simulation.undo_requests import UndoChecker
from tests.simulation.violation import Violation

from amends.processors.model.config import BreakerConfig
from amends.processors.store import workflow_store
from amends.producers.execution import clock
from amends.producers.flows.child_workflows import ParentReference
from amends.producers.flows.lifecycle import Succeeded
from amends.producers.model.effects import Instant
from amends.schemas.facts import Snapshot, Timeout, TimeoutKind, UndoEvent, UndoStatus
from amends.schemas.rules.jobs import JOB_REMEMBERED_MS, PLAIN_REMEMBERED_MS

FAULT_PERIOD_MS = 40_000
AHEAD_MAX_MS = SETTLE_MS - LANDS_MAX_MS - LAG_MAX_MS
REST_MS = 600_000
"""After the last fault, all work must end within ten minutes of virtual time."""
LATE_REST_MS = 3 * REST_MS
"""With late requests, a recheck and the wait for an unanswered undo may each take another ten minutes."""


@dataclass(frozen=True, slots=True)
class Scenario:
    """The agents' scripts and the fault rates of a run."""

    scripts: tuple[Script, ...]
    mix: FaultMix
    faults: RandomFaults | FaultsAt
    resumes: float = 0.5


@dataclass(slots=True)
class RunResult:
    """How a run ended."""

    violations: list[Violation]
    timeline: list[str]
    events: int
    points: dict[str, int]
    phases: dict[str, str] = field(default_factory=dict)


FAMILIES: dict[str, Callable[..., FaultMix]] = {
    "mixed": FaultMix.mixed,
    "compensators": FaultMix.for_compensators,
    "agents": FaultMix.for_agents,
    "processors": FaultMix.for_processors,
}


LAYERS = {"savepoints": 0.4, "special tools": 0.4, "eviction": 0.4, "clock skew": 0.4, "children": 0.25, "limits": 0.2}
LAYERS |= {"deferred work": 0.2, "approvals": 0.15, "plans": 0.2, "detached": 0.3, "bulk rollbacks": 0.1}
LAYERS |= {"rebuilds": 0.1, "editing": 0.1, "retention": 0.1, "read failures": 0.1}
LAYERS |= {"policies": 0.25, "covering": 0.15, "agent undos": 0.15, "retry deadlines": 0.1, "covered dependencies": 0.7}
LAYERS |= {"slow lanes": 0.05, "child reports": 0.8, "hidden pending undos": 0.5, "abandoning": 0.25, "pausing": 0.3}
LAYERS |= {"stored": 0.3, "shards": 0.5, "acquiring": 0.4, "late requests": 0.2, "progress": 0.2}
LAYERS |= {"declared resources": 0.5, "short ids": 0.4, "retried jobs": 0.2}
LAYERS |= {"broken undos": 0.15, "retrying clients": 0.4, "continued jobs": 0.6, "kept turns": 0.5, "undo": 0.3}
LAYERS |= {"beside 0.5": 0.05, "compaction": 0.3, "remembered jobs": 0.5, "fail_on": 0.5, "queued jobs": 0.15}
LAYERS |= {"parallel calls": 0.3, "choices": 0.6, "transactions": 0.6, "lapses": 0.6, "older turns": 0.08}
LAYERS |= {"cut-off calls": 0.9, "defaults": 0.85}
LAYERS |= {"lagging checks": 0.3, "new ids": 0.2}
LAYERS |= {"long undos": 0.08}
LAYERS |= {"side by side": 0.9, "many calls": 0.05}
LAYERS |= {"silent turns": 0.5}
"""The features that a seed can add to its fault family, with their probabilities. They are drawn in this order.

Each layer then has its own random stream. A stream's label seeds it, so changing a label, even one that differs from
its layer's name, changes the runs of all regression seeds that use it.
"""
SINCE = {"editing": 2_000_000, "retention": 3_000_000, "read failures": 7_000_000}
SINCE |= dict.fromkeys(("policies", "covering", "agent undos", "retry deadlines"), 20_000_000)
SINCE |= dict.fromkeys(("covered dependencies", "slow lanes"), 100_000_000)
SINCE |= dict.fromkeys(("child reports", "hidden pending undos"), 100_700_000)
SINCE |= {"abandoning": 200_000_000, "pausing": 300_000_000}
SINCE |= dict.fromkeys(("stored", "shards"), 400_000_000)
SINCE |= {"acquiring": 500_000_000, "late requests": 1_000_000_000, "progress": 1_100_000_000}
SINCE |= dict.fromkeys(("declared resources", "short ids"), 1_200_000_000)
SINCE |= {"retried jobs": 1_300_000_000}
SINCE |= dict.fromkeys(("broken undos", "retrying clients", "continued jobs"), 3_000_000_000)
SINCE |= {"kept turns": 4_000_000_000, "undo": 5_000_000_000, "beside 0.5": 8_000_000_000}
SINCE |= dict.fromkeys(("compaction", "remembered jobs", "fail_on", "queued jobs", "parallel calls"), 9_000_000_000)
SINCE |= dict.fromkeys(("choices", "transactions", "lapses"), 10_000_000_000)
SINCE |= dict.fromkeys(("older turns", "cut-off calls"), 11_000_000_000)
SINCE |= {"defaults": 17_100_400_000}
SINCE |= dict.fromkeys(("side by side", "many calls"), 17_104_000_000)
SINCE |= dict.fromkeys(("lagging checks", "new ids", "long undos", "silent turns"), 19_000_000_000)
"""The first seed that can draw each layer.

Start a new layer above all regression seeds, so that they keep their runs.
"""
ALL_LAYERS_FROM = max(SINCE.values())
BESIDE_PROGRESS = {"savepoints", "children", "child reports", "detached", "plans", "acquiring", "limits", "slow lanes"}
BESIDE_PROGRESS |= {"clock skew", "rebuilds", "read failures", "stored", "shards", "declared resources", "short ids"}
BESIDE_PROGRESS |= {"retried jobs", "broken undos", "continued jobs", "beside 0.5", "compaction", "remembered jobs"}
BESIDE_PROGRESS |= {"fail_on", "queued jobs", "parallel calls", "choices", "transactions", "lapses", "cut-off calls"}
BESIDE_PROGRESS |= {"defaults", "side by side", "many calls"}
"""The layers that a run keeps if it must make progress. The others can give an operator a real decision."""
EXPIRY_INTERVAL_MS = 1_000
"""How often the ledger deletes expired records."""
COMPACTIONS = 4
REMEMBERED_GRACE_MS = 100_000
"""As the real hour does, this outlasts any pause between a job's lookup and its start."""
REDELIVERED_AFTER_MS = (150_000, 400_000)
"""A remembered job comes again after its grace period, and before or after its eviction."""


def draw_scenario(
    seed: int, *, family: str = "", layers: frozenset[str] | None = None, keeps_a1: bool = True
) -> tuple[Scenario, Random]:
    """Return a seed's scenario and random generator. `family` and `layers` override the seed's choices."""
    rng = FastRandom(seed)
    chosen = rng.choice(("mixed", "mixed", "compensators", "agents", "processors"))
    is_early_seed = layers is None and not family and seed < SINCE["beside 0.5"]
    if layers is None:
        on_top = Random(f"{seed} layers")
        may = [] if family else [layer for layer in LAYERS if seed >= SINCE.get(layer, 0)]
        layers = frozenset(layer for layer in may if on_top.random() < LAYERS[layer])
    if "progress" in layers:
        layers &= {"progress", *BESIDE_PROGRESS}
    family = family or chosen
    mix = FAMILIES[family](rng, keeps_a1=keeps_a1)
    if not keeps_a1:
        mix.operator_acts = 0.0  # an operator cannot decide correctly while a paused process may still send
    for_compensators = family == "compensators"
    count = 1 if for_compensators else rng.choice((1, 1, 1, 2))
    if "older turns" in layers:
        count = 2
        layers = (layers | {"undo", "declared resources"}) - {"short ids"}
        mix.keeps_later_turns = True
    if "long undos" in layers:
        count = 3
        layers |= {"undo"}
        mix.dying_callers = 0.7
    flow = Random(f"{seed} data flow")
    scripts = [script_of(f"w{number}", rng, flow, for_compensators=for_compensators) for number in range(count)]
    if "savepoints" in layers:
        back = Random(f"{seed} savepoints")
        scripts = [with_savepoints(script, back) for script in scripts]
    if "special tools" in layers:
        odd = Random(f"{seed} odd tools")
        scripts = [with_special_tools(script, odd) for script in scripts]
        mix.concurrent_writes = odd.choice((0.0, 0.5, 0.9))
    if "undo" in layers:
        consent = Random(f"{seed} undo")
        scripts = [with_consent(script, consent) for script in scripts]
        if "long undos" in layers:
            scripts = [as_lasting_turn(script) for script in scripts]
        mix.has_application = True
        mix.undoes_silent_turns = "silent turns" in layers
        mix.thread = "chat" if mix.keeps_later_turns or mix.dying_callers else consent.choice(("", "chat"))
        mix.concurrent_writes = consent.choice((0.0, 0.5))
        layers = (layers | {"shards"}) - {"retention"}  # lookups need a shard, and the ledger must outlast `undo_for`
        if mix.thread:  # only such a workflow names its thread
            layers |= {"abandoning"}
    if "eviction" in layers:
        late = Random(f"{seed} forgetting")
        mix.grace_ms = late.choice((200, 2_000, 10_000))
        mix.late_ms = (*mix.late_ms, 15_000, 30_000)
        mix.repeated = max(mix.repeated, late.choice((0.0, 0.05, 0.15)))
        mix.late_restarts = late.choice((0, 1, 2))
    if "clock skew" in layers:
        odd = Random(f"{seed} odd clocks")
        mix.skew_ms = odd.choice((500, 4_000, 45_000))
        mix.registry_reverts = odd.choice((0, 1, 3))
    if "deferred work" in layers:
        slow = Random(f"{seed} slow tools")
        scripts = [with_deferred_work(script, slow) for script in scripts]
        scripts = [
            with_hidden_pending_undos(script) if "hidden pending undos" in layers else script for script in scripts
        ]
        mix.later_dropped = slow.choice((0.0, 0.2))
        mix.callback_lost = slow.choice((0.0, 0.3, 1.0))
    if "approvals" in layers:
        asked = Random(f"{seed} approvals")
        scripts = [with_approvals(script, asked) for script in scripts]
        mix.approvals = asked.choice((0.5, 0.9, 1.0))
    if "retention" in layers:
        gone = Random(f"{seed} retention")
        mix.retention_ms = gone.choice((12_000, 16_000, 24_000))
        mix.grace_ms = min(mix.grace_ms, gone.choice((200, 2_000)))
        mix.skew_ms = min(mix.skew_ms, 500)  # a skew beyond the retention would make snapshots too late
        mix.rebuilds = max(mix.rebuilds, gone.choice((0, 1, 2)))
        mix.late_restarts = max(mix.late_restarts, gone.choice((0, 0, 1)))
        # Closed workflows get no snapshot, so a parent or operator can roll them back only within the retention.
        layers -= {"children", "bulk rollbacks", "queued jobs", "remembered jobs"}
    if "children" in layers:
        children_rng = Random(f"{seed} families")
        mix.partitions = children_rng.choice((1, 2, 2))
        scripts = [with_children(script, children_rng) for script in scripts]
    if "plans" in layers:
        again = Random(f"{seed} plans")
        scripts = [with_plans(script, again) for script in scripts]
    if "detached" in layers:
        independence = Random(f"{seed} standing alone")
        scripts = [with_detached_workflows(script, independence) for script in scripts]
    if "policies" in layers:
        rules = Random(f"{seed} policies")
        scripts = [with_policies(script, rules) for script in scripts]
    if "covering" in layers:
        carts = Random(f"{seed} covering")
        scripts = [
            with_covering(script, carts, keeps_dependencies="covered dependencies" in layers) for script in scripts
        ]
    if "agent undos" in layers:
        regrets = Random(f"{seed} taking back")
        scripts = [with_agent_undos(script, regrets) for script in scripts]
    if "abandoning" in layers:
        gives_up = Random(f"{seed} abandoning")
        scripts = [with_abandoning(script, gives_up) for script in scripts]
        mix.call_uncertain = max(mix.call_uncertain, gives_up.choice((0.2, 0.5)))
    if "bulk rollbacks" in layers:
        mix.bulk_rollbacks = Random(f"{seed} containing").choice((1, 1, 2))
    if "rebuilds" in layers:
        mix.rebuilds = Random(f"{seed} folding anew").choice((1, 1, 2))
    if "editing" in layers and keeps_a1:
        edits = Random(f"{seed} editing")
        mix.edits, mix.operator_acts = edits.choice((0.3, 0.7, 0.9)), 1.0
        mix.undo_refused, mix.undo_uncertain = edits.choice((0.4, 0.7)), edits.choice((0.0, 0.02, 0.1))
    if "read failures" in layers:
        mix.read_fails = Random(f"{seed} unread").choice((0.1, 0.3, 0.6))
    if "retry deadlines" in layers:
        hurry = Random(f"{seed} hurried undos")
        scripts = [with_retry_deadlines(script, hurry) for script in scripts]
    # A simulated retention ends before the first recheck, and release 0.5.0 has none.
    if "late requests" in layers and not mix.retention_ms and "beside 0.5" not in layers:
        overdue = Random(f"{seed} late requests")
        scripts = [with_late_requests(script, overdue) for script in scripts]
        mix.lands_late = overdue.choice((0.4, 0.8))
        mix.first_try_lands = 0.3 if "retrying clients" in layers else 0.0
        mix.pays_again = overdue.choice((0.3, 0.9))
        mix.call_uncertain = max(mix.call_uncertain, 0.3)
        mix.undo_uncertain = max(mix.undo_uncertain, overdue.choice((0.0, 0.3)))
    if "lagging checks" in layers:
        behind = Random(f"{seed} lagging checks")
        scripts = [misleading_checks.with_lagging_checks(script, behind) for script in scripts]
    if "new ids" in layers and layers.isdisjoint(misleading_checks.NOT_BESIDE_NEW_IDS):
        recreating = Random(f"{seed} new ids")
        scripts = [misleading_checks.with_new_ids(script, recreating) for script in scripts]
    if "progress" in layers:
        complete = Random(f"{seed} progress")
        scripts = [with_complete_contracts(script, complete) for script in scripts]
        mix.demands_progress = True
        down_at_ms = complete.randrange(10_000)
        mix.services_down_ms = range(down_at_ms, down_at_ms + complete.choice((0, 5_000, 30_000, 90_000)))
        mix.operator_acts = 0.0
    if "declared resources" in layers:
        scripts = [with_declared_resources(script) for script in scripts]
    if "short ids" in layers and "abandoning" not in layers:  # what builds on an abandoned call is inferred from ids
        spelling = Random(f"{seed} short ids")
        scripts = [with_short_ids(script, spelling) for script in scripts]
        mix.undo_refused = max(mix.undo_refused, 0.4)  # an undo can overtake only one that is retried
    if {"broken undos", "progress"} <= layers:
        scripts += broken_undos.draw_orders(Random(f"{seed} broken undos"))
        mix.budgets["breaker"] = broken_undos.BREAKER
        mix.services_down_ms = range(0)
        layers -= {"limits", "slow lanes", "retried jobs"}  # these have waits of their own
    elif "many calls" in layers:
        scripts.append(script_of_many_calls(Random(f"{seed} many calls")))
        layers -= {"retried jobs", "kept turns"}  # these can succeed, and the oracle tells a success's calls by tool
    mix.runs_side_by_side = "side by side" in layers
    if "limits" in layers:
        mix.budgets = _budgets(Random(f"{seed} budgets"))
    if "stored" in layers:
        mix.storage_full = Random(f"{seed} stored").choice((0.0, 0.0, 0.3))
    mix.is_beside_0_5 = "beside 0.5" in layers or (is_early_seed and not mix.lands_late)  # those seeds keep their runs
    if "parallel calls" in layers:
        together = Random(f"{seed} parallel calls")
        scripts = [with_parallel_calls(script, together) for script in scripts]
    if "queued jobs" in layers and not mix.is_beside_0_5 and "broken undos" not in layers:
        queued = Random(f"{seed} queued jobs")
        scripts = [with_queued_job(script, queued, is_complete=mix.demands_progress) for script in scripts]
        mix.partitions = max(mix.partitions, queued.choice((1, 2)))
        layers |= {"shards"}
    has_defaults = "defaults" in layers and not mix.is_beside_0_5
    if has_defaults:
        usual = Random(f"{seed} defaults")
        scripts = [with_defaults(script, usual) for script in scripts]
        layers |= {"cut-off calls"}  # only such an agent states its rules
        if usual.random() < 0.7:  # a protected agent has rules of its own for its id
            layers -= {"acquiring"}
        is_chat = mix.thread or {"kept turns", "abandoning"} <= layers
        if not (mix.retention_ms or is_chat or layers & {"acquiring", "retried jobs"}):
            mix.root_remember_ms = PLAIN_REMEMBERED_MS
            layers |= {"shards"}
        if not mix.retention_ms:
            layers |= {"remembered jobs"}
    if {"remembered jobs", "retried jobs"} <= layers and not mix.is_beside_0_5:
        mix.remember_for_ms = JOB_REMEMBERED_MS if has_defaults else REMEMBER_FOR_MS
        mix.grace_ms = REMEMBERED_GRACE_MS
        layers |= {"shards"}
    mix.fail_on = (Declined,) if "fail_on" in layers else ()
    mix.compacts = "compaction" in layers
    if "shards" in layers:
        mix.status_shards = Random(f"{seed} shards").choice((1, 3))
    mix.retries_jobs = "retried jobs" in layers
    if mix.retries_jobs and "continued jobs" in layers:
        mix.retry_within_ms = Random(f"{seed} continued jobs").choice((4_000, 30_000, 30_000))
        mix.chooses = "choices" in layers
        mix.has_transactions = "transactions" in layers
        mix.lapses = 0.6 if "lapses" in layers else 0.0
    mix.keeps_turns = {"kept turns", "abandoning"} <= layers and not mix.retries_jobs
    mix.finishes_calls = "cut-off calls" in layers and not mix.is_beside_0_5
    mix.pauses = "pausing" in layers
    mix.acquires = "acquiring" in layers
    if mix.acquires:  # a request that arrives again meets a live owner
        mix.late_restarts = max(mix.late_restarts, Random(f"{seed} acquiring").choice((0, 1, 2)))
    mix.children_notify = "child reports" in layers
    if "slow lanes" in layers:
        mix.budgets["lane_undos_per_minute"] = 40
    if seed >= SINCE["slow lanes"]:  # earlier seeds must keep their runs
        mix.held_longer_ms = 2 * mix.jitter_ms
    return Scenario(tuple(scripts), mix, RandomFaults(mix, rng), rng.choice((0.0, 0.5, 1.0))), rng


def _budgets(rng: Random) -> dict[str, Any]:
    """Draw the circuit breaker settings, and the concurrency and rate limits."""
    return {
        "breaker": BreakerConfig(rng.choice((0, 1, 1, 2)), rng.choice((300, 1_500, 8_000)), 20_000, 3_000),
        "tool_undos_max": rng.choice((1, 2, 1_000)),
        "lane_undos_max": rng.choice((1, 1, 2, 1_000)),
        "tool_undos_per_minute": rng.choice((None, None, 30)),
    }


@dataclass(eq=False)
class PartitionProcesses:
    """The processors of one partition, and the compensators that serve its share of the lane."""

    number: int
    processors: list[ProcessorProcess]
    owner: ProcessorProcess
    lane: Lane
    workers: list[CompensatorProcess]


class Run:
    """All the processes and state of one run."""

    def __init__(self, scenario: Scenario, rng: Random, *, trace: bool) -> None:
        self.scenario = scenario
        self.rng = rng
        self.timeline: list[str] = []
        self._trace = trace
        self.schedule = Schedule(scenario.faults, self._log, is_tracing=trace)
        scripts = all_scripts(scenario.scripts)
        tools = [tool for script in scripts for tool in script.tools]
        self.pipeline = Pipeline(self.schedule, scenario.mix, rng, tools, scenario.faults.fault_counter)
        self.schedule.on_kill = self._killed
        self.schedule.on_freeze = self._frozen
        self.knowledge_by_id = {script.workflow_id: AgentKnowledge() for script in scripts}
        self.agents: list[AgentProcess] = []
        self.groups = [self._new_group(number) for number in range(scenario.mix.partitions)]
        self.operator = Operator(self.pipeline, self.knowledge_by_id)
        self.bulk_operator: BulkRollbackOperator | None = None
        self.pausing_operator: PausingOperator | None = None
        self.application = Application(self.pipeline, scenario.scripts, partial(self._begin, resumes=True), self.agents)
        self._names = 10
        jobs = [script.workflow_id for script in scenario.scripts if scenario.mix.retries_jobs]
        start = partial(self._begin, resumes=False)
        self.queues = {id: JobQueue(self.pipeline, self.knowledge_by_id[id], start) for id in jobs}

    def play(self) -> RunResult:
        """Run to the end, and check the guarantees."""
        is_stored = self.scenario.mix.storage_full is not None
        # Closed runs are stored at once, and as real bytes, which `shared_decoding` would not make.
        keeping = patch.multiple(workflow_store, HOT_MAX=0, RESTORE_BATCH=1) if is_stored else shared_decoding()
        with virtual_clock(lambda: self.schedule.now_ms), keeping:
            for group in self.groups:
                group.owner.take()
                group.workers[0].take()
            for script in self.scenario.scripts:
                self.schedule.after(
                    script.starts_after_ms + (self.rng.randint(1, 200) if self.scenario.mix.slow else 1),
                    partial(self._begin, script, resumes=False),
                )
            self._schedule_faults()
            start_ms = self.schedule.now_ms
            faults_end_ms = start_ms + FAULT_PERIOD_MS
            self.schedule.run(None if self._is_random else self._at_rest, faults_end_ms)
            self._stop_faults()
            rest = self._settle()
            cases = self._read_ledger()
            violations = self._replay_ledger(cases, rest)
            points = dict(getattr(self.scenario.faults, "counts", {}))
            violations += self._judge_from_outside(rest)
            if rest and self.scenario.mix.keeps_a1:
                for case in self._read_ledger() if self.pipeline.diary.open_at_rest else cases:
                    violations += check_leftovers(case, self.pipeline.world, self.pipeline.diary.accepted)
                    if self.pipeline.diary.open_at_rest and not self.scenario.mix.is_beside_0_5:
                        violations += check_first_tries(case, self.pipeline.world)
            return RunResult(violations, self.timeline, self.schedule.events, points)

    def _settle(self, at_least_ms: int = 0) -> bool:
        """Run until all work has ended, and return whether it has done so in time."""
        schedule = self.schedule
        if at_least_ms:
            schedule.after(at_least_ms, lambda: None)
            schedule.run(None, schedule.now_ms + at_least_ms)
        rest_ms = REST_MS if self.scenario.mix.is_beside_0_5 else LATE_REST_MS
        return schedule.run(self._at_rest, schedule.now_ms + rest_ms)

    @property
    def _is_random(self) -> bool:
        return isinstance(self.scenario.faults, RandomFaults)

    def _log(self, now_ms: int, who: str, what: str) -> None:
        if self._trace:
            self.timeline.append(f"{now_ms - 1_000_000:>8} {who:<14} {what}")

    # --- processes ----------------------------------------------------------------------------------------------------

    def _new_group(self, number: int) -> PartitionProcesses:
        processors = [self._processor(2 * number + n, number) for n in range(2)]
        lane = Lane(number)
        workers = [self._worker(2 * number + n, lane) for n in range(2)]
        return PartitionProcesses(number, processors, processors[0], lane, workers)

    def _processor(self, number: int, partition: int) -> ProcessorProcess:
        process = ProcessorProcess(self.pipeline, f"processor-{number}", partition)
        process.refused = lambda: self.schedule.after(SESSION_MS // 2, lambda: self._rejoin(process))
        return process

    def _rejoin(self, process: ProcessorProcess) -> None:
        """Give the partition back to its assigned processor, after a delayed zombie has fenced that one off."""
        if self.groups[process.number].owner is process and process.alive and not process.owns():
            process.take()

    def _worker(self, number: int, lane: Lane) -> CompensatorProcess:
        return CompensatorProcess(self.pipeline, lane, f"compensator-{number}")

    def _agent(
        self,
        script: Script,
        parent: ParentReference | None = None,
        independence: Independence | None = None,
        *,
        resumes: bool,
    ) -> AgentProcess:
        name = f"agent-{script.workflow_id}-{len(self.agents)}"
        knowledge = self.knowledge_by_id[script.workflow_id]
        let_effect_lapse(self.pipeline, script, self.agents)
        agent = AgentProcess(self.pipeline, script, knowledge, name, parent, independence, resumes=resumes)
        agent.begin_child = self._child
        agent.queue_job = self._queue_job
        agent.on_over = self._over
        knowledge.processes += 1
        self.agents.append(agent)
        agent.start()
        return agent

    def _begin(self, script: Script, *, resumes: bool) -> None:
        self._agent(script, resumes=resumes)

    def _child(self, child: Child, parent: ParentReference) -> AgentProcess:
        """Start a child's agent, which resumes the workflow if it was started before."""
        resumes = self.knowledge_by_id[child.script.workflow_id].processes > 0
        return self._agent(child.script, parent, child.independence, resumes=resumes)

    def _queue_job(self, template: Script, parent: ParentReference, name: str) -> None:
        """Queue a job that is named after its call's effect. A repeat of that call delivers it again."""
        job = replace(template, workflow_id=f"{template.workflow_id}-{name}")
        knowledge = self.knowledge_by_id.setdefault(job.workflow_id, AgentKnowledge())
        start = partial(self._agent, parent=parent, resumes=False)
        queue = self.queues.setdefault(job.workflow_id, JobQueue(self.pipeline, knowledge, start))
        queue.send(job, start)

    def _again(self, process: AgentProcess, script: Script | None = None) -> None:
        self._agent(script or process.script, process.parent, process.independence, resumes=True)

    def _over(self, process: AgentProcess) -> None:
        """Start the successor of an agent that ended without success, if its script has one."""
        script, ends = process.script, self.knowledge_by_id[process.script.workflow_id].ends
        self._retry_job(script)
        if not script.successors or (ends and isinstance(ends[-1][1], Succeeded)):
            return
        left = script.successors - 1
        successor = replace(script, successors=left, fails_at_the_end=script.fails_at_the_end and left > 0)
        self.schedule.after(self.rng.choice((100, 3_000, 9_000)), partial(self._again, process, successor))

    def _retry_job(self, script: Script) -> None:
        if script.workflow_id in self.queues:
            self.queues[script.workflow_id].retry(script)

    def _killed(self, process: Process) -> None:
        if isinstance(process, AgentProcess):
            self._retry_job(process.script)
            self.knowledge_by_id[process.script.workflow_id].disturbed = True
            if self.rng.random() < self.scenario.resumes:
                self.schedule.after(self.rng.choice((100, 3_000, 9_000)), lambda: self._again(process))
        else:
            self.schedule.after(SESSION_MS, self._heal)

    def _frozen(self, process: Process, duration_ms: int) -> None:
        if isinstance(process, AgentProcess):
            self.knowledge_by_id[process.script.workflow_id].disturbed = True
        noticed_ms = self.rng.choice((20, 300, SESSION_MS))  # its last heartbeat may already be old
        if not isinstance(process, AgentProcess) and duration_ms > noticed_ms:
            self.schedule.after(noticed_ms, lambda: self._fail_over(process))
        if isinstance(process, AgentProcess) and duration_ms > 2_000 and self.rng.random() < self.scenario.resumes / 2:
            self.schedule.after(1_000, lambda: self._again(process))

    def _fail_over(self, process: Process) -> None:
        """Fail over from a paused process, which becomes a zombie."""
        if isinstance(process, ProcessorProcess):
            group = self.groups[process.number]
            if group.owner is process and process.alive:
                self._new_owner(group)
        elif isinstance(process, CompensatorProcess) and process.lane.owner is process:
            self._new_worker(self.groups[process.lane.partition])

    def _heal(self) -> None:
        """Reassign the partitions and lanes of dead processes."""
        for group in self.groups:
            if not group.owner.alive:
                self._new_owner(group)
            if group.lane.owner is None or not group.lane.owner.alive:
                self._new_worker(group)

    def _new_owner(self, group: PartitionProcesses) -> None:
        others = [
            p
            for p in group.processors
            if p is not group.owner and p.alive and p.frozen_until_ms <= self.schedule.now_ms
        ]
        if not others:
            self._names += 1
            others = [self._processor(self._names, group.number)]
            group.processors.append(others[0])
        group.owner = others[0]
        self.schedule.log(group.owner.name, "takes the partition")
        group.owner.take()

    def _rebuild_state(self, group: PartitionProcesses) -> None:
        """Stop a partition's processors and rebuild its state from the ledger, as `--refold` does."""
        for processor in group.processors:
            processor.alive = False
        self.pipeline.diary.rebuilt_ms = self.schedule.now_ms
        self._note_skipped_undos(group.number)
        self.schedule.log("operator", f"rebuilds the state of partition {group.number}")
        self.pipeline.broker.discard_state(self.pipeline.topics, group.number)
        self._new_owner(group)

    def _note_skipped_undos(self, partition: int) -> None:
        """Note the undo failures that a rebuild hides from the circuit breakers, although the ledger still has them.

        A workflow whose start has expired is loaded from its snapshot, and the events before that are not replayed.
        """
        broker, ledger, diary = self.pipeline.broker, self.pipeline.topics.ledger, self.pipeline.diary
        start, records = broker.start(ledger, partition), broker.whole(ledger, partition)
        truncated = {record.key for record in records if record.offset < start}
        events = [(record, decoded(record.value)) for record in records if record.key in truncated and record.value]
        snapshots = [(record.key, event) for record, event in events if isinstance(event, Snapshot)]
        included = {key: each.folded_to for key, each in snapshots if each.workflow_offset < start}
        for record, event in events:
            is_failure = isinstance(event, UndoEvent) and event.status in (UndoStatus.FAILED, UndoStatus.UNKNOWN)
            is_lost_lease = isinstance(event, Timeout) and event.kind is TimeoutKind.UNDO
            if (is_failure or is_lost_lease) and start <= record.offset <= included.get(record.key, -1):
                diary.skipped_undo_ms = max(diary.skipped_undo_ms, record.appended_at_ms)

    def _new_worker(self, group: PartitionProcesses) -> None:
        others = [
            w
            for w in group.workers
            if w is not group.lane.owner and w.alive and w.frozen_until_ms <= self.schedule.now_ms
        ]
        if not others:
            self._names += 1
            others = [self._worker(self._names, group.lane)]
            group.workers.append(others[0])
        self.schedule.log(others[0].name, "takes the lane")
        others[0].take()

    # --- faults and recovery ------------------------------------------------------------------------------------------

    def _schedule_faults(self) -> None:
        mix = self.scenario.mix
        for _ in range(mix.flushes):
            self.schedule.after(self._sometime_ms(), self._flush)
        for _ in range(mix.registry_reverts):
            self.schedule.after(self._sometime_ms(), self._remember_registry)
        for script in self.scenario.scripts if mix.remember_for_ms else ():
            delay_ms = self.rng.choice(REDELIVERED_AFTER_MS)
            self.schedule.after(delay_ms - SESSION_MS, partial(self._new_owner, self.rng.choice(self.groups)))
            self.queues[script.workflow_id].redeliver(script, delay_ms)
        for _ in range(mix.late_restarts):
            script, resumes = self.rng.choice(self.scenario.scripts), self.rng.random() < 0.5
            again = partial(self._begin, script, resumes=resumes)
            self.schedule.after(self.rng.randint(2_000, FAULT_PERIOD_MS - 1_000), again)
        if mix.skew_ms:
            self._skew_clocks()
        for _ in range(mix.rebalances):
            group = self.groups[0] if len(self.groups) == 1 else self.rng.choice(self.groups)
            self.schedule.after(self._sometime_ms(), partial(self._new_worker, group))
            self.schedule.after(self._sometime_ms(), partial(self._new_owner, group))
        for _ in range(mix.rebuilds):
            self.schedule.after(self._sometime_ms(), partial(self._rebuild_state, self.rng.choice(self.groups)))
        for _ in range(mix.outages):
            self.schedule.after(self._sometime_ms(), self._outage)
        for _ in range(COMPACTIONS * mix.compacts):
            self.schedule.after(self._sometime_ms(), self._compact)
        if mix.retention_ms:
            for group in self.groups:
                self._expire_records(group, [])
        if self.rng.random() < mix.operator_acts:
            self.operator.start()
        if mix.approvals:
            Approver(self.pipeline, Random(self.rng.random())).start()
        if mix.bulk_rollbacks:
            self.bulk_operator = BulkRollbackOperator(self.pipeline, Random(self.rng.random()))
            self.bulk_operator.start(mix.bulk_rollbacks)
        if mix.pauses:
            self.pausing_operator = PausingOperator(self.pipeline, Random(self.rng.random()))
            self.pausing_operator.start()
        if mix.has_application:
            self.application.start()
        if mix.concurrent_writes:
            others = ConcurrentWriter(self.pipeline, mix.concurrent_writes)
            others.start()

    def _sometime_ms(self) -> int:
        """Draw a time for a fault, favouring the start of the run, when most work happens."""
        return self.rng.randint(0, self.rng.choice((100, 1_000, 5_000, FAULT_PERIOD_MS)))

    def _outage(self) -> None:
        """Make the ledger unavailable for a while. Writers and the processor wait for it."""
        length_ms = self.rng.choice((500, 4_000, 7_500, 7_500, 20_000))
        self.schedule.log("ledger", f"is unavailable for {length_ms} ms")
        self.pipeline.outage_until_ms = max(self.pipeline.outage_until_ms, self.schedule.now_ms + length_ms)

    def _compact(self) -> None:
        self.schedule.log("kafka", "compacts its topics")
        topics = self.pipeline.topics
        for topic in (topics.changelog(), topics.workflows, topics.incidents):
            self.pipeline.broker.compact(topic)

    def _flush(self) -> None:
        self.schedule.log("redis", "is flushed")
        self.pipeline.registry.flush()

    def _expire_records(self, group: PartitionProcesses, kept: list[int]) -> None:
        """Delete expired ledger records, but only after a processor has worked for half a retention since committing
        them.

        A real deployment must choose its retention so that this holds.
        """
        broker, ledger, schedule = self.pipeline.broker, self.pipeline.topics.ledger, self.schedule
        retention_ms = self.scenario.mix.retention_ms
        now = broker.committed(GROUP, ledger, group.number) or 0
        if group.owner.is_at_work():
            kept.append(now)
        looks = retention_ms // 2 // EXPIRY_INTERVAL_MS
        if len(kept) > looks:
            old = broker.offset_at(ledger, group.number, schedule.now_ms - retention_ms)
            start, before = broker.start(ledger, group.number), min(old, now, *kept[-looks - 1 :])
            if before > start:
                broker.forget(ledger, group.number, before)
                schedule.log(self.pipeline.ledger_name(group.number), f"deletes the records before offset {before}")
        schedule.after(EXPIRY_INTERVAL_MS, partial(self._expire_records, group, kept))

    def _remember_registry(self) -> None:
        """Keep a copy of the registry, and bring it back later: a failover to a replica that lags."""
        entries = dict(self.pipeline.registry._entries)
        later_ms = self.rng.choice((5, 200, 3_000))
        self.schedule.after(later_ms, lambda: self._roll_back(entries))

    def _roll_back(self, entries: dict[str, Any]) -> None:
        self.schedule.log("redis", "falls back to an older state")
        self.pipeline.registry._entries = entries

    def _skew_clocks(self) -> None:
        """Make the processors' clocks jump from time to time.

        A probe is timed by that clock, so it may lead by no more than the margin in `settle_ms`.
        """
        skew_ms = self.scenario.mix.skew_ms
        for processor in self._processors():
            processor.skew_ms = (
                0 if self.pipeline.faults_stopped else self.rng.randint(-skew_ms, min(skew_ms, AHEAD_MAX_MS))
            )
        if not self.pipeline.faults_stopped:
            self.schedule.after(self.rng.randint(50, 15_000), self._skew_clocks)

    def _stop_faults(self) -> None:
        self.pipeline.faults_stopped = True
        self.scenario.faults.stopped = True
        for processor in self._processors():
            processor.skew_ms = 0
        self._heal()

    def _processors(self) -> list[ProcessorProcess]:
        return [processor for group in self.groups for processor in group.processors]

    def _at_rest(self) -> bool:
        if self.schedule.now_ms < self.pipeline.slow_service.busy_until_ms:
            return False
        for group in self.groups:
            if not group.owner.idle():
                return False
        if any(agent.alive and not agent.over for agent in self.agents) or len(self.agents) < len(
            self.scenario.scripts
        ):
            return False
        if self.application.is_busy() or any(queue.is_busy() for queue in self.queues.values()):
            return False
        if self.operator.is_busy():
            return False
        if self.bulk_operator is not None and self.bulk_operator.is_busy():
            return False
        if self.pausing_operator is not None and self.pausing_operator.is_busy():
            return False
        workers = [(w, w is group.lane.owner) for group in self.groups for w in group.workers]
        if any(w.alive and not w.idle() for w, owns in workers if owns or w.running()):
            return False
        end = self.pipeline.broker.end
        ledger = self.pipeline.topics.ledger
        return all(s.owner.partition().applied_to == end(ledger, s.number) - 1 for s in self.groups)

    # --- the two judges -----------------------------------------------------------------------------------------------

    def _judge_from_outside(self, rest: bool) -> list[Violation]:
        """Let an operator decide every open incident, and then give the books to the oracle."""
        pipeline, mix, diary = self.pipeline, self.scenario.mix, self.pipeline.diary
        diary.rest_ms = self.schedule.now_ms
        diary.open_at_rest = read_open_incidents(pipeline)
        diary.shown_at_rest = read_statuses(pipeline)
        if rest and mix.keeps_a1:  # otherwise a frozen process could still send what the operator has ruled out
            lost_at_ms = diary.rebuilt_ms - mix.retention_ms if mix.retention_ms else 0
            lost_at_ms = max(lost_at_ms, diary.skipped_undo_ms + 1)
            operator = LastOperator(pipeline, Random(self.rng.random()), self._settle, breakers_lost_at_ms=lost_at_ms)
            rest = operator.decide_all()
        diary.open_at_end = read_open_incidents(pipeline)
        diary.incidents = [decoded(it.value) for it in pipeline.list_records(pipeline.topics.incidents) if it.value]
        diary.shown = read_statuses(pipeline)
        diary.rollback_ms = read_rollback_times(pipeline)
        diary.waiting_ms = read_waiting_times(pipeline)
        diary.commit_reported_ms = read_commit_report_times(pipeline)
        jobs = frozenset(script.workflow_id for script in self.scenario.scripts if mix.retries_jobs)
        setup = Setup(
            tools=pipeline.tools,
            keeps_a1=mix.keeps_a1,
            ledger_expires=mix.retention_ms > 0,
            keeps_turns=mix.keeps_turns,
            finishes_calls=mix.finishes_calls,
            retried_jobs=jobs,
            remembered_jobs=jobs if mix.remember_for_ms else frozenset(),
            demands_progress=mix.demands_progress,
        )
        violations = judge(pipeline.world, diary, setup)
        violations += check_dead_letters(pipeline.list_records(pipeline.topics.ledger_dead_letters))
        if not rest:
            violations.append(Violation(6, "the system is still busy long after the last fault", is_from_oracle=True))
        return violations

    def _read_ledger(self) -> list[Case]:
        pipeline = self.pipeline
        ledgers = (pipeline.broker.whole(pipeline.topics.ledger, group.number) for group in self.groups)
        return [Case(ledger, pipeline.config, pipeline.world.reached, number) for number, ledger in enumerate(ledgers)]

    def _replay_ledger(self, cases: list[Case], rest: bool) -> list[Violation]:
        """Check the rules that the books do not show, such as the order of undos, policies and stored state."""
        pipeline, mix = self.pipeline, self.scenario.mix
        outages_ms = find_reported_outages(pipeline)
        for case in cases:
            case.has_late_requests = not mix.is_beside_0_5
            case.outages_ms = outages_ms
        knowledge_by_id: list[dict[str, AgentKnowledge]] = [{} for _ in self.groups]
        for workflow_id, knowledge in self.knowledge_by_id.items():
            knowledge_by_id[pipeline.partition_of(workflow_id)][workflow_id] = knowledge
        if mix.retention_ms and rest:
            for group, case, partition_knowledge in zip(self.groups, cases, knowledge_by_id, strict=True):
                case.unrecoverable_runs = unrecoverable_runs(
                    case, group.owner.partition(), pipeline.config, partition_knowledge
                )
        violations = check_guarantees(pipeline.world, cases, knowledge_by_id, keeps_a1=mix.keeps_a1)
        violations.extend(check_child_workflows(pipeline.world, cases, pipeline.partition_of))
        for group, case, partition_knowledge in zip(self.groups, cases, knowledge_by_id, strict=True):
            violations.extend(check_policies(case, partition_knowledge))
            if not mix.is_beside_0_5:
                violations.extend(check_late_requests(case, pipeline.world, partition_knowledge))
            for workflow_id in partition_knowledge if mix.retries_jobs and mix.keeps_a1 else ():
                violations.extend(check_retries(case, pipeline.world, workflow_id, mix.grace_ms))
            if mix.pauses:
                violations.extend(check_pauses(case.ledger, pipeline.world.reached))
            if not (mix.ack_lost or mix.write_refused or pipeline.had_uneven_outage):  # these can lose heartbeats
                violations.extend(check_live_agents(case, partition_knowledge))
            if "processor" not in mix.roles and not mix.rebalances and not mix.rebuilds:
                violations.extend(check_concurrency_limits(case, pipeline.config))
            if rest:
                gone = bool(mix.retention_ms)
                violations.extend(check_processor_state(case, group.owner.partition(), partition_knowledge, gone=gone))
            if mix.retention_ms:
                start = pipeline.broker.start(pipeline.topics.ledger, group.number)
                violations.extend(check_replay_after_expiry(case, start, pipeline.config, partition_knowledge))
        undos = UndoChecker(pipeline, cases, self.application, self.scenario.scripts)
        violations.extend(undos.violations())
        if rest:
            violations.extend(undos.list_unfinished())
        if mix.status_shards:
            violations.extend(check_status_shards(pipeline))
        if mix.demands_progress and mix.keeps_a1:
            violations.extend(check_progress(pipeline))
        return violations


@contextmanager
def virtual_clock(now_ms: Callable[[], int]) -> Iterator[None]:
    """Let the producers' two clocks show virtual time."""
    before = (clock.elapsed_ms, clock.wall_ms, clock.now)
    clock.elapsed_ms = now_ms
    clock.wall_ms = now_ms
    clock.now = lambda: Instant(now_ms(), now_ms())
    try:
        yield
    finally:
        clock.elapsed_ms, clock.wall_ms, clock.now = before


def play(
    seed: int,
    *,
    family: str = "",
    layers: frozenset[str] | None = None,
    trace: bool = False,
    keeps_a1: bool = True,
) -> RunResult:
    """Play the run of a seed."""
    scenario, rng = draw_scenario(seed, family=family, layers=layers, keeps_a1=keeps_a1)
    return Run(scenario, rng, trace=trace).play()

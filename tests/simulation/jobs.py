"""A queue that retries jobs under their ids, and the check that no retry overlaps earlier effects."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from functools import partial
from itertools import pairwise

from tests.simulation.agent_behaviour import AgentKnowledge
from tests.simulation.external_services import World
from tests.simulation.invariants import JITTER_MS, gone_at_ms
from tests.simulation.ledger_history import Case
from tests.simulation.pipeline import Pipeline
from tests.simulation.scripts import Script
from tests.simulation.violation import Violation

from amends.producers.flows.lifecycle import Succeeded
from amends.tools.errors import AlreadyEnded, LedgerUnavailable

CALM_DELIVERIES_MAX = 6
"""How often a job is delivered after the last fault, before the queue gives up.

A run that demands progress does not count the deliveries that find the job's rollback still waiting.
"""


class JobQueue:
    """Delivers a job until it has ended, and sometimes to two workers at once."""

    def __init__(self, pipeline: Pipeline, knowledge: AgentKnowledge, start: Callable[[Script], object]) -> None:
        self.is_waiting = False
        self._redelivers_at_ms = 0
        self._pipeline = pipeline
        self._knowledge = knowledge
        self._start = start
        self._calm_deliveries = 0

    def is_busy(self) -> bool:
        return self.is_waiting or self._pipeline.schedule.now_ms <= self._redelivers_at_ms

    def redeliver(self, script: Script, after_ms: int) -> None:
        """Deliver the job once more, whatever has become of it, as after a reset of the queue's offsets."""
        self._redelivers_at_ms = self._pipeline.schedule.now_ms + after_ms
        self._pipeline.schedule.after(after_ms, partial(self._start, script))

    def send(self, script: Script, start: Callable[[Script], object]) -> None:
        """Deliver a message of its own, whose retries replace those of earlier ones."""
        self._start = start
        self.is_waiting = True
        self._pipeline.schedule.after(self._pipeline.rng.choice((1, 100, 3_000)), partial(self._deliver, script))

    def retry(self, script: Script) -> None:
        """Schedule the next delivery, after a worker has ended or died."""
        has_ended = any(isinstance(end, Succeeded | AlreadyEnded) for _, end in self._knowledge.ends)
        if has_ended or self.is_waiting or self._calm_deliveries >= CALM_DELIVERIES_MAX:
            return
        self.is_waiting = True
        pipeline = self._pipeline
        delay_ms = 9_000 if pipeline.faults_stopped else pipeline.rng.choice((1, 100, 3_000, 9_000))
        pipeline.schedule.after(delay_ms, partial(self._deliver, script))

    def _deliver(self, script: Script) -> None:
        self.is_waiting = False
        is_calm = self._pipeline.faults_stopped and not self._pipeline.are_services_down()
        was_told_to_wait = any(isinstance(end, LedgerUnavailable) for _, end in self._knowledge.ends[-1:])
        self._calm_deliveries += is_calm and not (was_told_to_wait and self._pipeline.mix.demands_progress)
        script = replace(script, fails_at_the_end=self._pipeline.happens(0.3))
        for _ in range(self._pipeline.rng.choice((1, 2))):
            self._start(script)


def check_retries(case: Case, world: World, workflow_id: str, grace_ms: int) -> list[Violation]:
    """Check that the services held no effect of a job's run when its retry began.

    The exceptions are a request that lands late, and a call that a frozen agent starts after the retry.
    """
    violations = []
    for earlier, retry in pairwise(run for run in case.runs(workflow_id) if run.header.scope):
        start = case.ledger[retry.header.started_offset]
        if start.appended_at_ms > earlier.header.started_at_ms + grace_ms:
            continue  # the grace period may have freed the id
        for effect in world.effects:
            step_id, sent_at = case.attempted.get(effect.attempt, ("", 0))
            if earlier.find(step_id) is None or sent_at > start.offset or effect.attempt in world.late_senders:
                continue
            retried_ms = start.appended_at_ms + JITTER_MS
            if world.was_restored_past(effect, retried_ms):
                continue  # the undo of a parallel write has removed this one too
            gone_ms = gone_at_ms(case, world, earlier, effect)
            if gone_ms is None or gone_ms > retried_ms:
                violations.append(Violation(4, f"{workflow_id} was retried while effect {effect.number} remained"))
    return violations

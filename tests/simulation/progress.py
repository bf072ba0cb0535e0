"""Checks that amends finishes its work without an operator whenever it can.

The other checks accept an incident as the end of any effect, so an engine that undid nothing would pass them. This one
applies to runs with the layer "progress": every contract is complete, every fault is transient, the services are
honest, and there is no other writer and no operator. The services may be down for longer than an undo's attempts
last. Such a run must end with no open incident, and the services must hold no effect of work that has failed. A job
that a queue retries must succeed once, and a healthy undo must not wait long behind `broken_undos`.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from tests.simulation.broken_undos import CALM_FROM_MS, HEALTHY_WAIT_MAX_MS, is_healthy
from tests.simulation.decoding import decoded
from tests.simulation.invariants import NO_PROGRESS, Violation
from tests.simulation.ledger_history import Case
from tests.simulation.pipeline import Pipeline

from amends.console.views.read_model import LatestByKey
from amends.schemas.commands import Incident, IncidentState, Phase
from amends.schemas.keys import is_attempt_of
from amends.schemas.rules.incident_decisions import BREAKER_OPEN


def check_progress(pipeline: Pipeline, cases: Sequence[Case], jobs: Iterable[str]) -> list[Violation]:
    """Return the incidents that no operator should have to see, and the effects that should have been undone."""
    violations = [
        Violation(NO_PROGRESS, f"{incident.kind} needs an operator: {incident.summary}")
        for incident in _list_open_incidents(pipeline)
        if not _reports_skipped_rollback(incident) and not _reports_second_worker(pipeline, cases, incident)
    ]
    for case in cases:
        for effect in pipeline.world.effects:
            step_id = case.steps.get(effect.reference)
            if step_id is not None and effect.remains and case.is_rolled_back(case.workflow_of(step_id), step_id):
                violations.append(Violation(NO_PROGRESS, f"effect {effect.number} of {effect.tool} was never undone"))
    for effect in filter(is_healthy, pipeline.world.effects):
        due_ms = max(effect.landed_at_ms, pipeline.began_ms + CALM_FROM_MS)
        if effect.undone and (waited_ms := effect.undone[0].at_ms - due_ms) > HEALTHY_WAIT_MAX_MS:
            violations.append(
                Violation(NO_PROGRESS, f"the healthy undo of effect {effect.number} waited {waited_ms} ms")
            )
    for job in jobs:
        phases = [run.header.phase for run in cases[pipeline.partition_of(job)].runs(job)]
        if phases.count(Phase.SUCCEEDED) != 1:
            violations.append(Violation(NO_PROGRESS, f"the runs of job {job} ended as {', '.join(phases)}"))
    return violations


def _reports_skipped_rollback(incident: Incident) -> bool:
    """Whether one worker has succeeded with calls that another worker of its job then wanted to roll back."""
    return incident.kind == "failed_after_success" and "changed its mind" in incident.detail


def _reports_second_worker(pipeline: Pipeline, cases: Sequence[Case], incident: Incident) -> bool:
    """Whether one worker has made a call after the success of another, which had resumed its workflow."""
    if incident.kind != "effect_after_success":
        return False
    workflow = cases[pipeline.partition_of(incident.workflow_id)].workflow_of(incident.step_id)
    is_shared = bool(workflow.header.resumptions) and not workflow.header.retry_within_ms  # a job has only one owner
    return is_shared and not is_attempt_of(workflow.find(incident.step_id).attempts[-1].name, workflow.header.instance)


def find_reported_outages(pipeline: Pipeline) -> dict[str, int]:
    """Return when operators were first told of each tool's outage."""
    found: dict[str, int] = {}
    for partition in range(pipeline.mix.partitions):
        for record in pipeline.broker.whole(pipeline.topics.incidents, partition):
            if record.value and (incident := decoded(record.value)).kind == BREAKER_OPEN:
                found.setdefault(incident.tool_name, incident.opened_at_ms)
    return found


def _list_open_incidents(pipeline: Pipeline) -> list[Incident]:
    """Return the incidents that an operator's console would show as open."""
    table = LatestByKey(Incident)
    for partition in range(pipeline.mix.partitions):
        for record in pipeline.broker.read(pipeline.topics.incidents, partition):
            table.apply_record(record)
    return [incident for incident in table.rows() if incident.state is IncidentState.OPEN]

"""Checks that amends finishes its work without an operator whenever it can.

The other checks accept an incident as the end of any effect, so an engine that undid nothing would pass them. This one
applies to runs with the layer "progress": every contract is complete, every fault is transient, the services are
honest, and there is no other writer and no operator. Such a run must end with no open incident, and the services must
hold no effect of work that has failed. A job that a queue retries must succeed once.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from tests.simulation.invariants import NO_PROGRESS, Violation
from tests.simulation.ledger_history import Case
from tests.simulation.pipeline import Pipeline

from amends.console.views.read_model import LatestByKey
from amends.schemas.commands import Incident, IncidentState, Phase

EXCEPTIONS = {
    "undo_failed": "an undo that is safe to repeat is abandoned when its attempts are used up",
    "unknown": "a probe is not asked again when its attempts are used up",
    "child_waits": "the parent of a workflow with one of those incidents gets an incident of its own",
    "breaker_open": "a circuit breaker stays open if no undo is left to try",
}
"""The kinds of incident that such a run may still leave open, each with the fault in amends that causes it."""


def check_progress(pipeline: Pipeline, cases: Sequence[Case], jobs: Iterable[str]) -> list[Violation]:
    """Return the incidents that no operator should have to see, and the effects that should have been undone."""
    violations = []
    excused_steps = set()
    for incident in _list_open_incidents(pipeline):
        if _is_excused(incident, pipeline, cases[incident.partition]):
            excused_steps.add(incident.step_id)
        else:
            violations.append(Violation(NO_PROGRESS, f"{incident.kind} needs an operator: {incident.summary}"))
    for case in cases:
        for effect in pipeline.world.effects:
            step_id = case.steps.get(effect.reference)
            if step_id is None or step_id in excused_steps or not effect.remains:
                continue
            if case.is_rolled_back(case.workflow_of(step_id), step_id):
                violations.append(Violation(NO_PROGRESS, f"effect {effect.number} of {effect.tool} was never undone"))
    for job in () if excused_steps else jobs:
        phases = [run.header.phase for run in cases[pipeline.partition_of(job)].runs(job)]
        if phases.count(Phase.SUCCEEDED) != 1:
            violations.append(Violation(NO_PROGRESS, f"the runs of job {job} ended as {', '.join(phases)}"))
    return violations


def _is_excused(incident: Incident, pipeline: Pipeline, case: Case) -> bool:
    """Whether an incident is one of the `EXCEPTIONS`. Its kind alone would excuse an engine that never tries."""
    if incident.kind not in EXCEPTIONS:
        return False
    if incident.kind == "undo_failed":
        attempts_max = pipeline.tools[incident.tool_name].contract.undo.attempts_max
        return len(case.undo_started[incident.step_id]) >= attempts_max
    if incident.kind == "unknown":
        attempts_max = pipeline.tools[incident.tool_name].contract.probe.attempts_max
        return pipeline.world.failed_probes[incident.step_id] >= attempts_max
    return True


def _list_open_incidents(pipeline: Pipeline) -> list[Incident]:
    """Return the incidents that an operator's console would show as open."""
    table = LatestByKey(Incident)
    for partition in range(pipeline.mix.partitions):
        for record in pipeline.broker.read(pipeline.topics.incidents, partition):
            table.apply_record(record)
    return [incident for incident in table.rows() if incident.state is IncidentState.OPEN]

"""Checks that a healthy undo does not wait long behind `broken_undos`.

This applies to runs with the layer "progress": every contract is complete, every fault is transient, the services are
honest, and there is no other writer. The oracle checks that such a run needs no operator.
"""

from __future__ import annotations

from tests.simulation.broken_undos import CALM_FROM_MS, HEALTHY_WAIT_MAX_MS, is_healthy
from tests.simulation.decoding import decoded
from tests.simulation.pipeline import Pipeline
from tests.simulation.violation import NO_PROGRESS, Violation

from amends.schemas.rules.incident_decisions import BREAKER_OPEN


def check_progress(pipeline: Pipeline) -> list[Violation]:
    """Return the healthy undos that have waited for too long."""
    violations = []
    for effect in filter(is_healthy, pipeline.world.effects):
        due_ms = max(effect.landed_at_ms, pipeline.began_ms + CALM_FROM_MS)
        if effect.undone and (waited_ms := effect.undone[0].at_ms - due_ms) > HEALTHY_WAIT_MAX_MS:
            violations.append(Violation(NO_PROGRESS, f"the healthy undo of {effect} waited {waited_ms} ms"))
    return violations


def find_reported_outages(pipeline: Pipeline) -> dict[str, int]:
    """Return when operators were first told of each tool's outage."""
    found: dict[str, int] = {}
    for partition in range(pipeline.mix.partitions):
        for record in pipeline.broker.whole(pipeline.topics.incidents, partition):
            if record.value and (incident := decoded(record.value)).kind == BREAKER_OPEN:
                found.setdefault(incident.tool_name, incident.opened_at_ms)
    return found

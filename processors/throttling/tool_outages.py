"""Track which runs of a partition wait for a tool's service to return (see `steps.outages`).

A circuit breaker opens only when several workflows have failed, and any success closes it. The tool's incident must
also report a lone refund, or one that keeps timing out while others succeed. So it is open while any step is overdue.

Nothing here is checkpointed, because a new owner derives it from the steps.
"""

from __future__ import annotations

from collections import defaultdict

from amends.processors.aggregate.workflow import Workflow
from amends.processors.model.state.step import Step
from amends.processors.model.step_queries import find_recheck_ms, is_doubted_refusal
from amends.processors.store.timer_queue import TimerQueue
from amends.processors.store.workflow_store import Slot


class ToolOutages:
    """The runs whose last request to a tool's service has found it unavailable.

    Attributes:
        runs: For each tool, when each such run is overdue.
        tools: For each such run, those tools.
        errors: For each tool, the last such error.
    """

    def __init__(self) -> None:
        self.runs: defaultdict[str, TimerQueue] = defaultdict(TimerQueue)
        self.tools: dict[Slot, set[str]] = {}
        self.errors: dict[str, str] = {}

    def update(self, slot: Slot, workflow: Workflow) -> list[Step]:
        """Bring a run up to date, and return its steps that wait for their service."""
        self.drop(slot)
        steps = (workflow.steps[number] for number in workflow.interrupted - workflow.abandoned)
        waiting = [step for step in steps if _needs_answer(workflow, step)]
        for step in sorted(waiting, key=lambda step: -step.outage.reported_at_ms):
            self.runs[step.tool_name].set(slot, step.outage.reported_at_ms)
            self.tools.setdefault(slot, set()).add(step.tool_name)
        return waiting

    def drop(self, slot: Slot) -> None:
        for tool in self.tools.pop(slot, ()):
            self.runs[tool].set(slot, None)


def _needs_answer(workflow: Workflow, step: Step) -> bool:
    if is_doubted_refusal(step) and not step.present:
        return False  # its refusal is almost certainly true, so the delay of its check must not page
    if step.number in workflow.outstanding or find_recheck_ms(step):
        return True
    has_incident = any(incident.closed_at_ms is None for incident in step.incidents)
    return step.number in workflow.unsure and workflow.needs_outcome(step) and not has_incident

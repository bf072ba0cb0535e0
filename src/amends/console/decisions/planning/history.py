"""Replays one workflow run with the processor's rules, to see which operator decisions took effect. No I/O.

The ledger's order decides between operators, so the answer does not depend on the processor being up to date.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from enum import Enum

from amends.console.views import decision_outcomes
from amends.console.views.replay import IncidentKey, index_open_incidents, replay_entries
from amends.console.views.steps import LedgerEntry
from amends.processors.aggregate.workflow import Workflow
from amends.processors.model.state.base import StoredIncident
from amends.processors.model.state.step import Step
from amends.schemas._record import Record
from amends.schemas.commands import Incident, StatusRecord
from amends.schemas.facts import Party, Resolution, WorkflowEvent
from amends.schemas.rules.operator_actions import Action, action_of


class Effect(Enum):
    """What an operator's event did."""

    APPLIED = decision_outcomes.APPLIED
    UNCONFIRMED = decision_outcomes.UNCONFIRMED
    IGNORED = decision_outcomes.IGNORED
    UNKNOWN = "unknown"


class RecordedDecision(Record):
    """An operator's event in the ledger."""

    offset: int
    at_ms: int
    event: Resolution | WorkflowEvent
    effect: Effect = Effect.UNKNOWN

    @property
    def by(self) -> str:
        return (self.event.approved_by if isinstance(self.event, Resolution) else None) or self.event.by


class RunHistory(Record):
    """A run's events and the state that they lead to. `workflow` is None if they cannot be replayed."""

    entries: Sequence[LedgerEntry]
    decisions: tuple[RecordedDecision, ...]
    workflow: Workflow | None = None
    ever_open: frozenset[IncidentKey] = frozenset()

    def about(self, incident: Incident) -> RunHistory:
        """Return this history, without its state unless the replay has produced the published incident.

        A replay of one run does not see the partition's idle gaps, so in rare cases it differs from the processor's.
        """
        if (incident.step_id, incident.kind, incident.version) in self.ever_open:
            return self
        return RunHistory(self.entries, tuple(replace(each, effect=Effect.UNKNOWN) for each in self.decisions))

    def step(self, step_id: str | None) -> Step | None:
        return self.workflow.find(step_id) if self.workflow is not None and step_id is not None else None

    def find_open(self, incident: Incident) -> StoredIncident | None:
        """Return the incident as the processor stores it, if it is still open in the same version."""
        found = {} if self.workflow is None else index_open_incidents(self.workflow)
        return found.get((incident.step_id, incident.kind, incident.version))


def replay_run(
    workflow_id: str, started_offset: int, entries: Sequence[LedgerEntry], status: StatusRecord | None = None
) -> RunHistory:
    """Return the history of the run that began at `started_offset`. The arguments are those of `replay_entries`."""
    run = replay_entries(workflow_id, started_offset, entries, status)
    decisions = (
        RecordedDecision(entry.offset, entry.appended_at_ms, event, _find_effect(event, run.outcomes.get(entry.offset)))
        for entry in run.entries
        if isinstance(event := entry.event, Resolution | WorkflowEvent) and event.writer is Party.PERSON
    )
    return RunHistory(run.entries, tuple(decisions), run.workflow, run.ever_open)


def _find_effect(event: Resolution | WorkflowEvent, outcome: str | None) -> Effect:
    # Whether a run had already failed depends on idle gaps, and acknowledgements are not part of its state.
    if outcome is None or isinstance(event, WorkflowEvent) or action_of(event) is Action.ACKNOWLEDGE:
        return Effect.UNKNOWN
    return Effect(outcome)

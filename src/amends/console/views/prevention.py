"""Chooses the advice on contracts that would have avoided an incident. No I/O."""

from __future__ import annotations

from amends.processors.aggregate.workflow import Workflow
from amends.processors.model.state.step import Step
from amends.processors.model.state.undo import Danger
from amends.schemas.rules.prevention import list_advice

ADVICE_MAX = 5


def find_prevention(kind: str, workflow: Workflow, step: Step) -> tuple[str, ...]:
    """Return the advice of `amends check` that concerns a step's incident, for the contracts as they were recorded."""
    undo = step.undo
    causes = [step]
    if kind == "undo_withheld":  # other calls hold this undo back
        is_last_copy = undo is not None and undo.decision.withheld == Danger.LAST_COPY
        causes = [workflow.steps[number] for number in sorted(workflow.marked)] if is_last_copy else []
    elif kind == "undo_failed" and not (undo is not None and undo.doubt):  # no contract avoids a definite failure
        causes = []
    contracts = filter(None, map(workflow.contract_of, causes))
    advice = (text for contract in contracts for avoided, text in list_advice(contract) if avoided == kind)
    return tuple(dict.fromkeys(advice))[:ADVICE_MAX]

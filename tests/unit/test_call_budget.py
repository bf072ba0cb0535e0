"""The Python calls that one workflow may cost. Unlike a timing, the count is the same on every run and machine."""

import json
import subprocess
import sys
from pathlib import Path

BUDGETS = {
    "agent, job H": 2_460,
    "agent, job S": 1_144,
    "state machine, job H": 1_358,
    "state machine, job S": 1_769,
}
"""The jobs' tool declares only an undo, so a feature that a contract must declare may not add to these."""


def test_a_workflow_stays_within_its_budget_of_calls():
    command = [sys.executable, "-m", "bench.scale.call_counts", "--json"]
    output = subprocess.check_output(command, cwd=Path(__file__).parents[2])
    totals = {label: round(sum(calls.values()), 2) for label, calls in json.loads(output).items()}

    assert totals.keys() == BUDGETS.keys()
    exceeded = [
        f"{label}: {total:,} calls for each workflow, but the budget is {BUDGETS[label]:,}"
        for label, total in totals.items()
        if total > BUDGETS[label]
    ]
    advice = (
        "To see which functions grew, run `python -m bench.scale.call_counts --against HEAD`, or name an earlier "
        "commit or release. Skip the new work for the contracts that do not need it, or save as many calls elsewhere."
    )
    assert not exceeded, "\n".join([*exceeded, advice])

"""Generates `docs/reference/states.md`: `python -m docs.generators`. A test checks that it is current."""

from __future__ import annotations

from textwrap import fill

from docs.generators import owner_grids, step_grids, workflow_grids
from docs.generators.state_grids import Grid
from tests.architecture.source_roots import ROOT

PAGE = ROOT / "docs" / "reference" / "states.md"

HEAD = """# State tables

`python -m docs.generators` generates this page by running the code. Do not edit it by hand.

In most tables, a row is an event, a column is a state, and a cell is the resulting state. An empty cell means that the
event changes nothing. `+kind` opens an incident of that kind, and `-kind` closes one.
[Concepts](../concepts.md#terms) defines the terms.
"""

SECTIONS = (
    (
        "An attempt of a call",
        step_grids.attempt_grid,
        "An attempt is one send of a call (`processors/steps/call_attempts.py`). A definite outcome is never"
        " withdrawn. If two outcomes contradict each other, SUCCEEDED wins and an incident opens. Evidence from a"
        " probe or an operator changes the status of the step, but covers only the attempts that it names.",
    ),
    (
        "The status of a step",
        step_grids.status_grid,
        "A step's status combines the states of its attempts (`processors/model/step_queries.py`). The table shows"
        " two attempts; more are combined in the same way. Evidence that the call took effect makes the step"
        " `present`, whatever the states of its attempts.",
    ),
    (
        "Signals that stop a workflow",
        workflow_grids.signal_grid,
        "Each cell is the processor's action on a signal in a phase (`processors/transitions/failure_detection.py`)."
        " `claim` is the agent's report of success, `request` is a rollback request, and `turn` starts a rollback."
        " A signal applies only to the epoch that it names.",
    ),
    (
        "The phase of a workflow",
        workflow_grids.workflow_grid,
        "The example workflow uses the default policy. It made call *a*, took a savepoint and made call *b*. In"
        " FINISHING, a third call is still open. TURNED means rolling back. The code is in"
        " `processors/transitions/reducer.py`, `processors/transitions/rollback.py` and"
        " `processors/transitions/completion.py`.",
    ),
    (
        "The undo of a step",
        step_grids.undo_grid,
        "DUE *n* means that attempt *n* is granted, OPEN *n* that it has started, and DEAD that an operator must"
        " decide (`processors/steps/undo_attempts.py`). The service takes an idempotency key. Three attempts are"
        " allowed, or one in the column *OPEN, last attempt*. All events refer to attempt 0 of generation 0; the"
        " generation is the version of the idempotency key.",
    ),
    (
        "An undo with an unknown outcome",
        step_grids.doubt_grid,
        "The processor grants another attempt only if the service makes a repeat harmless"
        " (`processors/steps/undo_attempts.py`). The columns are kinds of service.",
    ),
    (
        "Reconciliation of an unknown call",
        step_grids.reconciliation_grid,
        "Each cell lists the reconciliation stages in order (`processors/steps/reconciliation.py`). A stage runs"
        " only if the previous one was inconclusive. *Rolling back* means that the step is marked for compensation."
        " *Finishing* means that the workflow has reported success and is waiting for the call's outcome.",
    ),
    (
        "A child workflow, as seen by its parent",
        workflow_grids.child_grid,
        "The parent tracks a child as a step whose undo is a rollback request"
        " (`processors/transitions/parent_side.py`). While that undo is DUE, the processor repeats the request until"
        " the child reports its result.",
    ),
    (
        "The circuit breaker of a tool",
        workflow_grids.breaker_grid,
        "In this example, the breaker opens when undos of two workflows have failed, and its first pause lasts one"
        " second (`processors/throttling/circuit_breaker.py`). While it is OPEN, no undo of the tool is sent. While"
        " it is HALF-OPEN, undos are sent one at a time.",
    ),
    (
        "Ownership of an undo attempt",
        owner_grids.ownership_grid,
        "After writing STARTED, a compensator reads the ledger to check that it owns the attempt"
        " (`compensators/core/ownership.py`). The command in this example is for attempt 2 of generation 1.",
    ),
    (
        "The idempotency registry",
        owner_grids.registry_grid,
        "Each cell is the registry's reply to an operation on an entry"
        " (`compensators/core/idempotency_registry.py`). The numbers are attempt numbers, and `settle` records an"
        " attempt's result. The registry only prevents duplicate work; the ledger decides who owns an attempt.",
    ),
)


def table(made: Grid) -> str:
    head, rows = made
    lines = [head, ["---"] * len(head), *rows]
    return "\n".join("| " + " | ".join(cell.strip() for cell in line) + " |" for line in lines)


def page() -> str:
    sections = (
        f"## {title}\n\n{fill(words, 120, break_on_hyphens=False)}\n\n{table(made())}\n"
        for title, made, words in SECTIONS
    )
    return "\n".join((HEAD, *sections))

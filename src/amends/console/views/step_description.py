"""The model that every description of a step extends. No I/O.

An operator meets one step on a page, in `amends workflows show` and in `amends ledger export`. Each description has the
step's outcome as the processor defines it, and adds what its source knows. The export prints other names.

| Class | Its source | Shown by |
|---|---|---|
| `CallSummary` | The console's database | The pages and the API, once the step's events are unavailable |
| `StepDetail` | The replayed run, with its events | The pages and the API |
| `StepRow` | The events, even if the run cannot be replayed | `amends workflows show` and the advisor |
| `ExportedCall` | A copy of the ledger, which may lack events | `amends ledger export` |
"""

from __future__ import annotations

from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class StepDescription:
    """A step, and whether its call took effect."""

    step_id: str
    tool: str
    status: str  # a `CallStatus`: present, open, unknown or absent; a `StepRow` can also be "requested"

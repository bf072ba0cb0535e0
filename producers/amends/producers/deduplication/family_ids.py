"""Notices that a parent and its child, or two children, received the same new object from a service.

The processor undoes such an object once within a workflow, but the members of a family may be on different partitions.
Those that run in one process share this record instead, and the later call gets an unclear origin.
"""

from __future__ import annotations

from amends.schemas._record import replace
from amends.schemas.facts import Origin, StepEvent

IDS_MAX = 10_000

MadeIds = dict[tuple[str, str, bytes | None], str]
"""The workflow that first received each generated id, by the tool, the id's digest and the undo's arguments."""


def with_family_origin(made: MadeIds, outcome: StepEvent) -> StepEvent:
    """Note an outcome's generated id, and return the outcome with an unclear origin if another workflow has that id."""
    target = outcome.tool_name, outcome.generated_id, outcome.undo_arguments
    first = made.setdefault(target, outcome.workflow_id) if len(made) < IDS_MAX else made.get(target)
    if first in (None, outcome.workflow_id) or outcome.origin is not Origin.OWN:
        return outcome
    return replace(outcome, origin=Origin.UNCLEAR)

"""Decides which incidents have one cause, for the overview, bulk actions and pages, and words errors. No I/O.

A parent's `child_waits` incident usually only repeats that its child needs a decision. While the child has an open
incident of the `CHILD_DECISIONS`, the parent's is therefore no cause, sends no page and is not counted as work. Without
one it counts again, because nothing else would lead an operator to the parent.
"""

from __future__ import annotations

import re
from dataclasses import dataclass

from amends.processors.transitions.child_side import SHARED_WORK
from amends.processors.transitions.parent_side import CHILD_WAITS
from amends.schemas.commands import Incident
from amends.schemas.rules.incident_decisions import DECISIONS

_NOISE = re.compile(r"(?<![\w.])(amends\.(?:NotUndone|ChangedSince): |builtins\.(?=[A-Z]))")
# An exception with several arguments prints them as a tuple, as the connection errors of `requests` do.
_ARGUMENTS = re.compile(
    r"""(?<=: )\((?:'([^'\\]{1,200})'|"([^"\\]{1,200})"|(-?\d{1,9})), ([^\n]{1,600})\)(?=$|[.;\n])"""
)

CHILD_DECISIONS = frozenset({*DECISIONS, SHARED_WORK})
"""The kinds of incident from which an undo can still follow. They must be decided before the parent's can be."""


@dataclass(frozen=True, slots=True, order=True)
class Cause:
    """What incidents with one cause share. The tool and the lane are "" where an incident has none.

    Error texts are not part of a cause, because they often contain ids and would split one outage into many.
    """

    kind: str
    tool: str = ""
    lane: str = ""


WAITING_PARENTS = Cause(CHILD_WAITS)
"""The cause of all `child_waits` incidents. Their tool is the child's id, which would make each a cause of its own."""


def find_cause(incident: Incident) -> Cause:
    """Return an incident's cause, which does not change during the incident's life."""
    return WAITING_PARENTS if incident.kind == CHILD_WAITS else Cause(incident.kind, incident.tool_name, incident.lane)


def find_awaited_child(incident: Incident) -> str:
    """Return the id of the child for which a `child_waits` incident waits, or "" for any other incident."""
    return (incident.step_id or "").split("/", 2)[-1] if incident.kind == CHILD_WAITS else ""


def simplify_error(text: str) -> str:
    """Leave out the parts of an error's type name, and the punctuation of a tuple, that tell an operator nothing."""
    return _ARGUMENTS.sub(_join_arguments, _NOISE.sub("", text)).removesuffix(": ")


def _join_arguments(found: re.Match[str]) -> str:
    first = found[1] or found[2] or found[3]
    rest = found[4]
    is_one_string = rest[0] in "'\"" and rest.find(rest[0], 1) == len(rest) - 1
    return f"{first.rstrip('.')}: {rest[1:-1] if is_one_string else rest}"

"""How the events of parent and child workflows are linked.

A parent announces a child with a CHILD_STARTED under its own key. The offset of that event identifies the child, even
if a child id is reused. The child's STARTED, the parent's requests and the child's answers all carry it.
"""

from __future__ import annotations

from amends.schemas.facts import UNKNOWN_OFFSET, WorkflowEvent

UNDONE_BY_RELATIVE = "#undone-by-sub-agent"
"""Ends the call id of a step that is a copy of another workflow's call of an undo's `agent_tool`, and has no effect."""


def int_attribute(event: WorkflowEvent, name: str) -> int:
    """Return an attribute as a non-negative integer, or UNKNOWN_OFFSET if it is missing or malformed."""
    text = event.attributes.get(name, "")
    return int(text) if text.isascii() and text.isdigit() and len(text) < 20 else UNKNOWN_OFFSET

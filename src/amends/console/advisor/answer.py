"""Reads the model's answer, and drops everything that is not a valid action with a reason. No I/O."""

from __future__ import annotations

from collections.abc import Collection

from amends.schemas._record import Record
from amends.schemas.text import escape_line

REASON_CHARACTERS_MAX = 600


class AdvisorFailed(Exception):  # noqa: N818 - named after the condition
    """The advisor gave no usable answer. The message is safe to show, and quotes nothing from the endpoint."""


class Proposal(Record):
    """A valid action and the model's reason for it. It carries no arguments, and nothing runs it."""

    action: str
    reason: str


def parse_proposals(answer: object, valid: Collection[str]) -> tuple[tuple[Proposal, ...], int]:
    """Return the valid proposals in the model's JSON, and the number of those dropped. Raises `AdvisorFailed`."""
    items = answer.get("proposals") if isinstance(answer, dict) else None
    if not isinstance(items, list):
        raise AdvisorFailed("The advisor's answer is not a list of proposals. Nothing was changed.")
    kept: dict[str, Proposal] = {}
    for item in items:
        match item:
            case {"action": str(action), "reason": str(reason)} if reason.strip():
                name = action.strip().lower().replace("_", "-")
                if name in valid and name not in kept:
                    kept[name] = Proposal(name, _clean(reason))
    return tuple(kept.values()), len(items) - len(kept)


def _clean(reason: str) -> str:
    line = escape_line(" ".join(reason.split())[: REASON_CHARACTERS_MAX + 1])
    return line if len(line) <= REASON_CHARACTERS_MAX else line[: REASON_CHARACTERS_MAX - 1] + "…"

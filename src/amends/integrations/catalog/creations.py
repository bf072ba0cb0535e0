"""Find what a call with a lost response created, at a service that takes no idempotency key. No I/O but the clock.

The agent records the time of the call, so its clock must be within ten minutes of the right time. An object matches if
it is the only one with the call's author and content that was created in the following minutes. Anything else that
could be the call's makes the outcome unknown: several matches, an edited object, or a match by another account. If the
probe finds nothing, there is nothing to undo.

Another process with the same token may have created the match while the call's own request was lost. So a match is the
call's own only if its text or branch name holds the workflow's id. The id must have a digit and at least five
characters. At GitHub, it can be in an HTML comment. Without the id, an operator decides whether to undo the match
(`undo_withheld`). A Slack bot's message needs no id, because amends marks it.
"""

from __future__ import annotations

import re
import time
from collections.abc import Iterable
from typing import Any

from amends.integrations.catalog.service import Json, UnclearError, without_secrets
from amends.schemas._record import Record
from amends.tools.answers import Absent, Present, Unknown
from amends.tools.step import Step

CLOCK_ERROR_S = 600
"""How far an agent's clock may be from the service's before a probe can miss an object."""

_ROUNDING_S = 2
_IN_FLIGHT_S = 600
_ID_LENGTH_MIN = 5


def note_time() -> Json:
    """Return the time of the call, as its before-image."""
    return {"sent_at": time.time()}


def search_from(step: Step) -> int:
    """Return the Unix time after which anything that the call created was created."""
    return int(_sent_at(step)) - CLOCK_ERROR_S


def _sent_at(step: Step) -> float:
    if not isinstance(step.captured, dict) or "sent_at" not in step.captured:
        raise UnclearError("the time of the call was not recorded")
    return float(step.captured["sent_at"])


class Candidate(Record):
    """An object that the call may have created.

    Attributes:
        output: The response that the call would have had.
        is_equal: Whether it has the call's content and author. None if that cannot be told, as after an edit.
        created_at: A Unix time, or None if it is not known.
    """

    output: Json
    is_equal: bool | None
    created_at: float | None


def judge_candidates(step: Step, candidates: Iterable[Candidate], content: Any = None) -> Present | Absent | Unknown:
    """Return a probe's answer, given everything that was created since `search_from`.

    `content` is the part of the request that the candidates were compared with.
    """
    recent = [each for each in candidates if each.created_at is None or each.created_at >= search_from(step)]
    in_time = [each for each in recent if each.is_equal and is_in_time(step, each.created_at)]
    if len(in_time) == 1:
        output = without_secrets(in_time[0].output)
        if _names_workflow(step, content):
            return Present(output, evidence="one object has the call's author, content and time")
        return Present(
            output,
            evidence="one object has the call's author, content and time, but another process with the same token may "
            "have created it",
            origin="unclear",
        )
    if doubtful := [each for each in recent if each.is_equal is not False]:
        return Unknown(f"{len(doubtful)} recent object(s) could be the call's, but none is certain to be")
    return Absent("nothing with the call's content was created at that time")


def is_in_time(step: Step, created_at: float | None) -> bool:
    """Return whether an object was created while the call's request may have been under way."""
    return created_at is None or -_ROUNDING_S <= created_at - _sent_at(step) <= _IN_FLIGHT_S


def _names_workflow(step: Step, content: Any) -> bool:
    """Return whether a text holds the workflow's whole id. A plain word or a small number could be there by chance."""
    id = step.workflow_id
    if isinstance(content, dict | list):
        return any(_names_workflow(step, part) for part in (content.values() if isinstance(content, dict) else content))
    if not isinstance(content, str) or len(id) < _ID_LENGTH_MIN or not re.search(r"\d", id):
        return False
    return re.search(rf"(?<!\w)(?<!\w-){re.escape(id)}(?![-.]?\w)", content) is not None

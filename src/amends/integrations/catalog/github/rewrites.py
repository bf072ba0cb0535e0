"""Tell whether an object with other content could be the call's, rewritten in the second of its creation.

GitHub's times are whole seconds, so such an object looks as if it had never been edited. A new title leaves an event,
but the REST API shows no history of a body. So the agent notes which bodies its workflow has just sent, and any other
object that the call's account created at the time of the call is in doubt.

The outcome is therefore unknown if the call's account created another comment on that issue, or another issue with that
title, between the call and the probe.
"""

from __future__ import annotations

from collections import deque
from hashlib import sha256
from typing import Any
from weakref import WeakKeyDictionary

from amends.integrations.catalog.creations import is_in_time, note_time
from amends.integrations.catalog.github.api import author_of, list_history, may_be_own, parse_time
from amends.integrations.catalog.service import Json, sent_fields
from amends.tools.calling.blocks import active_runner
from amends.tools.step import Step

_EARLIER_MAX = 16
_sent: WeakKeyDictionary[object, deque[str]] = WeakKeyDictionary()
"""The digests of the latest bodies that each open workflow of this process has sent."""


def as_text(value: Any) -> str:
    """Return a title or a body in the form in which two are compared."""
    return str(value or "").replace("\r\n", "\n").strip()


def _digest(found: Any) -> str:
    text = as_text(found.get("body") if isinstance(found, dict) else None)
    return sha256(text.encode("utf-8", "surrogatepass")).hexdigest()[:8]


def note_creation(body: Any = None) -> Json:
    """Return the time of the call and the digests of its workflow's earlier bodies, as its before-image."""
    runner = active_runner.get()
    sent = deque[str]() if runner is None else _sent.setdefault(runner, deque(maxlen=_EARLIER_MAX))
    earlier = list(sent)
    sent.append(_digest(body))
    return {**note_time(), "earlier": earlier}


class Rewrites:
    """Judges the objects that one probe finds. Each of the workflow's earlier calls explains at most one of them."""

    def __init__(self, step: Step, own_login: str | None) -> None:
        self._step = step
        self._own_login = own_login
        self._earlier = list(step.captured.get("earlier") or ()) if isinstance(step.captured, dict) else []

    def may_hide_call(self, found: Json) -> bool:
        """Return whether an object that looks unedited, and lacks the call's content, could be the call's."""
        step = self._step
        if not may_be_own(author_of(found), self._own_login) or not is_in_time(step, parse_time(found["created_at"])):
            return False
        if "title" in found and as_text(found["title"]) != as_text(sent_fields(step).get("title")):
            return any(each["event"] == "renamed" for each in list_history(step, "issues", found["number"], "events"))
        if _digest(found) in self._earlier:
            self._earlier.remove(_digest(found))
            return False
        return True

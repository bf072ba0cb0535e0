"""Decides whether a request made the effect that its response reports, or found it already there.

    Response                                       First try   After a try whose response was lost
    a replay of a key that amends or an SDK made   own         own
    a replay of a key that the caller chose        existed     unclear
    matches `existed_when`                         existed     unclear

This module sees the retries inside the client. The processor applies the last column to earlier attempts of the step.
"""

from __future__ import annotations

import sys
from collections.abc import Mapping
from typing import Any

from amends.compensators.declarative.conditions import holds
from amends.integrations.outgoing.responses import Response
from amends.schemas.payload.codec import Cut
from amends.tools.overrides.request_spec import BODY, ResponseCase

_GENERATING_SDKS = ("stripe",)  # these make a key for each call that has none, and it looks like any UUID
_GENERATED_PREFIXES = ("stainless-python-retry-",)
_NESTING_MAX = 3


def matches(cases: tuple[ResponseCase, ...], response: Response, body: Any, root: Mapping[str, Any]) -> bool | None:
    """Return whether a response matches one of the cases, or None if that depends on a body that cannot be read."""
    statuses = (response.status, None) if response.status // 100 == 2 else (response.status,)
    applicable = [case for case in cases if case.status in statuses]
    if applicable and response.is_page:
        return None
    if any(not case.condition or holds(case.condition, {**root, BODY: body}) for case in applicable):
        return True
    return None if applicable and isinstance(body, Cut) else False


def is_replay(header: str, response: Response) -> bool:
    """Return whether a response has the header with which its service marks the replay of an idempotency key."""
    return bool(header) and response.headers.get(header, "").strip().lower() not in ("", "false", "0")


def is_chosen_by_caller(key: str) -> bool:
    """Return whether the key of the request that is being sent came from the program, which may use it elsewhere.

    A key's form does not tell, because programs store UUIDs. A key counts as generated only if an SDK that is known to
    generate keys is sending the request, and the program did not pass the key to it.
    """
    if not key or key.startswith(_GENERATED_PREFIXES):
        return False
    frame: Any = sys._getframe()
    entry = None
    while frame is not None:
        if frame.f_globals.get("__name__", "").partition(".")[0] in _GENERATING_SDKS:
            entry = frame.f_locals
            if any(isinstance(each, dict) and each.get("idempotency_key") == key for each in entry.values()):
                return True
        frame = frame.f_back
    return entry is None or _contains(dict(entry), key, _NESTING_MAX)


def _contains(value: object, key: str, depth: int) -> bool:
    if isinstance(value, dict):
        return depth >= 0 and any(_contains(each, key, depth - 1) for each in value.values())
    return isinstance(value, str) and value == key

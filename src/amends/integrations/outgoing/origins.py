"""Decides whether a request made the effect that its response reports, or found it already there.

    Response                                       First try   After a try whose response was lost
    a replay of a key that amends or an SDK made   own         own
    a replay of a key that the caller chose        existed     unclear
    matches `existed_when`                         existed     unclear
    equals an earlier response to the same key     existed if it names a new object, and otherwise unclear

The agent sees the retries inside the client. The processor applies the last column to earlier attempts of the step.

A rollback undoes an effect that is the step's own, and leaves one that existed. If it is unclear, an operator decides
(`undo_withheld`), because either caller may have made it. That also applies if only a probe found the effect under the
caller's key. Without `replay_header`, amends notices a replay only if the same block has already seen that response.

A key that contains `current_run_id()` counts as one that amends made. The agent logs a warning when a call goes on with
a replay, and if a failed workflow with any other key of the caller's is not undone by the end of its block.
"""

from __future__ import annotations

import sys
from collections.abc import Mapping
from typing import Any

from amends.compensators.declarative.conditions import holds
from amends.integrations.outgoing.responses import RESPONSE, Response
from amends.schemas.facts import Origin
from amends.schemas.keys import digest
from amends.schemas.payload.codec import Cut, canonical
from amends.schemas.rules.data_flow import id_digest, id_fields
from amends.tools.overrides.request_spec import BODY, ResponseCase

_GENERATING_SDKS = ("stripe",)  # these make a key for each call that has none, and it looks like any UUID
_GENERATED_PREFIXES = ("stainless-python-retry-",)
_NESTING_MAX = 3
_RESPONSES_MAX = 10_000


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


class KeyedResponses:
    """The responses to a workflow's requests with the caller's keys. A repeat of one shows an unmarked replay."""

    def __init__(self) -> None:
        self._steps: dict[str, str] = {}  # the digest of a key and a response -> the first step that received it

    def note(self, key: str, step_id: str, input: Mapping[str, Any], output: Any) -> Origin:
        """Note a step's response, and return which call made the effect that it reports."""
        if len(self._steps) >= _RESPONSES_MAX:
            self._steps.pop(next(iter(self._steps)), None)
        if self._steps.setdefault(digest(canonical([key, _without_status(output)])), step_id) == step_id:
            return Origin.OWN
        return Origin.EXISTED if _names_new_object(output, input) else Origin.UNCLEAR


def _without_status(output: Any) -> Any:
    """Drop the status from an output, because some services answer a replay with 200 instead of 201."""
    if not isinstance(output, dict) or not isinstance(output.get(RESPONSE), dict):
        return output
    return {**output, RESPONSE: {**output[RESPONSE], "status": None}}


def _names_new_object(output: Any, input: Mapping[str, Any]) -> bool:
    """Return whether a response has an id that does not occur in its request."""
    sent = canonical(dict(input)).decode()
    return any(str(value) not in sent for value in id_fields(output).values())


def build_key_prefix(workflow_id: str) -> str:
    """Return the start of the idempotency keys of a workflow's unrecorded writes, by which an undo recognises them."""
    return f"amends-in-{id_digest(workflow_id)}-"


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

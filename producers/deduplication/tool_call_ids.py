"""Detects when a repeated `tool_call_id` with the same arguments is a new call.

Usually it is the same call, which the framework is running again. But some frameworks number the calls of each message
from 0, so "set Elm, set Oak, set Elm" is three calls with one id. Once a scope has seen one id used for two different
calls, a completed call that reappears after another call counts as newly planned. This applies only where it cannot
duplicate an effect: the tool must check for `duplicates` or be naturally idempotent.

The rule depends on the order of this scope's calls, so a scope that resumes midway starts without that knowledge.
"""

from __future__ import annotations

from amends.producers.model.effects import Admit
from amends.schemas.contract import ALLOW, Idempotency


class ToolCallIds:
    """The tool-call ids that one scope has seen. Not thread-safe: the caller holds the scope's lock."""

    def __init__(self) -> None:
        self._last: tuple[str, str] | None = None  # id and digest of the last call
        self._digests: dict[str, str] = {}  # id -> digest of the last call with that id
        self._plans: dict[tuple[str, str], int] = {}  # (id, digest) -> how often the call was planned again
        self._are_used_again = False

    def plans_before(self, call: Admit) -> int:
        """Return how often a call with this id and these arguments has been planned again so far."""
        return self._plans.get(_call_identity(call), 0)

    def is_replanned(self, call: Admit) -> bool:
        """Return whether this is a new call, assuming that the last one with its id and arguments has completed."""
        named = _call_identity(call)
        contract = call.contract
        if named not in self._plans or named == self._last:
            return False
        is_harmless = contract.duplicates != ALLOW or contract.call.idempotency is Idempotency.NATURAL
        return self._are_used_again and is_harmless

    def record(self, call: Admit, plans_before: int = 0) -> None:
        """Record a call, with or without a `tool_call_id`, and whether or not it actually runs."""
        self._last = named = _call_identity(call)
        if call.tool_call_id is not None:
            self._are_used_again |= self._digests.get(call.tool_call_id, call.call_digest) != call.call_digest
            self._digests[call.tool_call_id] = call.call_digest
            self._plans[named] = plans_before


def _call_identity(call: Admit) -> tuple[str, str]:
    return call.tool_call_id or "", call.call_digest

"""Recognises the attempts of one request by the idempotency key that its caller chose.

A step has one key. An SDK generates a new key when its process is restarted, so a resumed call is still matched by its
position, and then sends the key that the step has recorded.
"""

from __future__ import annotations

from amends.producers.deduplication.known_steps import KnownStep
from amends.producers.model.effects import Admit
from amends.schemas.keys import forward_key


class OwnKeys:
    """The keys of one workflow's requests. Not thread-safe: the caller holds the scope's lock."""

    def __init__(self) -> None:
        self._call_ids: dict[tuple[str, str], str] = {}  # by call digest and key
        self._inherited: set[tuple[str, str]] = set()  # from other scopes, and not yet used in this one

    def remember(self, step: KnownStep) -> None:
        """Note a step that another scope made."""
        if step.key and (step.call_digest, step.key) not in self._call_ids:
            self._call_ids[step.call_digest, step.key] = step.call_id
            self._inherited.add((step.call_digest, step.key))

    def record(self, call: Admit, step: KnownStep) -> None:
        """Note that `call` was matched to `step`."""
        if call.own_key is not None:
            self._call_ids[call.call_digest, call.own_key or forward_key(step.step_id)] = step.call_id

    def find(self, call: Admit) -> str | None:
        """Return the id of an equal call with the same key."""
        return self._call_ids.get((call.call_digest, call.own_key)) if call.own_key else None

    def take_inherited(self, call: Admit) -> bool:
        """Return whether this is the scope's first use of a key that another scope recorded."""
        named = call.call_digest, call.own_key or ""
        is_first = named in self._inherited
        self._inherited.discard(named)
        return is_first


def continues_step(call: Admit, step: KnownStep | None) -> bool:
    """Return whether `call` has the key of a step without effect. It is then its next attempt, for any service."""
    if step is None or not call.own_key or step.may_stand():
        return False
    needs_new_step = call.repeatable or call.contract.captures
    return call.own_key == step.key and not needs_new_step


def needs_own_step(call: Admit, step: KnownStep | None) -> bool:
    """Return whether `call` brings a new key to a step without effect, whose key may have a saved error."""
    if step is None or not call.own_key or step.may_stand():
        return False
    return call.own_key != (step.key or forward_key(step.step_id))

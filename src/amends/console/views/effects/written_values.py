"""Names the fields that a call has set and that its undo has set back, so that two workflows can be compared. No I/O.

Only digests are kept. A nested field is named by the last word of its path, because a request and a read may wrap it
differently.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator
from contextlib import suppress
from dataclasses import dataclass
from typing import Any

from amends.console.views.effects.claims import name_exact_record, sets_value
from amends.processors.aggregate.safeguards.records import named_records
from amends.processors.model.state import Step
from amends.schemas.contract import COMPARE, HANDLER, Contract
from amends.schemas.facts import ALREADY_RESTORED, RESTORED_FIELDS, StepEvent
from amends.schemas.keys import digest
from amends.schemas.payload.codec import UnreadablePayload, decode_payload

_WORD = re.compile(r"\w+")
_FIELDS_MAX = 200


@dataclass(slots=True)
class WrittenValues:
    """What the events of a call with a before-image show, and the processor's state does not keep."""

    before: str
    path: str  # the parameters in a request's path, or ""
    fields: str  # those that a request has sent, or that a tool's capture has read, separated by spaces
    after: str = ""
    restored: str | None = None  # like `fields`, if the undo has said what it wrote
    was_already_restored: bool = False  # in some of its fields, when its undo came

    @classmethod
    def of_call(cls, started: StepEvent) -> WrittenValues:
        before = _shorten(started.captured or b"")
        if not started.is_request:
            return cls(before, "", _name_fields(_decode(started.captured)))
        request = _decode(started.input_payload)
        sent = _list_sent([request.get("body"), request.get("query")])
        path = _shorten(repr(request["path"]).encode()) if request.get("path") else ""
        return cls(before, path, _name_fields(sent))

    def note_after_image(self, written: bytes) -> None:
        self.after = _shorten(written)

    def note_undo(self, output: bytes) -> None:
        reported = _decode(output)
        self.was_already_restored = ALREADY_RESTORED in reported
        if isinstance(names := reported.get(RESTORED_FIELDS), list):
            self.restored = _name_fields(names)

    def name_record(self, step: Step, contract: Contract) -> str:
        """Return one name for the call's record. If nothing identifies that, only an identical call has this name."""
        declared = step.flow.touches if step.flow else ()
        if self.path and declared and not named_records(step):  # a vendor's resource can be a whole repository
            return _shorten(" ".join([self.path, *sorted(declared)]).encode())
        if sets_value(step, contract) or contract.restores == COMPARE:
            return name_exact_record(step, contract) or step.call_digest
        return step.call_digest

    def list_set(self, step: Step, contract: Contract) -> set[str]:
        """Return the names of what a successful call relies on."""
        if self._replaces_values(step, contract) or contract.restores == HANDLER:
            return {*self.fields.split(), _shorten(step.tool_name.encode()), self.after} - {""}
        # Any other call may only have moved a counter. It has not if it found the value that it wrote.
        return {self.after} if self.before == self.after else set()

    def list_taken_back(self, step: Step, contract: Contract) -> set[str]:
        """Return the names of what the call's undo has changed."""
        fields = set(self.fields.split())
        tool = {_shorten(step.tool_name.encode())}  # stands for the fields of an action, such as POST /close
        if self.restored is not None:
            restored = set(self.restored.split())
            return restored | tool if restored and restored.isdisjoint(fields) else restored
        if self._replaces_values(step, contract):
            return {*(fields or tool), self.after}
        return {self.after} if contract.restores == COMPARE else set()

    def _replaces_values(self, step: Step, contract: Contract) -> bool:
        """Return whether the call is known to replace a value, or its undo compares named fields."""
        return sets_value(step, contract) or (contract.restores == COMPARE and bool(self.fields))


def _list_sent(parts: list[Any]) -> Iterator[str]:
    """Yield the keys in a request. In an array, texts count too, because a JSON Patch names its fields that way."""
    waiting = [(part, False) for part in parts]
    for value, is_in_array in waiting:  # the list grows, so the outer keys come first
        if isinstance(value, dict):
            yield from value
            waiting += [(each, is_in_array) for each in value.values()]
        elif isinstance(value, list):
            waiting += [(each, True) for each in value]
        elif is_in_array and isinstance(value, str):
            yield value


def _name_fields(paths: Iterable[object]) -> str:
    words = dict.fromkeys(word for path in paths for word in _WORD.findall(str(path).casefold())[-1:])
    return " ".join(digest(word.encode())[:6] for word in list(words)[:_FIELDS_MAX])


def _shorten(data: bytes) -> str:
    return digest(data)[:16]


def _decode(payload: bytes | None) -> dict[str, Any]:
    with suppress(UnreadablePayload):
        value = decode_payload(payload or b"null")
        if isinstance(value, dict):
            return value
    return {}

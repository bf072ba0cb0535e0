"""Shrink an outcome event that is too large for the ledger."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import replace

from amends.schemas.facts import LedgerEvent, Resolution, StepEvent, UndoEvent
from amends.schemas.keys import digest
from amends.schemas.text import valid_text

RESOURCE_IDS_MAX = 100


def without_output[Event: LedgerEvent](event: Event) -> Event:
    """Return the event without its output, which is by far its largest part. A `StepEvent` keeps the digest."""
    match event:
        case StepEvent(output_payload=bytes(output)):
            return replace(event, output_payload=None, payload_digest=event.payload_digest or digest(output))
        case UndoEvent() | Resolution():
            return replace(event, output_payload=None)
        case _:
            return event


def text_of(value: object, characters_max: int) -> str:
    """Return `str(value)` as valid UTF-8, truncated to `characters_max`."""
    return valid_text(str(value)[:characters_max])


def whole_ids(
    ids: Mapping[str, str], characters_max: int, to_text: Callable[[object, int], str] = text_of
) -> dict[str, str]:
    """Return up to `RESOURCE_IDS_MAX` external resource ids, converted to strings.

    An id that is too long or is not valid Unicode is dropped, because a repaired id would be a different id.
    """
    given = list(ids.items())[:RESOURCE_IDS_MAX]
    texts = {to_text(name, characters_max): to_text(value, characters_max + 1) for name, value in given}
    return {name: text for name, text in texts.items() if len(text) <= characters_max and "\ufffd" not in text}

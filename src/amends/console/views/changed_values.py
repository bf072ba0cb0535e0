"""Compares the three values behind a `changed_since` incident, field by field. No I/O.

The old value is the one that the undo would restore. The expected value is the one that the call wrote, and the current
value is the one that the undo found instead. All texts are limited in size, and none is escaped for HTML or a terminal.
"""

from __future__ import annotations

import json
import re
import unicodedata
from collections.abc import Iterable, Iterator
from itertools import islice

from amends.console.views.run_detail import Value, shorten_value
from amends.console.views.steps import LedgerEntry
from amends.schemas._record import Record
from amends.schemas.commands import Incident
from amends.schemas.facts import CHANGED_SINCE, StepEvent, UndoEvent
from amends.schemas.payload.codec import is_cut
from amends.schemas.payload.placeholders import FORM

FIELDS_MAX = 40
DEPTH_MAX = 8
TEXT_CHARACTERS_MAX = 160
WHOLE = "(whole value)"
ABSENT = "(absent)"
UNKNOWN = "(not recorded)"

_BEFORE_DIFFERENCE = 40
_NESTING_MAX = 200
_PLAIN_NAME = re.compile(r"\w+", re.ASCII)
_ONE_WORD = re.compile(r"[^\s\\,\[{]{1,60}")
_IN_LIST = re.compile(r"\[\d+\]")
_NO_FIELD = object()
_NO_VALUE = object()


class FieldValues(Record):
    """One field in which the values differ. Each is JSON, or an excerpt from where the difference begins."""

    path: str
    old: str
    expected: str
    current: str
    changed_since: bool  # The current value is known to differ from the expected one.


class Comparison(Record):
    """The values of a failed comparison. A value is None if it was not recorded."""

    old: Value | None
    expected: Value | None
    current: Value | None
    read_at_ms: int
    fields: tuple[FieldValues, ...]  # Those that changed since the call come first.
    fields_omitted: int = 0
    note: str = ""  # What the fields cannot show.
    remaining: tuple[FieldValues, ...] = ()  # Those that the call changed, and that still hold its values.
    is_replaced: bool = False  # Every value that the call changed is known to have been replaced.


def find_comparison(incident: Incident, entries: Iterable[LedgerEntry]) -> Comparison | None:
    """Return the values behind this version of an incident, or None if its undo does not restore a value."""
    if incident.kind != "changed_since":
        return None
    old = None
    failed = None
    read_at_ms = 0
    for entry in entries:
        event = entry.event
        if not incident.workflow_offset <= entry.offset <= incident.folded_to:
            continue
        if isinstance(event, StepEvent) and event.step_id == incident.step_id:
            old = old or event.captured
        elif isinstance(event, UndoEvent) and event.step_id == incident.step_id:
            is_newer = failed is None or (event.generation, event.attempt) > (failed.generation, failed.attempt)
            if is_newer and event.error is not None and event.error.type == CHANGED_SINCE:
                failed = event
                read_at_ms = entry.appended_at_ms
    if failed is None or (old is None and failed.current is None):
        return None
    return compare_values(old, failed.expected, failed.current, read_at_ms)


def compare_values(old: bytes | None, expected: bytes | None, current: bytes | None, read_at_ms: int) -> Comparison:
    """Compare three payloads."""
    payloads = (old, expected, current)
    values = tuple(map(_parse, payloads))
    found = sorted(_differences("", values, 0), key=lambda each: not _has_changed(each[1]))
    note = ""
    if any(each is not None and is_cut(each) for each in payloads):
        note = "A value was too large to record, so it is not compared. Read it at the service."
    elif current is None:
        note = "The undo did not report the current value. Read it at the service."
    elif expected is None:
        note = "amends does not know what the call wrote, so the current value may be the call's own."
    written = [(path, texts) for path, texts in found if texts[0] != texts[1]]
    remaining = (_describe(path, texts) for path, texts in written if texts[1] == texts[2] != UNKNOWN)
    return Comparison(
        shorten_value(old),
        shorten_value(expected),
        shorten_value(current),
        read_at_ms,
        tuple(_describe(path, each) for path, each in islice(found, FIELDS_MAX)),
        max(0, len(found) - FIELDS_MAX),
        note,
        tuple(islice(remaining, FIELDS_MAX)),
        is_replaced=bool(written) and all(_is_replaced(*each) for each in written),
    )


def _is_replaced(path: str, texts: tuple[str, ...]) -> bool:
    """Whether nothing is left of a written value. An edited text or a shifted list can still hold a part of it."""
    _, expected, current = texts
    if UNKNOWN in texts or _IN_LIST.search(path):
        return False
    written = expected.strip('"').casefold()
    found = current.strip('"').casefold()
    is_respelt = bool(found) and (written in found or found in written)  # another client may save 90.0 as 90
    return bool(_ONE_WORD.fullmatch(expected)) and not is_respelt


def _parse(payload: bytes | None) -> object:
    if payload is None or is_cut(payload):
        return _NO_VALUE
    try:
        value = json.loads(payload)
    except (ValueError, RecursionError):
        return _NO_VALUE
    level = [value]
    for _ in range(_NESTING_MAX):  # a value that only just parsed could overflow the stack when it is printed
        level = [item for each in level for item in _items(each)]
    return _NO_VALUE if level else value


def _items(value: object) -> Iterable[object]:
    return value.values() if isinstance(value, dict) else value if isinstance(value, list) else ()


def _differences(path: str, values: tuple[object, ...], depth: int) -> Iterator[tuple[str, tuple[str, ...]]]:
    """Yield the path and the texts of each field that differs. A lone known value is yielded too."""
    known = [each for each in values if each is not _NO_VALUE]
    present = [each for each in known if each is not _NO_FIELD]
    texts = tuple(map(_as_text, values))
    if len(known) > 1 and len({text for text, each in zip(texts, values, strict=True) if each is not _NO_VALUE}) == 1:
        return
    # A None among objects usually means that the record did not exist, so the others are still compared by field.
    objects = [each for each in present if isinstance(each, dict) and FORM not in each]
    lists = [each for each in present if isinstance(each, list)]
    containers = objects or lists
    others = [each for each in present if each is not None]
    if depth >= DEPTH_MAX or len(containers) < max(2, len(others)):
        yield path, texts
        return
    if len(containers) < len(known):
        yield path, tuple(map(_outline, values))
    keys = dict.fromkeys(key for each in objects for key in each) if objects else range(max(map(len, lists)))
    for key in keys:
        name = f".{key}" if isinstance(key, str) and _PLAIN_NAME.fullmatch(key) else f"[{_as_text(key)}]"
        yield from _differences(path + name, tuple(_field(each, key) for each in values), depth + 1)


def _outline(value: object) -> str:
    return "{…}" if isinstance(value, dict) else "[…]" if isinstance(value, list) else _as_text(value)


def _field(value: object, key: str | int) -> object:
    if isinstance(value, dict):
        return value.get(key, _NO_FIELD)
    if isinstance(value, list) and isinstance(key, int) and key < len(value):
        return value[key]
    return _NO_VALUE if value is _NO_VALUE else _NO_FIELD


def _as_text(value: object) -> str:
    if value is _NO_VALUE or value is _NO_FIELD:
        return UNKNOWN if value is _NO_VALUE else ABSENT
    text = json.dumps(value, ensure_ascii=False, sort_keys=True)
    # Text that is not normalised looks the same as text that is, although a store tells them apart.
    is_plain = unicodedata.is_normalized("NFC", text) and text.isprintable()
    return text if is_plain else json.dumps(value, sort_keys=True)


def _has_changed(texts: tuple[str, ...]) -> bool:
    _, expected, current = texts
    return expected != current and UNKNOWN not in (expected, current)


def _describe(path: str, texts: tuple[str, ...]) -> FieldValues:
    """Shorten long texts to where the current one first differs from the expected one, or else from the old one."""
    old, expected, current = texts
    one, other = (expected, current) if _has_changed(texts) else (old, expected if current == UNKNOWN else current)
    same = next((n for n, (a, b) in enumerate(zip(one, other, strict=False)) if a != b), min(len(one), len(other)))
    old, expected, current = (_excerpt(text, same) for text in texts)
    return FieldValues(_excerpt(path.removeprefix("."), 0) or WHOLE, old, expected, current, _has_changed(texts))


def _excerpt(text: str, difference: int) -> str:
    if len(text) <= TEXT_CHARACTERS_MAX:
        return text
    start = max(0, min(difference, len(text)) - _BEFORE_DIFFERENCE)
    end = start + TEXT_CHARACTERS_MAX
    return ("…" if start else "") + text[start:end] + ("…" if end < len(text) else "")

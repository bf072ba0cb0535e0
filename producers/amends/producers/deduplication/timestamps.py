"""Recognises two calls that differ only in the time at which they were made. No I/O."""

from __future__ import annotations

import re
from collections.abc import Mapping
from datetime import UTC, datetime
from typing import Any

from amends.schemas.payload.placeholders import SecretDigest
from amends.schemas.rules.data_flow import list_values

_TIME = re.compile(r"\d{4}-\d\d-\d\d[T ]\d\d:\d\d(?::\d\d(?:\.\d+)?)?|(?<![\d.])\d{10}(?:\d{3})*(?:\.\d+)?(?!\d)")
"""A date with a time of day, or a Unix time in seconds or a smaller unit."""
_QUARTER_HOUR = re.compile(r".{13}:(00|15|30|45)(:00(\.0+)?)?")
_NEAR_S = 86_400  # This covers any time zone, and an expiry that is counted from now.


def differ_in_timestamps(earlier: Mapping[str, Any], later: Mapping[str, Any], earlier_at_ms: int) -> bool:
    """Return whether decoded arguments are equal, except for times that seem to have been read off a clock.

    A time that is far from the earlier call, or a slot such as 09:00 that is followed by 09:30, was chosen instead.
    """
    before = _as_text(earlier)
    after = _as_text(later)
    if _TIME.sub("\0", before) != _TIME.sub("\0", after):
        return False
    pairs = zip(_TIME.findall(before), _TIME.findall(after), strict=False)
    changed = [pair for pair in pairs if pair[0] != pair[1]]
    if any(all(map(_QUARTER_HOUR.fullmatch, pair)) for pair in changed):
        return False
    return bool(changed) and all(abs(_to_seconds(time) - earlier_at_ms / 1_000) < _NEAR_S for time, _ in changed)


def _as_text(value: object) -> str:
    if isinstance(value, Mapping):
        return "\n".join(sorted(f"{name} {_as_text(part)}" for name, part in value.items()))
    return "" if isinstance(value, SecretDigest) else "\n".join(list_values(value))


def _to_seconds(time: str) -> float:
    try:
        return int(time[:10]) if time[:10].isdecimal() else datetime.fromisoformat(time).replace(tzinfo=UTC).timestamp()
    except ValueError:  # such as the month 13
        return 0

"""Recognises two calls that differ only in the time at which they were made. No I/O."""

from __future__ import annotations

import re
from collections.abc import Mapping
from datetime import UTC, datetime
from typing import Any, NamedTuple

from amends.schemas.payload.placeholders import SecretDigest, is_marked_secret

_TIME = re.compile(r"\d{4}-\d\d-\d\d[T ]\d\d:\d\d(?::\d\d(?:\.\d+)?)?|(?<![\d.])\d{10}(?:\d{3})*(?:\.\d+)?(?!\d)")
"""A date with a time of day, or a Unix time in seconds or a smaller unit."""
_SLOT_S = 300
_SLACK_S = 600  # A program may read the clock this long before it calls.
_NEAR_S = 86_400  # This covers any time zone, and an expiry that is counted from now.


class Stamped(NamedTuple):
    """A call's arguments as a text without its times, and those times in seconds."""

    rest: str
    times: list[float]


def split_times(arguments: Mapping[str, Any], *, ignores_secrets: bool) -> Stamped:
    """Take the times out of decoded arguments."""
    kept = {name: it for name, it in arguments.items() if not (ignores_secrets and is_marked_secret(it))}
    try:
        text = _as_text(kept)
    except ValueError:  # `str` refuses an integer of thousands of digits
        return Stamped("", [])
    return Stamped(_TIME.sub("\0", text), [_to_seconds(each) for each in _TIME.findall(text)])


def differ_in_timestamps(earlier: Stamped, later: Stamped, earlier_at_ms: int, now_ms: int) -> bool:
    """Return whether two calls are equal, except for times that seem to have been read off a clock.

    A time that is far from its call, or a slot such as 09:00 that is followed by 09:20, was chosen instead.
    """

    def is_reading(before: float, after: float) -> bool:
        age_s = earlier_at_ms / 1_000 - before
        are_slots = before % _SLOT_S == after % _SLOT_S == 0
        if are_slots or abs(age_s) > _NEAR_S:
            return False
        has_moved_on = before < after < now_ms / 1_000 + _NEAR_S
        was_current = abs(age_s) < _SLACK_S
        is_now_as_old = abs(now_ms / 1_000 - after - age_s) < _SLACK_S
        return has_moved_on and (was_current or is_now_as_old)

    if earlier.rest != later.rest:
        return False
    changed = [pair for pair in zip(earlier.times, later.times, strict=False) if pair[0] != pair[1]]
    return bool(changed) and all(is_reading(*pair) for pair in changed)


def _as_text(value: object) -> str:
    if isinstance(value, Mapping):
        return "\n".join(sorted(f"{name} {_as_text(part)}" for name, part in value.items()))
    if isinstance(value, list | tuple):
        return "\n".join(map(_as_text, value))
    return value.digest if isinstance(value, SecretDigest) else str(value)


def _to_seconds(time: str) -> float:
    if time[:10].isdecimal():
        return float(f"{time[:10]}.{time[10:].replace('.', '')}")
    try:
        return datetime.fromisoformat(time).replace(tzinfo=UTC).timestamp()
    except ValueError:  # such as the month 13
        return 0

"""The one syntax of durations, in settings, contracts, the API and command-line options, and in messages."""

from __future__ import annotations

import re
from datetime import timedelta
from itertools import pairwise

_UNITS_MS = {
    name: milliseconds
    for names, milliseconds in (
        ("ms msec msecs millisecond milliseconds", 1),
        ("s sec secs second seconds", 1_000),
        ("m min mins minute minutes", 60_000),
        ("h hr hrs hour hours", 3_600_000),
        ("d day days", 86_400_000),
        ("w week weeks", 604_800_000),
    )
    for name in names.split()
}
_PART = re.compile(r"(\d{1,30}(?:\.\d+)?)([A-Za-z]+)")


def parse_duration(value: object) -> float:
    """Return the milliseconds of a timedelta, or of text such as "500ms", "1h30m" or "2 days". They may be zero.

    Raises:
        ValueError: It is not a duration. A number without a unit is not one.
    """
    if isinstance(value, timedelta):
        return value / timedelta(milliseconds=1)
    text = "".join(str(value).split())
    parts = _PART.findall(text)
    units = [unit for _, unit in parts]
    if not parts or "".join(map("".join, parts)) != text or not _UNITS_MS.keys() >= set(map(str.lower, units)):
        raise ValueError(
            f'{value!r} is not a duration: use a number and a unit (ms, s, m, h, d or w), such as "30s" or "90d"'
        )
    if "M" in units:
        raise ValueError(f"{value!r} is not a duration: M could mean minutes or months, so use m or d")
    return sum(float(number) * _UNITS_MS[unit.lower()] for number, unit in parts)


def spell_duration(duration_ms: float) -> str:
    """Return a duration for a message: "1.5 s" below two minutes, and else rounded down like "2 days 3 hours"."""
    for unit, smaller in pairwise(("day", "hour", "minute", "second")):
        if duration_ms >= max(_UNITS_MS[unit], 120_000):
            count, rest_ms = divmod(int(duration_ms), _UNITS_MS[unit])
            parts = ((count, unit), (rest_ms // _UNITS_MS[smaller], smaller))
            return " ".join(f"{number:,} {name}{'s' * (number != 1)}" for number, name in parts if number)
    return f"{duration_ms / 1000:g} s"

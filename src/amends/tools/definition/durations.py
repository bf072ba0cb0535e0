"""Parse durations such as "90d", "1h30m", "500ms" or a timedelta. A number without a unit is rejected."""

from __future__ import annotations

from datetime import timedelta

from amends.schemas.inputs.durations import parse_duration

Duration = str | timedelta

DURATION_MAX_MS = 100 * 366 * 86_400_000


def duration_ms(value: Duration) -> int:
    """Return `value` in whole milliseconds.

    Raises:
        ValueError: It is not a duration, or not between one millisecond and a hundred years.
    """
    milliseconds = parse_duration(value)
    if not 1 <= milliseconds <= DURATION_MAX_MS:
        raise ValueError(f"{value!r} is not between a millisecond and a hundred years")
    return round(milliseconds)


class DefaultDuration(str):
    """A duration that the user has not chosen, so amends may shorten it where it would reject theirs."""

    __slots__ = ()


DEFAULT_PAUSE = DefaultDuration("24h")

"""Reads the period of a date filter. No I/O."""

from __future__ import annotations

from dataclasses import dataclass
from datetime import UTC, datetime

from amends.console.views.times import format_timestamp


class InvalidFilterError(ValueError):
    """A list cannot be filtered, sorted or downloaded as asked. The message is written for the operator."""


@dataclass(frozen=True, slots=True)
class Period:
    """The times from `since_ms` up to, but not including, `until_ms`. None leaves that end open."""

    since_ms: int | None = None
    until_ms: int | None = None

    def __post_init__(self) -> None:
        if self.since_ms is not None and self.until_ms is not None and self.until_ms <= self.since_ms:
            since, until = (format_timestamp(max(at_ms, 1))[:19] for at_ms in (self.since_ms, self.until_ms))
            raise InvalidFilterError(f"The period must end after it starts, but it runs from {since} to {until} UTC.")


def parse_period(since: str, until: str) -> Period:
    """Read two ISO dates or times, each of which may be empty. A time without an offset is in UTC."""
    return Period(_parse_time(since), _parse_time(until))


def _parse_time(text: str) -> int | None:
    if not text.strip():
        return None
    try:
        at = datetime.fromisoformat(text.strip().upper())
    except ValueError:
        raise InvalidFilterError(
            f"{text[:60]!r} is not a time. Write it like 2026-11-30 or 2026-11-30T12:00."
        ) from None
    return max(0, round(at.replace(tzinfo=at.tzinfo or UTC).timestamp() * 1000))


def format_time_field(text: str) -> str:
    """Return a time as a browser's date and time field expects it, in UTC, or "" if it is not a time."""
    try:
        stamp = format_timestamp(_parse_time(text))
    except InvalidFilterError:
        return ""
    return stamp.removesuffix(".000").removesuffix(":00").replace(" ", "T")

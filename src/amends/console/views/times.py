"""Formats times for display. No I/O."""

from __future__ import annotations

from datetime import UTC, datetime


def format_timestamp(at_ms: int | None) -> str:
    """Format a timestamp in UTC with milliseconds, or return "" if it is not set."""
    if not at_ms or at_ms < 0:
        return ""
    try:
        return datetime.fromtimestamp(at_ms / 1000, UTC).strftime("%Y-%m-%d %H:%M:%S.%f")[:-3]
    except (ValueError, OverflowError, OSError):  # out of range: a faulty clock or a third-party producer
        return f"{at_ms} ms"

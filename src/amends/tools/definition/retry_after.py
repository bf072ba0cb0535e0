"""Convert a `Retry-After` header (RFC 9110, 10.2.3) or a handler's `retry_after` to a delay. No I/O.

After a response with `Retry-After`, in seconds or as a date, the next undo, probe or verify request of that step waits
at least that long, up to an hour. An invalid value is ignored. The delay does not extend `retry_within`, `key_ttl` or
the undo window. This includes the response in a client's exception that a Python handler raises. A handler can also ask
for a delay with `NotUndone("busy", retry_after="90s")`. `Unknown`, `Accepted` and `StillThere` take the same argument.
"""

from __future__ import annotations

import contextlib
import math
from datetime import UTC, datetime, timedelta
from email.utils import parsedate_to_datetime
from typing import Any

from amends.schemas.rules.retries import RETRY_AFTER_MAX_MS
from amends.tools.definition.durations import duration_ms


def delay_ms(value: object, now: datetime) -> int:
    """Return the delay that `value` asks for, at most `RETRY_AFTER_MAX_MS`, or 0 if it is invalid or in the past.

    An invalid value is not an error, because it usually comes from the service and must not change the outcome.
    """
    seconds = _seconds(value, now)
    return math.ceil(min(seconds * 1000, RETRY_AFTER_MAX_MS)) if seconds > 0 else 0


def header_delay_ms(values: list[str], date: str | None, now: datetime) -> int:
    """Return the longest delay of a response's `Retry-After` headers.

    A date is measured from the response's `Date` header, if it has one, because the two clocks may differ.
    """
    sent = _http_date(date or "") or now
    return max((delay_ms(value, sent) for value in values), default=0)


def error_delay_ms(error: BaseException, now: datetime) -> int:
    """Return the delay that the response in the exception of a common client or SDK asks for, or 0."""
    with contextlib.suppress(Exception):  # an attribute may be a property, or anything but headers
        headers: Any = getattr(getattr(error, "response", None), "headers", None) or getattr(error, "headers", {})
        found = {name.lower(): value for name, value in headers.items()}
        return header_delay_ms([found.get("retry-after", "")], found.get("date"), now)
    return 0


def _seconds(value: object, now: datetime) -> float:
    if isinstance(value, timedelta):
        return value.total_seconds()
    if isinstance(value, datetime):
        return value.timestamp() - now.timestamp()
    if isinstance(value, int | float):
        return value
    if not isinstance(value, str):
        return 0
    with contextlib.suppress(ValueError):
        return max(float(part) for part in value.split(","))  # a proxy may join repeated headers
    with contextlib.suppress(ValueError):
        return duration_ms(value) / 1000
    date = _http_date(value)
    return 0 if date is None else (date - now).total_seconds()


def _http_date(text: str) -> datetime | None:
    try:
        date = parsedate_to_datetime(text)
    except (ValueError, OverflowError):
        return None
    return date if date.tzinfo else date.replace(tzinfo=UTC)

"""Convert a rate limit, a `Retry-After` header (RFC 9110, 10.2.3) or a handler's `retry_after` to a delay. No I/O.

After a response with `Retry-After`, in seconds or as a date, the next undo, probe or verify request of that step waits
at least that long, up to an hour. An invalid value is ignored. The delay does not extend `retry_within`, `key_ttl` or
the undo window. This includes the response in a client's exception that a Python handler raises. A handler can also ask
for a delay with `NotUndone("busy", retry_after="90s")`. `Unknown`, `Accepted` and `StillThere` take the same argument.
"""

from __future__ import annotations

import contextlib
import math
from collections.abc import Mapping
from datetime import UTC, datetime, timedelta
from email.utils import parsedate_to_datetime
from typing import Any

from amends.schemas.rules.retries import RETRY_AFTER_MAX_MS
from amends.tools.definition.durations import duration_ms
from amends.tools.http_errors import find_http_status, unwrap

_UNSTATED_WAIT_MS = 60_000
"""GitHub asks for a minute if its response names no time, and Slack counts requests by the minute."""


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


def rate_limit_ms(status: int | None, headers: Mapping[str, str], body: object, now: datetime) -> int:
    """Return how long to wait if a response says "too many requests", or else 0. The headers have lowercase names.

    That is a 429, a 403 with one of GitHub's signs of a limit, or Slack's error `ratelimited`. The request has had no
    effect. A plain 429 gets the least delay, which leaves the wait to the backoff.
    """
    is_used_up = headers.get("x-ratelimit-remaining") == "0"
    is_named = status in (403, 429) and "secondary rate limit" in str(body)
    match body:
        case {"ok": False, "error": "ratelimited"}:
            is_named = True
    has_header = status == 403 and (is_used_up or "retry-after" in headers)
    if not (status == 429 or has_header or is_named):
        return 0
    sent = _http_date(headers.get("date", "")) or now
    wait_ms = delay_ms(headers.get("retry-after"), sent)
    if is_used_up and not wait_ms:  # GitHub's reset is a Unix time in seconds, but other vendors' units differ
        wait_ms = delay_ms(_seconds(headers.get("x-ratelimit-reset"), sent) - sent.timestamp(), sent)
    return wait_ms or (_UNSTATED_WAIT_MS if is_named else 1)


def error_delay_ms(error: BaseException, now: datetime) -> int:
    """Return the delay that the response in a client's exception asks for, or 0. The exception may be wrapped."""
    for cause in unwrap(error):
        with contextlib.suppress(Exception):  # only some causes have headers, and an attribute may be a property
            holder: Any = cause if getattr(cause, "headers", None) else cause.response  # type: ignore[attr-defined]
            found = {name.lower(): value for name, value in holder.headers.items()}
            limit_ms = rate_limit_ms(find_http_status(cause), found, getattr(holder, "data", None), now)
            return limit_ms or header_delay_ms([found.get("retry-after", "")], found.get("date"), now)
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

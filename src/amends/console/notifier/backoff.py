"""Classifies a sink's response and computes when the next request may be sent. No I/O."""

from __future__ import annotations

import re
from collections.abc import Iterable
from enum import StrEnum

from amends.schemas._record import Record
from amends.schemas.rules.retries import RETRY_AFTER_MAX_MS, doubled_ms
from amends.schemas.text import escape_line

# The pause after a failure, and its cap. The pause doubles with each consecutive failure.
PAUSE_MS = 1_000
PAUSE_CAP_MS = 60_000

REFUSED_AGAIN_MS = 600_000

_OF_THE_PAGE = frozenset({400, 409, 413, 422})
"""Statuses that reject one page. Any other error, such as a revoked URL, would affect every page."""
_OF_THE_SINK = re.compile(r'routing[ _]key(?!\\?"\s*:)', re.IGNORECASE)
"""PagerDuty answers 400 to a wrong routing key, which affects every page. An echo of the JSON field does not count."""
REASON_CHARACTERS_MAX = 300


class DeliveryVerdict(StrEnum):
    TAKEN = "taken"
    REFUSED = "refused"  # the sink rejected this page but may accept others
    FAILED = "failed"  # unreachable, overloaded or unauthorised; the sink may still have received the page


class DeliveryResult(Record):
    """The result of one request. `message` describes it on one line, without secrets."""

    verdict: DeliveryVerdict
    message: str
    retry_after_ms: int = 0


def classify_http_status(status: int, retry_after_ms: int = 0, reason: str = "") -> DeliveryResult:
    """Classify a response. `reason` is the text of an error response, from `response_reason`."""
    if 200 <= status < 300:
        verdict = DeliveryVerdict.TAKEN
    elif status in _OF_THE_PAGE and not _OF_THE_SINK.search(reason):
        verdict = DeliveryVerdict.REFUSED
    else:
        verdict = DeliveryVerdict.FAILED
    return DeliveryResult(verdict, f"HTTP {status}: {reason}" if reason else f"HTTP {status}", retry_after_ms)


def response_reason(body: bytes, secrets: Iterable[str]) -> str:
    """Return the start of an error response as one line, without the `secrets`."""
    text = body.decode(errors="replace").replace("\\/", "/")  # JSON may escape the slashes of a URL
    for secret in secrets:
        text = text.replace(secret, "********")
    return escape_line(" ".join(text.split())[:REASON_CHARACTERS_MAX])


class SinkBackoff(Record):
    """A sink's backoff state: when the next request is allowed, and how long the sink has been failing."""

    next_at_ms: int = 0
    failures: int = 0  # consecutive failures
    failing_since_ms: int = 0
    message: str = ""  # describes the last failure


def next_sink_backoff(pace: SinkBackoff, answer: DeliveryResult, now_ms: int, gap_ms: int) -> SinkBackoff:
    """Return the backoff state after a response. `gap_ms` is the minimum interval between two requests."""
    wait_ms = max(gap_ms, min(answer.retry_after_ms, RETRY_AFTER_MAX_MS))
    if answer.verdict is not DeliveryVerdict.FAILED:
        return SinkBackoff(now_ms + wait_ms)
    pause_ms = doubled_ms(PAUSE_MS, pace.failures, PAUSE_CAP_MS)
    since_ms = pace.failing_since_ms if pace.failures else now_ms
    return SinkBackoff(now_ms + max(wait_ms, pause_ms), pace.failures + 1, since_ms, answer.message)

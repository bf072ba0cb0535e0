"""Stable ids for the requests and tasks that a workflow sends. No I/O.

A request's or task's id is a digest of its content and of the number of equal requests before it. Two equal requests
therefore differ, and a resumed caller derives the same ids again. A request that failed, got no answer or was rolled
back gives its number back, so that the next equal request is its retry.

Requests are equal if they have the same method, URL and body, and tasks if they have the same name and arguments. If a
body changes between tries or is streamed, send an `Idempotency-Key` header, which then identifies the request. Equal
requests of two different workflows are two children, even with the same `Idempotency-Key` or task id.
"""

from __future__ import annotations

import hashlib
import re
from collections.abc import Mapping
from dataclasses import dataclass

from amends.producers.extension.model import LedgerPosition, is_rolled_back
from amends.schemas.commands import EndedEpoch

_BOUNDARY = re.compile(r'multipart/.*boundary="?([^";\s]+)', re.IGNORECASE)


@dataclass(slots=True)
class SentRequest:
    """One of a caller's equal requests."""

    id: str
    first_sent_at_ms: int
    position: LedgerPosition
    may_be_retried: bool = False


class RequestIds:
    """The requests that one caller has sent. Not thread-safe."""

    def __init__(self) -> None:
        self._by_content: dict[str, list[SentRequest]] = {}
        self._by_key: dict[tuple[str, str], SentRequest] = {}

    def take(
        self, content: str, position: LedgerPosition, turns: tuple[EndedEpoch, ...], now_ms: int, key: str = ""
    ) -> SentRequest:
        """Return the request that is being sent: a retry of an earlier one, or a new one.

        Args:
            key: A name that the sender gave the request. Equal requests with one key are the same request.
        """
        equal = self._by_content.setdefault(content, [])
        request = self._by_key.get((content, key)) or next(
            (each for each in equal if each.may_be_retried or is_rolled_back((each.position,), turns)), None
        )
        if request is None:
            request = SentRequest(digest_parts(content, str(len(equal))), now_ms, position)
            equal.append(request)
        request.position = position
        request.may_be_retried = False
        if key:
            self._by_key[content, key] = request
        return request


def describe_request(method: str, url: str, headers: Mapping[str, str], body: bytes | None) -> tuple[str, str]:
    """Return the digest of an HTTP request's content, and its idempotency key or "".

    Args:
        headers: The headers, with names in lower case.
        body: None if it is streamed.
    """
    if key := headers.get("idempotency-key", ""):
        return digest_parts(method, url, "key", key), key
    if body and (boundary := _BOUNDARY.match(headers.get("content-type", ""))):
        body = body.replace(boundary[1].encode(), b"")  # each try has another random boundary
    return digest_parts(method, url, "body", body or b""), ""


def digest_parts(*parts: str | bytes) -> str:
    """Return a digest of a sequence of values."""
    digest = hashlib.sha256()
    for part in parts:
        data = part.encode(errors="surrogatepass") if isinstance(part, str) else part
        digest.update(len(data).to_bytes(8))
        digest.update(data)
    return digest.hexdigest()[:32]

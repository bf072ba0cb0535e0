"""The JSON-over-HTTP client that the example tools and the audit use."""

from __future__ import annotations

import http.client
import json
from typing import Any
from urllib.parse import urlsplit


class Refused(Exception):  # noqa: N818 - the name is recorded in the ledger
    """The service rejected the request, which had no effect."""


class NotFound(Refused):
    """The service has no resource with this id."""


class Unavailable(Exception):  # noqa: N818 - the name is recorded in the ledger
    """The service returned a server error, was unreachable or did not respond. The outcome is unknown."""


def call(
    method: str, url: str, body: dict[str, Any] | None = None, *, key: str = "", timeout_s: float = 30, token: str = ""
) -> Any:
    """Send one request and return the decoded response.

    Raises NotFound for 404, Refused for other 3xx and 4xx statuses, and Unavailable for 5xx and network errors.
    """
    address = urlsplit(url)
    headers = {"Content-Type": "application/json"}
    if key:
        headers["Idempotency-Key"] = key
    if token:
        headers["Authorization"] = f"Bearer {token}"
    path = address.path + (f"?{address.query}" if address.query else "")
    connection = http.client.HTTPConnection(address.netloc, timeout=timeout_s)
    try:
        connection.request(method, path, json.dumps(body) if body is not None else None, headers)
        answer = connection.getresponse()
        content = answer.read()
    except (OSError, http.client.HTTPException) as broken:
        raise Unavailable(f"{method} {url}: {broken!r}") from broken
    finally:
        connection.close()
    if answer.status < 300:
        return json.loads(content)
    message = f"{method} {url}: {answer.status} {content.decode(errors='replace')[:200]}"
    if answer.status == 404:
        raise NotFound(message)
    raise Refused(message) if answer.status < 500 else Unavailable(message)

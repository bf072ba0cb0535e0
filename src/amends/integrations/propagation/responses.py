"""Decides when a response may leave the service, and which response reports an error of amends. No I/O.

- A `GET`, `HEAD`, `OPTIONS`, `TRACE` or `QUERY` starts no workflow, and writes nothing to the ledger.
- A 2xx or 3xx response is held until the processor confirms the child's success. Without a confirmation, the caller
  gets 503 instead.
- After a 4xx, a 5xx or an exception, the child is rolled back. The caller's workflow continues, and its code decides
  what to do.
- If the caller or one of its ancestors is being rolled back, or a failed try left an effect, the response is 409, and
  the handler does not run.
- If the ledger is unreachable, or a failed try is still being undone, the response is 503 with `Retry-After`, and the
  handler does not run.
- A stream is part of the child, and only its end is held. If the child fails, the connection breaks. A response counts
  as streamed if its length is unknown or over 1 MiB.
- If the client disconnects, a handler that finishes has succeeded, and its work stays unless the caller is rolled back.
  A cancelled handler or unfinished stream is undone after its lease, unless a retry resumes it.
- A background task's tool call raises `Rejected`, because the child ended with the response. Give a background task its
  own `workflow(id, parent=reference)`, and take the reference in the handler, from
  `scope["amends.workflow"].reference()` or the same key of the WSGI environment.
"""

from __future__ import annotations

import json
from http import HTTPStatus

from amends.integrations.propagation.tickets import InvalidTicketError
from amends.schemas._record import Record
from amends.tools.errors import AmendsError, NotConfirmed, WorkflowTurned

READ_METHODS = frozenset({"GET", "HEAD", "OPTIONS", "TRACE", "QUERY"})
WORKFLOW_KEY = "amends.workflow"
"""The key of a request's `workflow` in the ASGI scope and the WSGI environment."""
HELD_BYTES_MAX = 1024 * 1024

_WITHOUT_BODY = (HTTPStatus.NO_CONTENT, HTTPStatus.RESET_CONTENT, HTTPStatus.NOT_MODIFIED)


class ErrorResponse(Exception):  # noqa: N818 - the ledger shows this name as the cause
    """The handler answered with a 4xx or 5xx status."""


class IncompleteResponse(BaseException):
    """The response ended early, as when the client disconnects. Like a cancellation, it leaves the workflow open."""


class ResponseProgress:
    """Tracks a response, so that the workflow ends before the client can consider the response complete.

    A response of a known, moderate length is held back whole. Any other is streamed, and only its end is held back.
    """

    def __init__(self, status: int, content_length: str | None) -> None:
        self.failure = ErrorResponse(f"the handler answered {status}") if status >= 400 else None
        text = "0" if status in _WITHOUT_BODY else (content_length or "").strip()
        self._remaining = int(text) if text.isascii() and text.isdigit() else None
        self.is_streamed = self._remaining is None or self._remaining > HELD_BYTES_MAX

    def is_completed_by(self, size: int) -> bool:
        """Count a chunk of the body, and return whether the workflow must end before it is sent."""
        if self._remaining is not None:
            self._remaining -= size
        return self.failure is not None or (self._remaining is not None and self._remaining <= 0)


class Refusal(Record):
    """A response that the middleware sends instead of the handler's. It does not quote the ledger or the request."""

    status: HTTPStatus
    detail: str

    @property
    def body(self) -> bytes:
        return json.dumps({"detail": f"amends: {self.detail}"}).encode()

    @property
    def headers(self) -> list[tuple[str, str]]:
        retry = [("retry-after", "1")] if self.status is HTTPStatus.SERVICE_UNAVAILABLE else []
        return [("content-type", "application/json"), ("content-length", str(len(self.body))), *retry]


def refuse_request(error: InvalidTicketError | AmendsError) -> Refusal:
    """Return the response for a request whose handler was not run."""
    if isinstance(error, InvalidTicketError):
        return Refusal(HTTPStatus.FORBIDDEN, f"the request was not run, because of its Amends-Workflow header: {error}")
    if error.retry_safe:
        return Refusal(HTTPStatus.SERVICE_UNAVAILABLE, "the request cannot be recorded yet and was not run; retry it")
    if isinstance(error, WorkflowTurned):
        return Refusal(HTTPStatus.CONFLICT, "the request was not run, because its workflow is being rolled back")
    return Refusal(
        HTTPStatus.CONFLICT, "the request was not run, because it might repeat an effect; see the service's log"
    )


def withdraw_success(error: AmendsError) -> Refusal:
    """Return the response for a request whose handler succeeded, but whose workflow did not."""
    what = "is not confirmed yet" if isinstance(error, NotConfirmed) else "was rolled back"
    return Refusal(HTTPStatus.SERVICE_UNAVAILABLE, f"the request's work {what}; it is safe to retry it")

"""Gives every failure under `/api/` one format: `{"error": code, "message": text}`."""

from __future__ import annotations

import json
import logging
from collections.abc import Awaitable, Callable, Coroutine
from typing import Any

from fastapi import Request, Response
from fastapi.exceptions import RequestValidationError
from fastapi.routing import APIRoute
from starlette.exceptions import HTTPException

from amends.console.actions.bulk import UnknownBulk
from amends.console.advisor.service import AdvisorFailed
from amends.console.auth.identity import AccessDenied
from amends.console.cli.output import truncate_text
from amends.console.client.messages import Error
from amends.console.decisions.incidents import Refused
from amends.console.decisions.model import ActionResult
from amends.console.store import InvalidCursorError, StoreError
from amends.console.views.lists.period import InvalidFilterError
from amends.kafka.errors import KafkaFault
from amends.schemas.text import valid_text

log = logging.getLogger("amends.console")

RESPONSES: dict[int | str, dict[str, Any]] = {
    "4XX": {"model": Error, "description": "The request was rejected and had no effect."},
    "5XX": {"model": Error, "description": "Kafka, the advisor or the console failed."},
}

_KNOWN: dict[type[Exception], tuple[int, str]] = {
    InvalidCursorError: (422, "invalid_request"),
    InvalidFilterError: (422, "invalid_request"),
    UnknownBulk: (404, "not_found"),
    Refused: (422, "refused"),
    AdvisorFailed: (502, "advisor_failed"),
    KafkaFault: (503, "kafka_unavailable"),
    StoreError: (503, "database_unavailable"),
}


class ApiError(Exception):
    """Ends a request with an error response."""

    def __init__(self, status: int, code: str, message: str, result: ActionResult | None = None) -> None:
        super().__init__(message)
        self.status = status
        self.body = Error(error=code, message=valid_text(message), result=result)

    def response(self) -> Response:
        content = self.body.model_dump_json(exclude=None if self.body.result else {"result"})
        return Response(content, self.status, media_type="application/json")


def not_found(what: str, wanted: str) -> ApiError:
    return ApiError(404, "not_found", f"there is no {what} {truncate_text(wanted, 200)!r}")


class ApiRoute(APIRoute):
    """A route that converts its own failures, so that the pages' handlers for the same exceptions do not apply."""

    def get_route_handler(self) -> Callable[[Request], Coroutine[Any, Any, Response]]:
        handle: Callable[[Request], Awaitable[Response]] = super().get_route_handler()

        async def handle_errors(request: Request) -> Response:
            try:
                await _require_unicode(request)
                return await handle(request)
            except AccessDenied:
                raise
            except Exception as error:
                return _convert(error, request).response()

        return handle_errors


async def _require_unicode(request: Request) -> None:
    """Make the operator's notes valid. Reject a lone surrogate elsewhere, as a repair would change an id or a value."""
    if b"\\ud" in (await request.body()).lower():
        try:
            body = await request.json()  # the route gets this same object
            for name in ("reason", "evidence", "by"):
                if isinstance(body.get(name), str):
                    body[name] = valid_text(body[name])
            json.dumps(body, ensure_ascii=False).encode()
        except (ValueError, AttributeError, RecursionError):
            raise ApiError(422, "invalid_request", "the body is not JSON with valid Unicode text") from None


def _convert(error: Exception, request: Request) -> ApiError:
    if isinstance(error, ApiError):
        return error
    if isinstance(error, RequestValidationError):
        # The values are left out, because they may be large or secret.
        problems = [f"{'.'.join(map(str, each['loc']))}: {each['msg']}" for each in error.errors()[:5]]
        return ApiError(422, "invalid_request", truncate_text("; ".join(problems), 1_000))
    if isinstance(error, HTTPException):
        return ApiError(error.status_code, "invalid_request", error.detail)
    if isinstance(error, Refused) and error.late:
        return ApiError(409, "conflict", str(error))
    for kind, (status, code) in _KNOWN.items():
        if isinstance(error, kind):
            return ApiError(status, code, str(error))
    log.error("%s %r failed", request.method, request.url.path, exc_info=error)
    return ApiError(500, "internal", "the console failed to handle the request; its log has the cause")

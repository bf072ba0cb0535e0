"""ASGI middleware that runs each request as a child of its caller's workflow, for FastAPI, Starlette and Django."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, MutableMapping, Sequence
from typing import Any

from amends.integrations.propagation.receiving import Delivery, Service, choose_root_id
from amends.integrations.propagation.responses import (
    READ_METHODS,
    WORKFLOW_KEY,
    IncompleteResponse,
    Refusal,
    ResponseProgress,
    refuse_request,
    withdraw_success,
)
from amends.integrations.propagation.tickets import HEADER, InvalidTicketError
from amends.integrations.propagation.trace_context import TRACE_HEADERS, TraceContext
from amends.tools.errors import AmendsError

__all__ = ["WorkflowMiddleware"]

_Message = MutableMapping[str, Any]
_Receive = Callable[[], Awaitable[_Message]]
_Send = Callable[[_Message], Awaitable[None]]

_WANTED = frozenset(name.encode() for name in (HEADER, *TRACE_HEADERS))


class WorkflowMiddleware:
    """Runs each request that carries a signed workflow reference as a child of that workflow.

    A retry resumes the child, and a 4xx, a 5xx or an exception fails it. A successful response is completed only after
    the processor has confirmed the child's success. The handler finds the workflow in `scope["amends.workflow"]`.

    Args:
        app: The ASGI application.
        secrets: The secrets that trusted callers sign with. Defaults to `AMENDS_SERVICES__SECRETS`.
        root: Whether a request without a reference starts a workflow of its own. A function receives the ASGI scope,
            and returns a bool or the workflow's id. Requests with the same id are retries of each other.
        options: Keyword arguments for `workflow`, such as `agent` and `lease`.

    Raises:
        ContractError: No secret is set, and `root` is false.
    """

    def __init__(
        self,
        app: Callable[[Any, Any, Any], Awaitable[None]],
        *,
        secrets: str | Sequence[str] | None = None,
        root: bool | Callable[[Any], str | bool | None] = False,
        **options: Any,
    ) -> None:
        self.app = app
        self._root = root
        self._service = Service(secrets, is_root=bool(root), options=options)

    async def __call__(self, scope: _Message, receive: _Receive, send: _Send) -> None:
        if scope["type"] != "http" or WORKFLOW_KEY in scope:  # a mounted application may have the middleware too
            return await self.app(scope, receive, send)
        headers = _read_headers(scope)
        try:
            delivery = await self._open(scope, headers)
        except (InvalidTicketError, AmendsError) as error:
            self._service.log_refusal(error)
            return await _refuse(refuse_request(error), send)
        if delivery is None:
            with TraceContext.read(headers).continued():
                return await self.app(scope, receive, send)
        scope[WORKFLOW_KEY] = delivery.workflow
        response = _HeldResponse(delivery, send)
        try:
            with delivery.active():
                await self.app(scope, receive, response.send)
        except BaseException as error:
            await delivery.close_async(error)
            if not (response.is_withdrawn and isinstance(error, Exception)):
                raise
        await delivery.close_async(IncompleteResponse())  # no effect if the response was completed
        return None

    async def _open(self, scope: _Message, headers: dict[str, str]) -> Delivery | None:
        if scope["method"] in READ_METHODS:
            return None
        target = f"{scope['path']}?{scope.get('query_string', b'').decode('latin-1')}"
        root_id = None if HEADER in headers else choose_root_id(self._root, scope)
        delivery = self._service.receive_request(scope["method"], target, headers, root_id)
        if delivery is not None:
            await delivery.open_async()
        return delivery


class _HeldResponse:
    """Passes a response on, and ends the workflow before the message that completes it."""

    def __init__(self, delivery: Delivery, send: _Send) -> None:
        self.is_withdrawn = False
        self._delivery = delivery
        self._send = send
        self._progress: ResponseProgress | None = None
        self._held: list[_Message] = []
        self._has_started = False

    async def send(self, message: _Message) -> None:
        if message["type"] == "http.response.start":
            headers = [*message.get("headers", ()), *_encode(self._delivery.response_headers)]
            length = next(
                (value.decode("latin-1") for name, value in headers if name.lower() == b"content-length"), None
            )
            self._progress = ResponseProgress(message["status"], length)
            self._held.append({**message, "headers": headers})
            return
        self._held.append(message)
        if self._progress is not None and not self._delivery.is_closed:
            if self._progress.is_completed_by(len(message.get("body", b""))) or not message.get("more_body"):
                await self._end(self._progress)
            elif not self._progress.is_streamed:
                return
        held, self._held, self._has_started = self._held, [], self._progress is not None
        for each in held:
            await self._send(each)

    async def _end(self, progress: ResponseProgress) -> None:
        try:
            await self._delivery.close_async(progress.failure)
        except AmendsError as error:  # it is raised into the application, so that background tasks do not run
            self._held.clear()
            if not self._has_started:
                self.is_withdrawn = True
                await _refuse(withdraw_success(error), self._send)
            raise


def _read_headers(scope: _Message) -> dict[str, str]:
    """Return the headers that amends uses. A repeated one is joined with commas, as WSGI servers do."""
    found: dict[str, list[str]] = {}
    for name, value in scope.get("headers", ()):
        if name.lower() in _WANTED:
            found.setdefault(name.lower().decode(), []).append(value.decode("latin-1"))
    return {name: ",".join(values) for name, values in found.items()}


def _encode(headers: list[tuple[str, str]]) -> list[tuple[bytes, bytes]]:
    return [(name.encode(), value.encode()) for name, value in headers]


async def _refuse(refusal: Refusal, send: _Send) -> None:
    await send({"type": "http.response.start", "status": refusal.status.value, "headers": _encode(refusal.headers)})
    await send({"type": "http.response.body", "body": refusal.body})

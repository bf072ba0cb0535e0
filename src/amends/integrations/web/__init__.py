"""Ready routes that show a chat's turns and undo them, and the web component `<amends-turn>` that uses them.

The routes are told apart by the last segment of the path, and the component finds them beside its own URL. So neither
needs to know a mount's or a proxy's prefix. Reading is a POST too, because a history's ids may not fit into a URL.
"""

from __future__ import annotations

import asyncio
import inspect
from collections.abc import Callable, Iterable
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from contextvars import copy_context
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Annotated, Any

import msgspec

from amends.integrations._extras import needs_extra
from amends.integrations.outcomes import UNAVAILABLE, Outcome, read_outcome
from amends.producers import Receipt, undo_async
from amends.schemas.rules.undo_requests import PARTIAL, CallState
from amends.tools.definition.durations import Duration, duration_ms
from amends.tools.errors import LedgerUnavailable, LedgerUncertain

with needs_extra("web"):
    from starlette.concurrency import run_in_threadpool
    from starlette.requests import ClientDisconnect, Request
    from starlette.responses import FileResponse, JSONResponse, Response
    from starlette.types import Receive, Scope, Send

__all__ = ["UndoRoutes"]

_SCRIPT = Path(__file__).with_name("turn.js")
_BODY_BYTES_MAX = 32_768
_READERS_MAX = 8


class _Read(msgspec.Struct, forbid_unknown_fields=True):
    messages: Annotated[list[str], msgspec.Meta(max_length=50)]


class _Undo(msgspec.Struct, forbid_unknown_fields=True):
    message: str


_BODIES: dict[str, type[_Read | _Undo]] = {"outcomes": _Read, "undo": _Undo}


class UndoRoutes:
    """An ASGI application that serves `turn.js`, reads the outcomes of a user's turns, and takes her Undo.

    Mount it, as in `app.mount("/amends", UndoRoutes(find_thread))`. Both functions may be sync or async.

    Args:
        find_thread: Gets Starlette's `Request`. Returns the thread of the user who is logged in, or None for a 401.
        on_undo: Gets the request and the `Receipt` once a change is undone, to repair your own state. It runs again if
            the request is repeated.
        keep_later: As for `undo`. A browser cannot choose it.
        origins: Other origins whose pages may use the routes, such as "https://app.example.com".
        read_within: How long to wait for one outcome. After that, it and the rest of the request are `unavailable`.
    """

    def __init__(
        self,
        find_thread: Callable[[Request], object],
        *,
        on_undo: Callable[[Request, Receipt], object] | None = None,
        keep_later: bool = False,
        origins: Iterable[str] = (),
        read_within: Duration = "3s",
    ) -> None:
        self._find_thread = find_thread
        self._on_undo = on_undo
        self._keep_later = keep_later
        self._origins = frozenset(origins)
        self._read_within_s = duration_ms(read_within) / 1000
        self._readers = ThreadPoolExecutor(_READERS_MAX, "amends-outcomes")  # An outage must not fill the server's.

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        if scope["type"] != "http":
            return
        with suppress(ClientDisconnect):
            response = await self._respond(Request(scope, receive))
            await response(scope, receive, send)

    async def _respond(self, request: Request) -> Response:
        name = request.scope["path"].rpartition("/")[2]
        if name == _SCRIPT.name:
            return FileResponse(_SCRIPT, media_type="text/javascript", headers={"Cache-Control": "no-cache"})
        if request.method != "POST" or name not in _BODIES:
            return _refuse(404, "The routes are GET turn.js, POST outcomes and POST undo.")
        if not self._is_from_own_page(request):
            return _refuse(403, "The request comes from another origin. If that is yours, list it in `origins`.")
        if not request.headers.get("content-type", "").startswith("application/json"):  # No form can send this type.
            return _refuse(415, "Send the body as application/json.")
        thread = await _call(self._find_thread, request)
        if not thread:
            return _refuse(401, "Log in first.")
        body = b""
        async for chunk in request.stream():
            body += chunk
            if len(body) > _BODY_BYTES_MAX:
                return _refuse(413, f"The body has over {_BODY_BYTES_MAX} bytes.")
        try:
            asked = msgspec.json.decode(body, type=_BODIES[name])
        except ValueError:
            return _refuse(400, 'Send {"message": ID} to undo, or {"messages": [ID]} with up to 50 ids to outcomes.')
        if isinstance(asked, _Undo):
            outcome = await self._undo(request, asked.message, str(thread))
            return JSONResponse(outcome.as_json())
        outcomes = await self._read(asked.messages, str(thread))
        return JSONResponse([each.as_json() for each in outcomes])

    def _is_from_own_page(self, request: Request) -> bool:
        origin = request.headers.get("origin")
        if origin in self._origins:
            return True
        if site := request.headers.get("sec-fetch-site"):  # No proxy changes it, but plain HTTP lacks it.
            return site == "same-origin"
        return origin is None or origin.partition("://")[2] == request.headers.get("host")

    async def _read(self, messages: list[str], thread: str) -> list[Outcome]:
        """Read one outcome after another, so that a request waits only once while amends is down."""
        outcomes = [UNAVAILABLE] * len(messages)
        with suppress(TimeoutError):
            for number, message in enumerate(messages):
                read = partial(read_outcome, message, thread=thread, keep_later=self._keep_later)
                reading = asyncio.wrap_future(self._readers.submit(copy_context().run, read))
                outcomes[number] = await asyncio.wait_for(reading, self._read_within_s)
                if outcomes[number] == UNAVAILABLE:
                    break
        return outcomes

    async def _undo(self, request: Request, message: str, thread: str) -> Outcome:
        [before] = await self._read([message], thread)
        if before == UNAVAILABLE:
            return before
        try:
            receipt = await undo_async(message, thread=thread, by=thread, keep_later=self._keep_later)
        except (LedgerUnavailable, LedgerUncertain):
            return UNAVAILABLE
        states = {each.state for each in receipt.changes}
        if self._on_undo is not None and states & {CallState.UNDONE, PARTIAL}:
            await _call(self._on_undo, request, receipt)
        [after] = await self._read([message], thread)
        return replace(after, receipt=receipt)


async def _call(function: Callable[..., Any], *arguments: object) -> object:
    """Call a function of the application, which may block or be async."""
    result = await run_in_threadpool(function, *arguments)
    return await result if inspect.isawaitable(result) else result


def _refuse(status: int, detail: str) -> Response:
    return JSONResponse({"detail": detail}, status)

"""Trims the query of every page and every read of the API. A write acts on exactly the id that a read has shown."""

from __future__ import annotations

from urllib.parse import urlencode

from fastapi.concurrency import run_in_threadpool
from starlette.datastructures import QueryParams
from starlette.types import ASGIApp, Receive, Scope, Send

from amends.console.store.trimming import trim
from amends.schemas._record import Record
from amends.schemas.inputs.id_files import SPACES

_EXACT = ("step", "resource")  # only links and programs send these


class TrimQuery(Record):
    """The middleware. It reads the database only for a value with outer spaces."""

    app: ASGIApp

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        if scope.get("method") == "GET":
            pairs = QueryParams(scope["query_string"]).multi_items()
            for number, (name, value) in enumerate(pairs):
                if name not in _EXACT and value != value.strip(SPACES):
                    pairs[number] = name, await run_in_threadpool(trim, scope["app"].state.services.store, name, value)
                    scope["query_string"] = urlencode(pairs).encode()
        await self.app(scope, receive, send)

"""Adds the API and its OpenAPI document to an app.

`/api/v1/openapi.json` describes every route. Send a token as `Authorization: Bearer TOKEN`. This example previews a
bulk retry, runs it with the `id` from the preview, and reads its progress:

    api() {
      curl -sS -H "Authorization: Bearer $TOKEN" -H "Content-Type: application/json" "$URL/api/v1/$1" "${@:2}"
    }
    api bulk -d '{"action": "retry", "filter": {"tool": "payments.charge"}}'
    api bulk/$ID/run -d '{"reason": "the payment service is back"}'
    api bulk/$ID

- Results: One result is in `data`. A paged list has `items` and `next`; pass `next` as `after` for the following page.
- Lists: `sort=-amount:EUR` puts the largest amounts in euros first. `incidents.csv` and the other lists' files take the
  same filters as their lists.
- Age: `state.age_ms` is the age of the data, and `state.current` is false if it is behind. Add `wait=true` to a read to
  include everything that is already in Kafka.
- Errors: `{"error": CODE, "message": TEXT}`. Unknown parameters and keys are errors.
- Actions: `GET actions?target=incident&id=ID` lists what is possible. To take one, POST it to `actions` with its
  `version` and a `reason`. An action with a `risk` also needs `accept_risk`. The status 409 means that someone acted
  first.
- Resources: `GET holders?resource=ID` lists the running and recent workflows that hold an external resource id.
  `digest=` searches by the resource digests in a STARTED event's `touches`.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import cache
from inspect import isawaitable
from typing import Any

from fastapi import Depends, FastAPI, Request, Response
from fastapi.exception_handlers import http_exception_handler
from fastapi.openapi.utils import get_openapi
from fastapi.responses import JSONResponse
from fastapi.security import HTTPBearer
from starlette.exceptions import HTTPException

from amends.console.api import actions, advice, holders, incidents, overview, reports, rewinds, workflows
from amends.console.api.errors import RESPONSES, ApiError
from amends.console.api.lane_roles import require_own_lanes
from amends.console.auth.identity import Permission
from amends.console.auth.rules import requires
from amends.console.client.messages import PREFIX

DESCRIPTION = """\
Read the state of workflows and incidents, and act on them.

- Send an API token as `Authorization: Bearer TOKEN`. The console of `amends up` needs none.
- Every role may read. Each route that acts names the role that it needs.
- A response has `data`, or `items` and `next` for a paged list, and `state`, which says how current the data is.
- An error has `error`, a stable code, and `message`.
- Times are milliseconds since 1970 in UTC. Amounts are decimal strings. Bytes are URL-safe base64.
"""


def install_api(app: FastAPI) -> None:
    """Add the routes under `/api/v1`. Call this after the pages have added their error handlers."""
    app.state.require_own_lanes = require_own_lanes
    # This only describes the token in the document. The login middleware checks it.
    bearer = HTTPBearer(scheme_name="token", description="A token from `amends tokens create`.", auto_error=False)
    for part in (overview, workflows, holders, incidents, actions, rewinds, advice, reports):
        app.include_router(
            part.router,
            prefix=PREFIX,
            dependencies=[requires(Permission.VIEW), Depends(bearer)],
            responses=RESPONSES,
            generate_unique_id_function=lambda route: route.name,
        )

    @app.get(f"{PREFIX}/openapi.json", dependencies=[requires(Permission.VIEW)], include_in_schema=False)
    def get_document() -> Response:
        return JSONResponse(document())

    @cache
    def document() -> dict[str, Any]:
        return get_openapi(title="amends console", version="1", description=DESCRIPTION, routes=app.routes)

    handle_page_error: Callable[..., Any] = app.exception_handlers.get(HTTPException, http_exception_handler)

    @app.exception_handler(HTTPException)
    async def handle_no_route(request: Request, error: HTTPException) -> Any:
        if request.url.path.startswith("/api/"):
            message = f"this console has no such route or method: see {PREFIX}/openapi.json"
            return ApiError(error.status_code, "no_route", message).response()
        response = handle_page_error(request, error)
        return await response if isawaitable(response) else response

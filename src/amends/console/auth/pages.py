"""The responses for a refused request, and the interface to the pages that `amends.console.web` renders."""

from __future__ import annotations

from collections.abc import Callable
from urllib.parse import quote, urlencode

from starlette.requests import Request
from starlette.responses import JSONResponse, PlainTextResponse, RedirectResponse, Response

from amends.console.auth.identity import AccessDenied
from amends.console.auth.origins import safe_return_path
from amends.console.auth.rules import READS
from amends.schemas._record import Record


class LoginPage(Record):
    """What the login page shows. `next` is the path to open afterwards."""

    next: str
    oidc_url: str | None
    accepts_token: bool
    error: str = ""


RenderLogin = Callable[[Request, LoginPage], Response]
RenderError = Callable[[Request, int, str], Response]


def render_plain_login(request: Request, page: LoginPage) -> Response:
    return PlainTextResponse(page.error or "Log in first.")


def render_plain_error(request: Request, status: int, message: str) -> Response:
    return PlainTextResponse(message, status)


def build_refusal(request: Request, denied: AccessDenied, render_error: RenderError) -> Response:
    """Return JSON to a script, and the login page or an error page to a browser."""
    path = request.scope["path"]
    response: Response
    if path.startswith("/api/") or path == "/metrics":
        response = JSONResponse({"error": denied.code, "message": str(denied)}, denied.status)
    elif denied.code == "bad_host":  # templates may build URLs from the Host header
        response = PlainTextResponse(str(denied))
    elif denied.status == 401 and request.method in READS and "authorization" not in request.headers:
        query = request.scope["query_string"].decode("latin-1")
        login = "/login?" + urlencode({"next": safe_return_path(quote(path) + (f"?{query}" if query else ""))})
        if "hx-request" not in request.headers:
            return RedirectResponse(login, 303)
        response = PlainTextResponse(str(denied), headers={"HX-Redirect": login})
    else:
        response = render_error(request, denied.status, str(denied))
    response.status_code = denied.status
    if denied.status == 401:
        response.headers["WWW-Authenticate"] = "Bearer"
    if denied.retry_after_s:
        response.headers["Retry-After"] = str(denied.retry_after_s)
    return response

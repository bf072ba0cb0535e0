"""Applies login, access rules and the request guards to an assembled app."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any

from fastapi import FastAPI, Request
from starlette.responses import Response
from starlette.types import ASGIApp

from amends.common.clock import wall_ms
from amends.console.access_settings import AccessSettings
from amends.console.auth.access import Access, Audit
from amends.console.auth.guard import Guard
from amends.console.auth.identity import AccessDenied
from amends.console.auth.login import LoginRoutes
from amends.console.auth.pages import RenderError, RenderLogin, build_refusal, render_plain_error, render_plain_login
from amends.console.auth.rules import find_routes_without_rule
from amends.console.auth.startup import check_login
from amends.console.store.database import Database
from amends.console.store.database.memory import MemoryDatabase

UVICORN_OPTIONS: Mapping[str, Any] = {
    "proxy_headers": False,  # the peer address decides whether a proxy is trusted, so no header may rewrite it
    "access_log": False,  # URLs hold OIDC codes, search terms, and any token that a user pastes there by mistake
    "server_header": False,
}


def protect(
    app: FastAPI,
    settings: AccessSettings,
    *,
    host: str,
    signing: bool,
    render_login: RenderLogin = render_plain_login,
    render_error: RenderError = render_plain_error,
    clock: Callable[[], int] = wall_ms,
    database: Database | None = None,
    secret: bytes = b"",
    audit: Audit | None = None,
    login_token: str = "",
) -> Access:
    """Protect an app that has all its routes. Serve it with `UVICORN_OPTIONS`.

    Args:
        host: The address on which the console listens.
        signing: Decisions are signed or verified in this installation.
        database: Holds the logins. Without one, they last as long as the app.
        secret: Authenticates the logins in the database.

    Raises:
        SettingsWrong: The console needs a login and has none.
        RuntimeError: A route has no access rule.
    """
    check_login(settings, host=host, signing=signing)
    database = database or MemoryDatabase()
    access = Access(
        settings, database, signing=signing, clock=clock, secret=secret, audit=audit, login_token=login_token
    )
    app.include_router(LoginRoutes(access, render_login).build_router())
    _check_rules(app)

    @app.exception_handler(AccessDenied)
    async def refuse(request: Request, denied: AccessDenied) -> Response:
        return build_refusal(request, denied, render_error)

    build_stack = app.build_middleware_stack

    def build_guarded_stack() -> ASGIApp:
        _check_rules(app)  # again, for routes that were added later
        return Guard(build_stack(), access, render_error)

    # `add_middleware` would put the guard inside Starlette's error handler, whose pages would then lack the headers.
    app.build_middleware_stack = build_guarded_stack  # type: ignore[method-assign]
    return access


def _check_rules(app: FastAPI) -> None:
    if missing := find_routes_without_rule(app):
        raise RuntimeError(f"these routes need an access rule from amends.console.auth.rules: {'; '.join(missing)}")

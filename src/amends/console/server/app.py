"""Assembles the console's app from the API, the pages, the health routes and the login."""

from __future__ import annotations

from fastapi import FastAPI

from amends.console import web
from amends.console.api.install import install_api
from amends.console.api.services import Services
from amends.console.auth.install import protect
from amends.console.server import health
from amends.console.server.trimming import TrimQuery


def create_app(services: Services, *, signing: bool = False, secret: bytes = b"", login_token: str = "") -> FastAPI:
    """Return the app. Raises SettingsWrong.

    Args:
        signing: Decisions are signed, which requires a login.
        secret: Authenticates the logins in the database.
    """
    # FastAPI's documentation pages load scripts from a CDN, so only the OpenAPI document is served.
    app = FastAPI(openapi_url=None, redirect_slashes=False)
    app.state.services = services
    app.include_router(health.router)
    web.install_pages(app, services)
    install_api(app)
    app.add_middleware(TrimQuery)  # the login, which is added later, runs first
    app.state.access = protect(
        app,
        services.settings,
        host=services.settings.host,
        signing=signing,
        render_login=web.render_login,
        render_error=web.render_error,
        database=services.store.database,
        secret=secret,
        audit=services.store.note_activity,
        login_token=login_token,
    )
    return app

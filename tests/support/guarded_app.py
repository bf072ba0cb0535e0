"""A small app behind the console's guard, which records the actions that reach it."""

from __future__ import annotations

import contextlib
import socket
import threading
from dataclasses import dataclass, field
from typing import Annotated

import uvicorn
from fastapi import FastAPI, Request
from starlette.testclient import TestClient

from amends.console.access_settings import AccessSettings
from amends.console.auth.access import Access
from amends.console.auth.identity import Identity, Permission
from amends.console.auth.install import UVICORN_OPTIONS, protect
from amends.console.auth.rules import Operator, Viewer, csrf_token, requires


@dataclass
class Guarded:
    app: FastAPI
    done: list = field(default_factory=list)
    now_ms: int = 1_000_000
    login_token: str | None = None
    access: Access | None = None

    def client(self, peer="127.0.0.1", url="http://127.0.0.1", **options):
        return TestClient(self.app, base_url=url, client=(peer, 1), follow_redirects=False, **options)


def guarded(host="127.0.0.1", signing=False, database=None, secret=b"", **settings):
    app = FastAPI(docs_url=None, redoc_url=None)
    made = Guarded(app)

    @app.get("/page")
    @app.get("/api/me")
    def me(who: Viewer, request: Request):
        return {"name": who.name, "roles": sorted(who.roles), "csrf": csrf_token(request)}

    @app.post("/api/retry")
    async def retry(who: Operator, request: Request):
        made.done.append(("retry", who.acting_name(request.query_params.get("by")), len(await request.body())))

    @app.post("/api/approve")
    def approve(who: Annotated[Identity, requires(Permission.APPROVE)]):
        made.done.append(("approve", who.name))

    @app.get("/broken")
    def broken(who: Viewer):
        raise RuntimeError("broken")

    @app.get("/healthz")
    @app.get("/metrics")
    def status():
        return {}

    made.access = access = protect(
        app,
        AccessSettings(**settings),
        host=host,
        signing=signing,
        clock=lambda: made.now_ms,
        database=database,
        secret=secret,
    )
    made.login_token = access.login_token
    return made


@contextlib.contextmanager
def serving(app):
    """Serve an app with uvicorn on a free loopback port, and yield its URL."""
    with socket.create_server(("127.0.0.1", 0)) as listener:
        server = uvicorn.Server(uvicorn.Config(app, log_config=None, ws="none", **UVICORN_OPTIONS))
        thread = threading.Thread(target=server.run, args=([listener],))
        url = f"http://127.0.0.1:{listener.getsockname()[1]}"
        thread.start()
        try:
            yield url
        finally:
            server.should_exit = True
            thread.join()

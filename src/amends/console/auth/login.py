"""The routes that log a browser in and out."""

from __future__ import annotations

from urllib.parse import parse_qsl, urlencode, urlsplit

from fastapi import APIRouter, Request
from starlette.responses import RedirectResponse, Response

from amends.console.auth.access import Access, peer_address, use_database
from amends.console.auth.identity import AccessDenied
from amends.console.auth.oidc import LOGIN_WAIT_S, OidcLogin
from amends.console.auth.origins import safe_return_path
from amends.console.auth.pages import LoginPage, RenderLogin
from amends.console.auth.rules import identity_of
from amends.console.decisions.model import Activity

LEFT_S = 86_400
"""For how long after a logout or a refusal the provider is told to ask who is logging in."""


class LoginRoutes:
    """The handlers of `/login` and `/logout`."""

    def __init__(self, access: Access, render_login: RenderLogin) -> None:
        self._access = access
        self._settings = access.settings
        self._render_login = render_login
        self._oidc = OidcLogin(access.settings, access.key) if access.settings.oidc_issuer else None

    def build_router(self) -> APIRouter:
        router = APIRouter(include_in_schema=False)
        router.add_api_route("/login", self.show)
        router.add_api_route("/login", self.log_in_with_token, methods=["POST"])
        router.add_api_route("/login/oidc", self.start_oidc)
        router.add_api_route("/login/callback", self.finish_oidc)
        router.add_api_route("/logout", self.log_out, methods=["POST"])
        return router

    async def show(self, request: Request) -> Response:
        return_path = safe_return_path(request.query_params.get("next"))
        return RedirectResponse(return_path, 303) if identity_of(request) else self._page(request, return_path)

    async def log_in_with_token(self, request: Request) -> Response:
        form = dict(parse_qsl((await request.body()).decode("latin-1")))
        return_path = safe_return_path(form.get("next"))
        token = form.get("token", "")
        try:
            identity = await use_database(self._access.check_token, token, request)
        except AccessDenied as denied:
            return self._page(request, return_path, denied)
        response = RedirectResponse(return_path, 303)
        await use_database(self._access.log_in, identity, request, response)
        return response

    async def start_oidc(self, request: Request) -> Response:
        return_path = safe_return_path(request.query_params.get("next"))
        if self._oidc is None:
            return self._page(request, return_path, AccessDenied("OIDC login is not configured.", 404))
        try:
            url, pending = await self._oidc.start(
                return_path, asks_again=bool(self._access.read_cookie(request, "left"))
            )
        except AccessDenied as denied:
            return self._page(request, return_path, denied)
        response = RedirectResponse(url, 303)
        self._access.set_cookie(request, response, "login", pending, LOGIN_WAIT_S)
        return response

    async def finish_oidc(self, request: Request) -> Response:
        if self._oidc is None:
            return self._page(request, "/", AccessDenied("OIDC login is not configured.", 404))
        try:
            pending = self._access.read_cookie(request, "login")
            identity, return_path = await self._oidc.finish(request.query_params, pending)
        except AccessDenied as denied:
            refusal = self._page(request, "/", denied)
            if denied.status == 403:  # the provider knows the user, and the console does not accept them
                await use_database(self._access.note, Activity.REFUSED_LOGIN, peer_address(request), str(denied))
                self._access.set_cookie(request, refusal, "left", "true", LEFT_S)
            return refusal
        response = RedirectResponse(return_path, 303)
        if self._access.read_cookie(request, "left"):
            self._access.set_cookie(request, response, "left", "", 0)
        self._access.set_cookie(request, response, "login", "", 0)
        await use_database(self._access.log_in, identity, request, response)
        return response

    async def log_out(self, request: Request) -> Response:
        response = RedirectResponse("/login", 303)
        await use_database(self._access.log_out, request, response)
        if self._oidc is not None:
            self._access.set_cookie(request, response, "left", "true", LEFT_S)
        return response

    def _page(self, request: Request, return_path: str, denied: AccessDenied | None = None) -> Response:
        # The provider redirects to `public_url`, so the login must also start there for the browser to send its cookie.
        own_url = self._settings.public_url or ""
        origin = "" if request.url.hostname == urlsplit(own_url).hostname else own_url
        page = LoginPage(
            next=return_path,
            oidc_url=f"{origin}/login/oidc?{urlencode({'next': return_path})}" if self._oidc else None,
            accepts_token=bool(self._settings.generate_login_token or self._settings.tokens_file),
            error=str(denied or ""),
        )
        response = self._render_login(request, page)
        if denied is not None:
            response.status_code = denied.status
            if denied.retry_after_s:
                response.headers["Retry-After"] = str(denied.retry_after_s)
        return response

"""The OpenID Connect code flow with PKCE, on Authlib.

The console uses the authorization code flow with PKCE. It reads claims from the ID token, and missing ones from the
UserInfo endpoint. It refuses an email address that the provider marks as unverified.
"""

from __future__ import annotations

import hmac
import logging
from collections.abc import Mapping
from typing import Any

from authlib.common.errors import AuthlibBaseError
from authlib.integrations.starlette_client import OAuth
from itsdangerous import BadData, URLSafeTimedSerializer

from amends.console.access_settings import AccessSettings
from amends.console.auth.identity import AccessDenied, Identity, build_person_from_claims, find_claim

log = logging.getLogger(__name__)

LOGIN_WAIT_S = 600
REQUEST_S = 10


class OidcLogin:
    """Logs users in at one provider. Discovery is lazy, so the console starts while the provider is down.

    A pending login is kept in a signed cookie, so anonymous requests store nothing and any replica can finish it.
    """

    def __init__(self, settings: AccessSettings, key: bytes) -> None:
        self._settings = settings
        self._redirect_uri = f"{settings.public_url}/login/callback"
        self._signer = URLSafeTimedSerializer(key, salt="oidc")
        secret = settings.oidc_client_secret
        self._client = OAuth().register(
            "provider",
            client_id=settings.oidc_client_id,
            client_secret=secret.get_secret_value() if secret else None,
            server_metadata_url=f"{settings.oidc_issuer}/.well-known/openid-configuration",
            client_kwargs={
                "scope": " ".join(dict.fromkeys(("openid", *settings.oidc_scopes))),
                "code_challenge_method": "S256",
                "timeout": REQUEST_S,
            },
        )

    async def start(self, return_path: str, *, asks_again: bool = False) -> tuple[str, str]:
        """Return the provider's login URL and the cookie value that `finish` needs. Raises `AccessDenied`."""
        prompt = {"prompt": "login"} if asks_again else {}  # or the provider would return the same user at once
        try:
            pending = await self._client.create_authorization_url(self._redirect_uri, **prompt)
        except Exception as error:
            raise self._provider_failed(error) from None
        url = pending.pop("url")
        return url, self._signer.dumps({**pending, "next": return_path})

    async def finish(self, query: Mapping[str, str], cookie: str) -> tuple[Identity, str]:
        """Check the provider's answer, and return the user and the path to open. Raises `AccessDenied`."""
        if "error" in query:  # anyone can put text in this URL, so it is not shown
            log.warning("the OIDC provider refused a login: %.80r", query["error"])
            raise AccessDenied("The provider refused the login, or it was cancelled.", 401)
        stale = AccessDenied("This login has expired or was started in another browser. Log in again.", 400)
        try:
            pending = self._signer.loads(cookie, max_age=LOGIN_WAIT_S)
        except BadData:
            raise stale from None
        if not query.get("code") or not hmac.compare_digest(query.get("state", "").encode(), pending["state"].encode()):
            raise stale
        try:
            claims = await self._fetch_claims(query["code"], pending)
        except Exception as error:
            raise self._provider_failed(error) from None
        return build_person_from_claims(claims, self._settings), pending["next"]

    async def _fetch_claims(self, code: str, pending: Mapping[str, str]) -> dict[str, object]:
        token = await self._client.fetch_access_token(
            self._redirect_uri, code=code, code_verifier=pending["code_verifier"]
        )
        # Older releases of Authlib would check neither the issuer here nor the subject below.
        expected: dict[str, Any] = {
            "aud": {"essential": True, "value": self._settings.oidc_client_id},
            "iss": {"value": self._client.server_metadata.get("issuer")},
        }
        claims = await self._client.parse_id_token(token, nonce=pending["nonce"], claims_options=expected)
        if claims is None:
            raise AuthlibBaseError("missing_id_token")
        wanted = (self._settings.oidc_name_claim, self._settings.oidc_roles_claim)
        is_incomplete = any(find_claim(claims, name) is None for name in wanted)
        if is_incomplete and "userinfo_endpoint" in self._client.server_metadata:
            user = await self._client.userinfo(token={**token, "userinfo": claims})
            if user.get("sub") != claims["sub"]:
                raise AuthlibBaseError("invalid_userinfo")
            return {**user, **claims}
        return dict(claims)

    def _provider_failed(self, error: Exception) -> AccessDenied:
        # Only the error's code is shown: its description may repeat the authorization code or the client secret.
        cause = f"{error.error if isinstance(error, AuthlibBaseError) else type(error).__name__!r:.80}"
        log.warning("OIDC login at %s failed: %s", self._settings.oidc_issuer, cause)
        return AccessDenied(
            f"The login at {self._settings.oidc_issuer} failed with {cause}. Try again. If it keeps failing, check "
            "that the provider is reachable and that the console's OIDC settings match it.",
            502,
        )

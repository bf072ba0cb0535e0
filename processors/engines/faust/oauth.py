"""Supply OAUTHBEARER tokens from the user's callback, or with the client credentials grant (RFC 6749, 4.4)."""

from __future__ import annotations

import asyncio
import base64
import json
import ssl
import time
import urllib.parse
from dataclasses import dataclass, field

from aiokafka.abc import AbstractTokenProvider

from amends.common.http_requests import HttpResponse, send_request
from amends.kafka.client.token_callback import TokenCallback
from amends.kafka.errors import KafkaFault

REQUEST_S = 10.0
RENEWED_AT = 0.8
"""Fraction of a token's lifetime after which the next connection fetches a new one."""
LIFE_S = 300.0
"""The lifetime assumed if the server does not state one."""


class NoTokenError(Exception):
    """The token endpoint returned no token. The connection fails, and the Kafka client retries it."""


@dataclass(frozen=True, slots=True)
class ClientCredentials:
    """A token endpoint and the credentials to present to it."""

    url: str
    client_id: str
    client_secret: str = field(repr=False)
    scope: str | None = None
    ca_file: str | None = None

    def request_token(self) -> HttpResponse:
        """Ask the endpoint for a token. Raises OSError."""
        fields = {"grant_type": "client_credentials", **({"scope": self.scope} if self.scope else {})}
        pair = ":".join(urllib.parse.quote(part, safe="") for part in (self.client_id, self.client_secret))
        headers = {"Authorization": "Basic " + base64.b64encode(pair.encode()).decode(), "Accept": "application/json"}
        tls = ssl.create_default_context(cafile=self.ca_file)
        return send_request(self.url, urllib.parse.urlencode(fields).encode(), headers, timeout_s=REQUEST_S, tls=tls)


class CallbackTokenProvider(AbstractTokenProvider):  # type: ignore[misc]  # aiokafka has no types
    """Gives Faust's client the same tokens as the process's other clients."""

    def __init__(self, callback: TokenCallback) -> None:
        self._callback = callback
        self._extensions: dict[str, str] = {}

    async def token(self) -> str:  # pyright: ignore[reportIncompatibleMethodOverride]  # its base returns nothing
        """Return a token. Raises NoTokenError."""
        try:
            token = await asyncio.to_thread(self._callback.token)
        except KafkaFault as error:
            raise NoTokenError(str(error)) from None
        self._extensions = token.extensions
        return token.value

    def extensions(self) -> dict[str, str]:
        return self._extensions


class TokenProvider(AbstractTokenProvider):  # type: ignore[misc]  # aiokafka has no types
    """Caches one token for all connections. Several event loops may share it."""

    def __init__(self, client: ClientCredentials) -> None:
        self._client = client
        self._token = ""
        self._good_until_s = 0.0

    async def token(self) -> str:  # pyright: ignore[reportIncompatibleMethodOverride]  # its base returns nothing
        """Return a token. Raises NoTokenError."""
        if time.monotonic() >= self._good_until_s:
            self._token, life_s = await asyncio.to_thread(self._fetch_token)
            self._good_until_s = time.monotonic() + RENEWED_AT * life_s
        return self._token

    def _fetch_token(self) -> tuple[str, float]:
        url = self._client.url
        try:
            answer = self._client.request_token()
            if answer.status // 100 != 2:
                raise NoTokenError(f"{url} answered {answer.status} {answer.reason}; check the client id and secret")
            body = json.loads(answer.body)
            return str(body["access_token"]), float(body.get("expires_in", LIFE_S))
        except (OSError, ValueError, KeyError, TypeError) as error:
            raise NoTokenError(f"no token from {url}: {type(error).__name__}: {error}") from None

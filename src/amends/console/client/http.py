"""Sends requests to a console's API. The token goes only to the configured URL and never appears in an error."""

from __future__ import annotations

import json
import ssl
import time
from collections.abc import Mapping
from datetime import UTC, datetime
from urllib.parse import urlencode

from pydantic import BaseModel, SecretStr, ValidationError

from amends.common.http_requests import NoResponseError, send_request
from amends.console.cli.exit_codes import FAILED, NEEDS_ATTENTION, NOT_FOUND, USAGE, Stop
from amends.console.client.messages import PREFIX, Error
from amends.tools.definition.retry_after import header_delay_ms

TIMEOUT_S = 120
RATE_LIMIT_WAITS = 5

_EXIT_CODES = {404: NOT_FOUND, 409: NEEDS_ATTENTION, 413: USAGE, 414: USAGE, 422: USAGE}
_CLOSED = (BrokenPipeError, ConnectionResetError, ssl.SSLEOFError)
_ALWAYS_READ_BYTES = 8_192  # the lowest size limit that a console can have
_MAYBE_WRITTEN = "The action may have been written: check with `amends audit` before you repeat it"


class ApiConnection:
    """The API of the console at `url`. Every failure is raised as Stop."""

    def __init__(
        self,
        url: str,
        token: SecretStr | None,
        timeout_s: float | None = None,
        alternative: str = ", or use Kafka with --kafka",
        rate_limit_waits: int = RATE_LIMIT_WAITS,
    ) -> None:
        self.url = url
        self._waits = rate_limit_waits
        self._timeout_s = timeout_s
        self._alternative = alternative
        self._token = token

    def get[Model: BaseModel](self, model: type[Model], path: str, query: Mapping[str, object]) -> Model:
        given = {name: value for name, value in query.items() if value is not None}
        return self._parse(model, self._send(f"{path}?{urlencode(given, doseq=True)}", None, False, self._waits))

    def download(self, path: str) -> bytes:
        return self._send(path, None, False, self._waits)

    def post[Model: BaseModel](self, model: type[Model], path: str, body: BaseModel, *, writes: bool) -> Model:
        given = body.model_dump(exclude_defaults=True)  # the console limits the size of a request
        return self._parse(model, self._send(path, json.dumps(given).encode(), writes, self._waits))

    def _send(self, path: str, body: bytes | None, writes: bool, waits: int) -> bytes:
        headers = {"Accept": "application/json", "Content-Type": "application/json"}
        if self._token is not None:
            headers["Authorization"] = f"Bearer {self._token.get_secret_value()}"
        try:
            response = send_request(f"{self.url}{PREFIX}{path}", body, headers, timeout_s=self._timeout_s or TIMEOUT_S)
        except NoResponseError as error:
            # A server that refuses a body for its size closes the connection, so its 413 is never read.
            if body and not error.was_sent and isinstance(error.cause, _CLOSED) and len(body) > _ALWAYS_READ_BYTES:
                raise self._stop(
                    f"the console at {self.url} closed the connection during a request of {len(body):,} bytes, which "
                    "is probably above its size limit or a proxy's. Nothing was changed. Send fewer ids at once, or "
                    "raise the console's AMENDS_CONSOLE__REQUEST_BYTES_MAX",
                    USAGE,
                ) from None
            advice = _MAYBE_WRITTEN if writes and error.was_sent else f"Check AMENDS_CONSOLE__URL{self._alternative}"
            raise self._stop(f"no answer from the console at {self.url} ({error}). {advice}") from None
        if response.status == 429 and waits and (asked := response.headers.get_all("Retry-After")):
            # A limited request was not processed.
            time.sleep(min(header_delay_ms(asked, response.headers["Date"], datetime.now(UTC)) / 1000, 60))
            return self._send(path, body, writes, waits - 1)
        if response.status != 200:
            raise self._explain(response.status, response.body, writes)
        return response.body

    def _explain(self, status: int, content: bytes, writes: bool) -> Stop:
        if 300 <= status < 400:
            return self._stop(
                f"{self.url} answered with a redirect ({status}), which is not followed. Set AMENDS_CONSOLE__URL to "
                "the console's final address, and let any login proxy pass requests under /api/"
            )
        try:
            error = Error.model_validate_json(content)
        except ValidationError:
            advice = _MAYBE_WRITTEN if writes and status >= 500 else "Check AMENDS_CONSOLE__URL"
            return self._stop(f"{self.url} answered HTTP {status}, and not as an amends console does. {advice}")
        if status == 401:
            problem = "needs a login" if self._token is None else "rejected the token"
            return self._stop(
                f"the console at {self.url} {problem}: set AMENDS_CONSOLE__TOKEN or AMENDS_CONSOLE__TOKEN_FILE to a "
                "token from `amends tokens create`, or to the console's login token"
            )
        return self._stop(error.message, FAILED if error.error == "no_route" else _EXIT_CODES.get(status, FAILED))

    def _parse[Model: BaseModel](self, model: type[Model], content: bytes) -> Model:
        try:
            return model.model_validate_json(content)
        except ValidationError:
            raise self._stop(
                f"cannot read the answer from {self.url}: check that AMENDS_CONSOLE__URL names an amends console, and "
                "that the console and this command are of the same release"
            ) from None

    def _stop(self, message: str, code: int = FAILED) -> Stop:
        """Mask the token, which a server or a proxy may echo."""
        return Stop(message.replace(self._token.get_secret_value(), "********") if self._token else message, code)

"""Helpers shared by the HTTP and MCP transports: credentials, TLS, timeouts and response parsing."""

from __future__ import annotations

import functools
import json
import re
import ssl
from typing import Any

from amends.compensators.clock import lease_clock_ms
from amends.compensators.declarative.connections import Connection
from amends.schemas.inputs.text_files import UnreadableFileError, read_secret
from amends.tools.arguments.secrets import redact_secrets, secret_strings
from amends.tools.errors import NoHandler

REPLY_BYTES_MAX = 512 * 1024
"""The response size limit. A probe's output is recorded, and a Kafka record holds about one megabyte."""

_TOKEN = re.compile(r"[\x21-\x7e]([\x20-\x7e]*[\x21-\x7e])?")


def build_auth_headers(connection: Connection) -> dict[str, str]:
    """Return the authentication header, if any. Raises NoHandler, whose message never contains the token."""
    if connection.token_file is not None:
        try:
            token = read_secret(connection.token_file)
        except UnreadableFileError as error:
            raise NoHandler(f"Its token_file {connection.token_file} {error.cause}.") from None
    elif connection.token is not None:
        token = connection.token.get_secret_value()
    else:
        return {}
    if _TOKEN.fullmatch(token) is None:
        raise NoHandler("Its token is empty, or is not one line of ASCII without spaces around it.")
    return {connection.header.lower(): f"{connection.scheme} {token}".lstrip()}


def build_tls_context(connection: Connection) -> ssl.SSLContext | None:
    """Return the connection's TLS context, or None if it does not use TLS. Raises NoHandler."""
    try:
        return _trusting(connection.ssl_ca_location) if connection.url.startswith("https:") else None
    except OSError as error:
        raise NoHandler(f"Its ssl_ca_location {connection.ssl_ca_location} cannot be read: {error.strerror}.") from None


@functools.cache
def _trusting(ca_location: str | None) -> ssl.SSLContext:
    return ssl.create_default_context(cafile=ca_location)


def seconds_until(at_ms: int) -> float:
    """Return the seconds until `at_ms` on the lease clock. Never 0, which would make a socket non-blocking."""
    return max(1, at_ms - lease_clock_ms()) / 1000


def parse_response_body(text: str, connection: Connection, credentials: dict[str, str]) -> Any:
    """Parse a JSON response and redact the token, because some services quote it and a probe's output is recorded.

    Raises:
        ValueError, RecursionError: The text is not valid JSON.
    """
    tokens = [value.removeprefix(connection.scheme).lstrip() for value in credentials.values()]
    spelt = json.dumps(json.loads(text), allow_nan=False)  # normalise escapes, so that the token can be found
    return json.loads(redact_secrets(secret_strings(tokens), spelt))

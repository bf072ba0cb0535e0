"""An HTTP and HTTPS client for the parts of the schema registry API that amends uses.

The client uses Confluent's API, which Karapace and Apicurio (ccompat) also implement. Of these three registries, only
Apicurio is tested. A client keeps one connection open between calls and is not thread-safe. TLS certificates are loaded
from the files named in the settings. Connection and TLS errors say which setting to change, and never contain
credentials.

The client ignores `HTTP_PROXY` and cannot read schemas that reference other subjects. With Apicurio, records carry the
ids of the Confluent-compatible API, not its global ids.

confluent-kafka's registry client would add 18 packages to every agent and has no deadline across calls. It is worth
reconsidering if OAuth is ever needed.
"""

from __future__ import annotations

import base64
import http.client
import json
import ssl
from typing import Any, Self
from urllib.parse import quote, urlsplit

from amends.common.clock import monotonic_ms
from amends.common.errors import SettingsWrong
from amends.kafka.schema_registry.responses import (
    NO_REGISTRY,
    NOT_FOUND,
    NoSchemaRegistry,
    Registered,
    SchemaRegistryAnswered,
    SchemaRegistryAway,
    SchemaRegistryRefused,
    is_schema_type_list,
    parse_compatibility,
    parse_registration,
    parse_response,
    parse_schema_entry,
    parse_schema_id,
    parse_versions,
)
from amends.kafka.schema_registry.settings import SchemaRegistrySettings


def build_tls_context(settings: SchemaRegistrySettings) -> ssl.SSLContext:
    """Build the TLS context from the CA and client certificate. Raises SettingsWrong if a file is unusable."""
    try:
        secured = ssl.create_default_context(cafile=settings.ssl_ca_location)
    except (OSError, ssl.SSLError) as error:
        raise SettingsWrong(
            f"AMENDS_SCHEMA_REGISTRY__SSL_CA_LOCATION {settings.ssl_ca_location}: {_describe_file_error(error)}"
        ) from error
    if settings.ssl_certificate_location:
        key_password = settings.ssl_key_password.get_secret_value() if settings.ssl_key_password is not None else ""
        try:  # Always pass a password, or OpenSSL would prompt for one on the terminal.
            secured.load_cert_chain(settings.ssl_certificate_location, settings.ssl_key_location, lambda: key_password)
        except (OSError, ssl.SSLError) as error:
            raise SettingsWrong(
                f"AMENDS_SCHEMA_REGISTRY__SSL_CERTIFICATE_LOCATION {settings.ssl_certificate_location}, "
                f"…SSL_KEY_LOCATION {settings.ssl_key_location}, …SSL_KEY_PASSWORD: {_describe_file_error(error)}"
            ) from error
    return secured


def _describe_file_error(error: OSError) -> str:
    if isinstance(error, ssl.SSLError):
        return "the files are not a matching certificate and key, or the key's password is wrong"
    return error.strerror or "cannot be read"


def describe_tls_error(error: ssl.SSLError) -> str:
    """Describe a TLS error and the setting to change."""
    if isinstance(error, ssl.SSLCertVerificationError):
        return (
            f"its certificate is not trusted: {error.verify_message}; renew it if it has expired, or otherwise set "
            "AMENDS_SCHEMA_REGISTRY__SSL_CA_LOCATION to the CA that signed it"
        )
    reason = (error.reason or str(error)).replace("_", " ").lower()
    if "wrong version" in reason or "http request" in reason:
        return "it does not use TLS on that port: use http:// or the TLS port in AMENDS_SCHEMA_REGISTRY__URL"
    return (
        f"the TLS connection failed: {reason}; if it requires a client certificate, set "
        "AMENDS_SCHEMA_REGISTRY__SSL_CERTIFICATE_LOCATION and AMENDS_SCHEMA_REGISTRY__SSL_KEY_LOCATION"
    )


CONTENT_TYPE = "application/vnd.schemaregistry.v1+json"
ANSWER_BYTES_MAX = 4 * 1024 * 1024


class SchemaRegistryClient:
    """A client for the schema registry in `settings`. A failed request raises a subclass of SchemaRegistryFault.

    Raises:
        SettingsWrong: A certificate file cannot be read.
    """

    def __init__(self, settings: SchemaRegistrySettings) -> None:
        self._settings = settings
        self._urls = list(settings.url)
        self._connection: http.client.HTTPConnection | None = None
        self._until_ms: float | None = None
        self._is_known_registry = False
        self._tls_context = build_tls_context(settings) if any(url.startswith("https") for url in self._urls) else None
        self._headers = {"Accept": f"{CONTENT_TYPE}, application/json", "Content-Type": CONTENT_TYPE}
        if settings.password is not None:
            credentials = f"{settings.user}:{settings.password.get_secret_value()}".encode()
            self._headers["Authorization"] = f"Basic {base64.b64encode(credentials).decode()}"

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def within(self, duration_ms: float) -> Self:
        """Set one deadline, `duration_ms` from this call, for all later requests together."""
        self._until_ms = monotonic_ms() + duration_ms
        return self

    def close(self) -> None:
        if self._connection is not None:
            self._connection.close()
            self._connection = None

    # --- API calls ---

    def schema(self, number: int) -> dict[str, Any] | None:
        """Return the registry's entry for a schema id, or None if there is no such id."""
        found = self._request_or_none("GET", f"/schemas/ids/{number}")
        return None if found is None else parse_schema_entry(self._urls[0], found)

    def find(self, subject: str, schema: str) -> Registered | None:
        """Return the registration of `schema` under `subject`, or None if it is not registered."""
        found = self._request_or_none("POST", f"/subjects/{quote(subject, safe='')}", {"schema": schema})
        return None if found is None else parse_registration(self._urls[0], found)

    def versions(self, subject: str) -> list[int]:
        """Return a subject's versions, oldest first, or an empty list if the subject does not exist."""
        found = self._request_or_none("GET", f"/subjects/{quote(subject, safe='')}/versions")
        return [] if found is None else parse_versions(self._urls[0], found)

    def version(self, subject: str, number: int) -> Registered | None:
        """Return one version of a subject, or None if it does not exist."""
        found = self._request_or_none("GET", f"/subjects/{quote(subject, safe='')}/versions/{number}")
        return None if found is None else parse_registration(self._urls[0], found)

    def compatibility(self, subject: str) -> str:
        """Return a subject's own compatibility level, or "" if it has none."""
        found = self._request_or_none("GET", f"/config/{quote(subject, safe='')}")
        return "" if found is None else parse_compatibility(self._urls[0], found)

    def set_compatibility(self, subject: str, level: str) -> None:
        self._request("PUT", f"/config/{quote(subject, safe='')}", {"compatibility": level})

    def register(self, subject: str, schema: str) -> int:
        """Register a schema, unless it is already registered, and return its id."""
        response = self._request("POST", f"/subjects/{quote(subject, safe='')}/versions", {"schema": schema})
        return parse_schema_id(self._urls[0], response)

    # --- HTTP ---

    def _request_or_none(self, method: str, path: str, body: object = None) -> Any:
        try:
            return self._request(method, path, body)
        except SchemaRegistryAnswered as error:
            if error.status != NOT_FOUND:
                raise
            if not error.is_absence and not self._is_registry():
                raise NoSchemaRegistry(f"{error}; {NO_REGISTRY}") from error
            return None

    def _is_registry(self) -> bool:
        """Return whether the URL points to a schema registry.

        Older registries, such as Apicurio 2, return a plain 404 that could have come from any server.
        """
        if self._is_known_registry:
            return True
        try:
            self._is_known_registry = is_schema_type_list(self._request("GET", "/schemas/types"))
        except (SchemaRegistryAnswered, NoSchemaRegistry):
            return False
        return self._is_known_registry

    def _request(self, method: str, path: str, body: object = None) -> Any:
        """Send a request to each URL in turn until one responds."""
        first_error: SchemaRegistryAway | None = None
        for _ in range(len(self._urls)):
            try:
                return self._request_once(method, path, body)
            except SchemaRegistryAway as error:
                first_error = first_error or error
                self.close()
                self._urls.append(self._urls.pop(0))
        assert first_error is not None
        raise first_error

    def _request_once(self, method: str, path: str, body: object) -> Any:
        url = self._urls[0]
        data = None if body is None else json.dumps(body).encode()
        while True:
            timeout_s = self._timeout_s(url)
            reused = self._connection is not None
            try:
                return parse_response(url, *self._exchange(url, method, path, data, timeout_s))
            except ssl.SSLError as error:
                self.close()
                if isinstance(error, ssl.SSLEOFError):
                    raise SchemaRegistryAway(
                        f"{url} closed the connection{self._client_certificate_hint(url)}"
                    ) from error
                raise SchemaRegistryRefused(f"{url}: {describe_tls_error(error)}") from error
            except (http.client.HTTPException, OSError) as error:
                self.close()
                if reused and not isinstance(error, TimeoutError):
                    continue  # The server closed an idle connection; retry on a new one.
                hint = (
                    self._client_certificate_hint(url)
                    if isinstance(error, ConnectionResetError | BrokenPipeError)
                    else ""
                )
                raise SchemaRegistryAway(
                    f"{url} (AMENDS_SCHEMA_REGISTRY__URL) is unreachable: {str(error) or type(error).__name__}{hint}"
                ) from error

    def _exchange(self, url: str, method: str, path: str, data: bytes | None, timeout_s: float) -> tuple[int, bytes]:
        if self._connection is None:
            self._connection = self._connect(url, timeout_s)
        elif self._connection.sock is not None:
            self._connection.sock.settimeout(timeout_s)
        self._connection.request(method, urlsplit(url).path + path, data, self._headers)
        answer = self._connection.getresponse()
        return answer.status, answer.read(ANSWER_BYTES_MAX)

    def _client_certificate_hint(self, url: str) -> str:
        """Return a hint for a connection that was closed immediately, which may mean a missing client certificate."""
        if not url.startswith("https") or self._settings.ssl_certificate_location:
            return ""
        return (
            "; if it requires a client certificate, set AMENDS_SCHEMA_REGISTRY__SSL_CERTIFICATE_LOCATION and "
            "AMENDS_SCHEMA_REGISTRY__SSL_KEY_LOCATION"
        )

    def _connect(self, url: str, timeout_s: float) -> http.client.HTTPConnection:
        parts = urlsplit(url)
        assert parts.hostname is not None
        if self._tls_context is not None and parts.scheme == "https":
            return http.client.HTTPSConnection(parts.hostname, parts.port, timeout=timeout_s, context=self._tls_context)
        return http.client.HTTPConnection(parts.hostname, parts.port, timeout=timeout_s)

    def _timeout_s(self, url: str) -> float:
        left_ms = float(self._settings.request_ms)
        if self._until_ms is not None:
            left_ms = min(left_ms, self._until_ms - monotonic_ms())
        if left_ms <= 0:
            raise SchemaRegistryAway(f"{url} did not respond in time")
        return left_ms / 1000

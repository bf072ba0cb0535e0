"""Schema registry settings: `AMENDS_SCHEMA_REGISTRY__<NAME>`, or the `[schema_registry]` table of the settings file."""

from __future__ import annotations

from typing import Annotated, Self
from urllib.parse import SplitResult, urlsplit

from pydantic import Field, SecretStr, field_validator, model_validator

from amends.common.config.section import Section
from amends.common.errors import SettingsMisfit

SECTION = "schema_registry"

LOOKUP_TIMEOUT_MS = 1_000
"""The lookup timeout of every component but the processor. It is short because an event loop or a user is waiting."""

Milliseconds = Annotated[int, Field(ge=1, le=600_000)]


class SchemaRegistrySettings(Section):
    """The address, credentials and timeouts of the optional schema registry. It is used only if `url` is set.

    Attributes:
        url: The base URL of the registry's API, including any path. Separate several URLs of the same registry with
            commas; the next one is tried when one does not respond.
        auto_register: Register missing schemas at startup. If false, a component does not start while they are missing.
        user: The user name for HTTP basic authentication.
        password: The password for HTTP basic authentication.
        ssl_ca_location: The file of CA certificates for verifying the registry. If unset, Python's defaults are used.
        ssl_certificate_location: The client certificate file, if the registry requires one.
        ssl_key_location: The private key file of the client certificate.
        ssl_key_password: The password of the private key.
        request_ms: The timeout of one request.
        start_within_ms: How long startup waits for the registry. After that, records are written in single-object
            encoding until the registry responds.
        again_ms: The interval between retries while the registry is unreachable.
        unknown_within_ms: How long a processor waits to look up an unknown schema id before it treats the record as
            unreadable.
    """

    url: tuple[str, ...] = ()
    auto_register: bool = False
    user: str = ""
    password: SecretStr | None = None
    ssl_ca_location: str | None = None
    ssl_certificate_location: str | None = None
    ssl_key_location: str | None = None
    ssl_key_password: SecretStr | None = None
    request_ms: Milliseconds = 2_000
    start_within_ms: Milliseconds = 5_000
    again_ms: Milliseconds = 5_000
    unknown_within_ms: Annotated[int, Field(ge=0, le=30_000)] = 20_000

    @field_validator("url")
    @classmethod
    def _urls_are_addresses(cls, urls: tuple[str, ...]) -> tuple[str, ...]:
        for url in urls:
            parts = _parts(url)
            if parts is None:
                raise ValueError("must be a URL such as http://HOST:8081 or https://HOST/apis/ccompat/v7")
            if parts.username is not None or parts.password is not None:
                raise ValueError(
                    "must not contain a user or a password: set AMENDS_SCHEMA_REGISTRY__USER and "
                    "AMENDS_SCHEMA_REGISTRY__PASSWORD instead, which keeps the password out of messages"
                )
            if parts.query or parts.fragment:
                raise ValueError("must not contain a query (?) or a fragment (#)")
        return tuple(url.rstrip("/") for url in urls)

    @model_validator(mode="after")
    def _check_related_fields(self) -> Self:
        if self.user and self.password is None:
            raise SettingsMisfit("a user needs a password: set AMENDS_SCHEMA_REGISTRY__PASSWORD", "user")
        if self.password is not None and not self.user:
            raise SettingsMisfit("a password needs a user: set AMENDS_SCHEMA_REGISTRY__USER", "password")
        if self.ssl_key_location and not self.ssl_certificate_location:
            message = "a key needs its certificate: set AMENDS_SCHEMA_REGISTRY__SSL_CERTIFICATE_LOCATION"
            raise SettingsMisfit(message, "ssl_key_location")
        secured = self.ssl_ca_location or self.ssl_certificate_location
        if secured and any(url.startswith("http://") for url in self.url):
            message = "certificates are configured, but the URL begins with http://: use https://, or remove them"
            raise SettingsMisfit(message, "url")
        return self

    @property
    def is_set(self) -> bool:
        return bool(self.url)


def _parts(url: str) -> SplitResult | None:
    try:
        parts = urlsplit(url)
        fits = parts.scheme in ("http", "https") and parts.hostname is not None and parts.port != 0
    except ValueError:
        return None
    return parts if fits else None

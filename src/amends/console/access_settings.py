"""The console's login and request-limit settings. `ConsoleSettings` inherits them."""

from __future__ import annotations

import re
from enum import StrEnum
from ipaddress import ip_network
from pathlib import Path
from typing import Annotated, Self
from urllib.parse import urlsplit

from pydantic import Field, SecretStr, field_validator, model_validator

from amends.common.config.section import Section
from amends.common.errors import SettingsMisfit
from amends.schemas.inputs.hosts import is_loopback

_HOST = r"([\w.-]+|\[[0-9a-fA-F:]+\])"
_URL = re.compile(rf"https?://{_HOST}(:\d{{1,5}})?(?P<path>/[!-~]*)?", re.ASCII)


class Role(StrEnum):
    """A role of a user or an API token. A user may have several."""

    VIEWER = "viewer"
    OPERATOR = "operator"
    APPROVER = "approver"
    ADMIN = "admin"


def check_url(url: str) -> str:
    """Return an HTTP or HTTPS URL without its trailing slash. Raises ValueError for any other text."""
    if not _URL.fullmatch(url) or "?" in url or "#" in url or urlsplit(url).port == 0:
        raise ValueError("expected an ASCII URL of the form http(s)://HOST[:PORT][/PATH], without credentials")
    return url.rstrip("/")


class AccessSettings(Section):
    """Who may use the console, and how much."""

    public_url: str | None = None
    """The address at which browsers reach the console, such as `https://amends.example.com`. OIDC login requires it."""
    allowed_hosts: tuple[str, ...] = ()
    """Host names that requests may use, besides `localhost` and the host of `public_url`."""

    oidc_issuer: str | None = None
    """The issuer URL of an OpenID Connect provider. Setting it enables OIDC login."""
    oidc_client_id: str | None = Field(default=None, min_length=1)
    """The console's client id at the provider. Register `<public_url>/login/callback` as its redirect URI."""
    oidc_client_secret: SecretStr | None = None
    """The console's client secret. Leave it unset for a public client."""
    oidc_scopes: tuple[str, ...] = ("openid", "email", "profile")
    """The scopes to request. Some providers send groups only with the scope `groups`."""
    oidc_name_claim: str = Field(default="email", min_length=1)
    """The claim that names the user in decisions. Users must not be able to change it themselves."""
    oidc_roles_claim: str = Field(default="roles", min_length=1)
    """The claim that lists the user's roles or groups. A dot selects a nested claim, as in `realm_access.roles`."""

    proxy_user_header: str | None = Field(default=None, pattern=r"^[A-Za-z0-9-]+$")
    """The header in which an authenticating proxy names the user. Setting it enables proxy login."""
    proxy_roles_header: str | None = Field(default=None, pattern=r"^[A-Za-z0-9-]+$")
    """The header in which the proxy lists the user's roles or groups, separated by commas."""
    proxy_addresses: tuple[str, ...] = ()
    """The addresses or networks (CIDR) of the proxy. Its headers are ignored in requests from any other address."""
    proxy_secret: SecretStr | None = Field(default=None, min_length=16)
    """A secret that the proxy must send in the header `X-Amends-Proxy-Secret`."""

    viewer_groups: tuple[str, ...] = ()
    """The groups whose members are viewers. If no `*_groups` setting is set, a role's own name grants it."""
    operator_groups: tuple[str, ...] = ()
    """The groups whose members are operators."""
    approver_groups: tuple[str, ...] = ()
    """The groups whose members are approvers."""
    admin_groups: tuple[str, ...] = ()
    """The groups whose members are admins."""
    group_lanes: dict[str, Annotated[tuple[str, ...], Field(min_length=1)]] = Field(default_factory=dict)
    """The lanes to which a group's role is limited: `{"billing-ops": ["payments"]}`. Other groups act in all lanes."""
    default_role: Role | None = None
    """The role of an OIDC or proxy user who has no other. If unset, such a user is refused."""

    tokens_file: Path | None = None
    """The file of hashed API tokens that `amends tokens` maintains. Setting it enables API tokens."""
    generate_login_token: bool = False
    """Keep an admin token in a private file beside the database. Without another login, the console always does."""
    session_ms: int = Field(default=12 * 3_600_000, ge=1_000, le=30 * 86_400_000)
    """How long a login lasts."""

    public_metrics: bool = False
    """Serve `/metrics` without a login. Otherwise Prometheus needs an API token wherever users need a login."""
    request_bytes_max: int = Field(default=262_144, ge=8_192)
    """The size limit of a request body. Unless this is set, the selection of a rewind may have 8 MiB."""
    rate_limit_per_minute: int = Field(default=1_200, ge=1)
    """Each replica's rate limit for each session, token or anonymous address. Reads and writes count separately."""

    @field_validator("public_url")
    @classmethod
    def _is_origin(cls, url: str | None) -> str | None:
        if url is not None and urlsplit(check_url(url)).path:
            raise ValueError("the console cannot be served below a path: give only http(s)://HOST[:PORT]")
        return url and check_url(url).lower()

    @field_validator("oidc_issuer")
    @classmethod
    def _is_issuer(cls, url: str | None) -> str | None:
        if url is None:
            return None
        parts = urlsplit(check_url(url))
        if parts.scheme != "https" and not is_loopback(parts.hostname or ""):
            raise ValueError("must use https, or anyone on the network could forge a login")
        return check_url(url).removesuffix("/.well-known/openid-configuration")

    @field_validator("allowed_hosts")
    @classmethod
    def _are_hosts(cls, hosts: tuple[str, ...]) -> tuple[str, ...]:
        for host in hosts:
            if not re.fullmatch(_HOST, host, re.ASCII):
                raise ValueError(f"{host!r} is not a host name: leave out the scheme, the port and wildcards")
        return tuple(host.lower().strip("[]") for host in hosts)

    @field_validator("proxy_addresses")
    @classmethod
    def _are_networks(cls, networks: tuple[str, ...]) -> tuple[str, ...]:
        return tuple(str(ip_network(network, strict=False)) for network in networks)

    @field_validator("default_role", mode="before")
    @classmethod
    def _accept_any_case(cls, role: object) -> object:
        return role.strip().lower() if isinstance(role, str) else role

    @model_validator(mode="after")
    def _login_is_complete(self) -> Self:
        if (self.oidc_issuer is None) != (self.oidc_client_id is None):
            raise SettingsMisfit("set both or neither", "oidc_issuer", "oidc_client_id")
        if self.oidc_issuer and not self.public_url:
            raise SettingsMisfit("OIDC login needs the address to which the provider redirects", "public_url")
        if bool(self.proxy_user_header) != bool(self.proxy_addresses):
            raise SettingsMisfit("set both or neither", "proxy_user_header", "proxy_addresses")
        if self.proxy_user_header and not (self.proxy_roles_header or self.default_role):
            raise SettingsMisfit("set one, or no proxy user would have a role", "proxy_roles_header", "default_role")
        if not self.proxy_user_header and (self.proxy_secret or self.proxy_roles_header):
            raise SettingsMisfit("the other proxy settings have no effect without it", "proxy_user_header")
        if not self.proxy_secret and any(network.endswith("/0") for network in self.proxy_addresses):
            raise SettingsMisfit(
                "every address could name any user: narrow the first, or set the second",
                "proxy_addresses",
                "proxy_secret",
            )
        named = {*self.viewer_groups, *self.operator_groups, *self.approver_groups, *self.admin_groups} or set(Role)
        if unknown := sorted(self.group_lanes.keys() - named):  # a misspelt group would stay unlimited
            raise SettingsMisfit(f"the group {unknown[0]!r} has no role", "group_lanes", "operator_groups")
        if self.group_lanes and not self.has_login:
            raise SettingsMisfit("it has no effect without a login", "group_lanes")
        return self

    @property
    def has_login(self) -> bool:
        """Whether any way to log in is configured. If so, the console requires a login, also on loopback."""
        return bool(self.oidc_issuer or self.proxy_user_header or self.tokens_file or self.generate_login_token)

    def with_login(self) -> Self:
        """Return these settings, with a generated token if no login is configured."""
        return self if self.has_login else self.model_copy(update={"generate_login_token": True})

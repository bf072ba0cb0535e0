"""Connections: the base URLs and stdio MCP servers that requests may go to, each with its credentials. No I/O.

A contract contains only a connection's name, so no ledger record can send the credentials to another host or
choose a program to run.

`TOKEN`, or `TOKEN_FILE`, which is read for each request, is sent as `Authorization: Bearer ...` unless you set `HEADER`
and `SCHEME`. `SSL_CA_LOCATION` names your own certificate authorities. Proxies are not used. Never put a secret in the
URL or in a contract. A compensator reports a missing connection at startup if commands are waiting for it. After that,
the affected undos fail without effect until an incident opens.

A contract cannot leave the connection's path, or set credential or routing headers. An MCP connection has `KIND=mcp`,
and needs the extra `mcp`.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping
from typing import Any, Literal, Self

from pydantic import Field, SecretStr, field_validator, model_validator

from amends.common.config.section import Section
from amends.common.errors import SettingsWrong
from amends.tools.contracts.ready_made import PACKAGE, find_ready_made, ready_made_among
from amends.tools.errors import NoHandler
from amends.tools.overrides.request_spec import parse_handler_name

_URL = re.compile(r"https?://([A-Za-z0-9._-]+|\[[0-9A-Fa-f:.]+\])(:\d{1,5})?(/[A-Za-z0-9._~%!$&'()*+,=:@/-]*)?")


class Connection(Section):
    """A base URL and its credentials, or the command line of a stdio MCP server.

    Set it with `AMENDS_COMPENSATOR__CONNECTIONS__<NAME>__…`, or in the table `[compensator.connections.<name>]`.
    """

    url: str = ""
    """The URL that replaces `{base}`. No request can leave its path. For MCP, the server's streamable HTTP endpoint.
    The connections `stripe`, `github` and `slack` default to the vendor's API.
    """

    kind: Literal["http", "mcp"] = "http"
    """The protocol. It must match the requests that use the connection. `mcp` requires the `amends[mcp]` extra."""

    token: SecretStr | None = None
    """The credential that is sent with every request. Set at most one of `token` and `token_file`."""

    token_file: str | None = None
    """A file that contains the token. It is read for each request, so the token can be rotated without a restart."""

    header: str = Field(default="Authorization", pattern=r"^[A-Za-z][A-Za-z0-9-]*$")
    """The name of the HTTP header that carries the token."""

    scheme: str = Field(default="Bearer", pattern=r"^[A-Za-z0-9-]*$")
    """The authentication scheme. The token is sent as `<header>: <scheme> <token>`. The scheme may be empty."""

    ssl_ca_location: str | None = None
    """A PEM file of CA certificates for verifying the service. If unset, the system's CAs are used."""

    command: tuple[str, ...] = ()
    """Instead of `url`: the program and arguments of a stdio MCP server. It is started for each request."""

    env: dict[str, SecretStr] = Field(default_factory=dict)
    """The environment variables of `command`, which inherits only basic ones such as `PATH` and `HOME`. A name that is
    all lowercase is converted to uppercase.
    """

    cwd: str | None = None
    """The working directory of `command`. If unset, the compensator's."""

    @field_validator("url")
    @classmethod
    def _is_plain(cls, url: str) -> str:
        if _URL.fullmatch(url) is None:
            raise ValueError("expected https://HOST[:PORT][/PATH], without user, password or query")
        return url

    @model_validator(mode="after")
    def _has_one_token(self) -> Self:
        if self.token is not None and self.token_file is not None:
            raise ValueError("both token and token_file are set; remove one")
        return self

    @model_validator(mode="after")
    def _has_one_target(self) -> Self:
        if bool(self.url) == bool(self.command):
            raise ValueError("set either url or, for a stdio MCP server, command")
        if self.command and self.kind != "mcp":
            raise ValueError("command starts a stdio MCP server; also set kind to mcp")
        if self.command and (self.token or self.token_file or self.ssl_ca_location):
            raise ValueError("token, token_file and ssl_ca_location need a url; give a command its credentials in env")
        if self.url and (self.env or self.cwd):
            raise ValueError("env and cwd apply only to a command; remove them")
        return self


def with_default_urls(connections: Any) -> Any:
    """Return the settings of some connections, with the vendor's URL for each ready-made set that was given none."""
    if not isinstance(connections, Mapping):
        return connections
    completed = dict(connections)
    for name, given in connections.items():
        if isinstance(given, Mapping) and given.get("kind", "http") == "http" and not given.get("url"):
            found = find_ready_made(f"{PACKAGE}.{name}")
            if found is not None and found.url is not None:
                completed[name] = {**given, "url": found.url}
    return completed


def require_tokens(modules: Iterable[str], connections: Mapping[str, Connection]) -> None:
    """Raise SettingsWrong if a ready-made set among `modules` has no token for its connection."""
    for each in ready_made_among(modules):
        connection = connections.get(each.name)
        has_token = connection is not None and (connection.token is not None or connection.token_file is not None)
        if each.url is not None and not has_token:
            variable = f"AMENDS_COMPENSATOR__CONNECTIONS__{each.name.upper()}__"
            raise SettingsWrong(
                f"the ready-made contracts {each.name!r} need a token for their undos: set {variable}TOKEN or "
                f"{variable}TOKEN_FILE. Requests go to {each.url} unless you set {variable}URL"
            )


def connection_for(handler: str, connections: Mapping[str, Connection]) -> Connection | None:
    """Return the connection of an HTTP or MCP handler, or None for a Python handler.

    Raises:
        NoHandler: The connection is not configured, or is of the wrong kind.
    """
    remote = parse_handler_name(handler)
    if remote is None:
        return None
    connection = connections.get(remote.connection)
    if connection is None or connection.kind != remote.kind:
        variable = f"AMENDS_COMPENSATOR__CONNECTIONS__{remote.connection.upper()}__"
        raise NoHandler(
            f"There is no connection {remote.connection!r} of kind {remote.kind}: set {variable}URL, "
            f"{variable}KIND={remote.kind} and, if it needs one, {variable}TOKEN."
            + (f" For a stdio server, set {variable}COMMAND instead of the URL." if remote.kind == "mcp" else "")
        )
    return connection

"""Finds the contract of a request by its method and URL, and builds the input that its step records.

These options of `request` apply:

- `method` and `url` take one value or a list. `{name}` matches within one path segment, and a final `{name...}` matches
  the rest.
- `when` is a JMESPath condition over `input`, such as `input.body.state == 'closed'`.
- `headers` names the request headers to record, such as `Stripe-Account`.

Matching ignores the scheme, default ports, the case of the host, percent-encoding and extra slashes. The narrower
pattern wins, and among equal patterns the one with `when`. Any other overlap is rejected at load, with both locations.
If two conditions hold for a request, or its body cannot be read for them, the request is unclassified.

`input` has `path`, `query`, `body` and `headers` (by lowercase name). Forms and queries hold text, and `a[b][0]=x`
nests.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import Any
from urllib.parse import SplitResult, quote, urlsplit

from amends.integrations.outgoing.bodies import parse_form
from amends.schemas._record import Record
from amends.schemas.payload.codec import Cut
from amends.tools.arguments.expressions import SEARCH_ERRORS, is_true, paths_read, search
from amends.tools.contracts.routes import Route, choose_route, refuse_ambiguous
from amends.tools.contracts.url_patterns import UrlPattern, normalize_host, parse_url_pattern, split_path
from amends.tools.errors import ContractError


class Target(Record):
    """A request's URL. `host` is normalized as in a pattern."""

    parts: SplitResult
    host: str

    @property
    def path(self) -> tuple[str, ...]:
        return split_path(self.parts.path)

    @property
    def origin(self) -> str:
        """The scheme, host and port, without any user and password."""
        return f"{self.parts.scheme}://{self.parts.netloc.rpartition('@')[2]}"

    @property
    def query(self) -> dict[str, Any]:
        return parse_form(self.parts.query)

    def base(self, route: Route) -> str:
        """Return what `{base}` stands for in a capture."""
        return self.origin + "".join(f"/{quote(each)}" for each in self.path[: route.url.base_length])


def parse_target(url: str) -> Target | None:
    """Parse a URL, or return None if it is not one that an HTTP client would send a request to."""
    try:
        parts = urlsplit(url)
        if parts.scheme not in ("http", "https") or not parts.hostname:
            return None
        return Target(parts, normalize_host(parts.scheme, parts.hostname, parts.port))
    except ValueError:
        return None


class Router:
    """The routes of some contracts, also at the further base URLs in `hosts`.

    Raises:
        ContractError: `hosts` is invalid, or makes two routes ambiguous.
    """

    def __init__(self, routes: Sequence[Route], hosts: Mapping[str, str | Sequence[str]]) -> None:
        self._routes: dict[str, list[Route]] = {}
        moved = [each for host, bases in hosts.items() for each in _move(routes, host, bases)]
        for route in (*routes, *moved):
            self._routes.setdefault(route.url.host, []).append(route)
        for host in {route.url.host for route in moved}:
            refuse_ambiguous(self._routes[host])
        self.hosts = frozenset(self._routes)

    def key_header(self, host: str) -> str:
        """Return the header in which the contracts of a host send idempotency keys, or ""."""
        return next((route.request.key_header for route in self._routes[host] if route.request.key_header), "")

    def secret_names(self, host: str) -> frozenset[str]:
        """Return the names that any contract of a host redacts."""
        return frozenset(name for route in self._routes[host] for name in route.request.redact)

    def find_lookalike(self, method: str, target: Target) -> Route | None:
        """Return a route that would match a request to another host, if it has more to go by than one name."""
        path = target.path
        routes = (route for routes in self._routes.values() for route in routes if method in route.request.methods)
        specific = (route for route in routes if sum(bool(each.prefix) for each in route.url.segments) > 1)
        return next((route for route in specific if route.url.match(path) is not None), None)

    def candidates(self, method: str, target: Target) -> list[Route]:
        """Return the routes that match, without regard to their conditions."""
        routes = [route for route in self._routes[target.host] if method in route.request.methods]
        path = target.path if routes else ()
        return [route for route in routes if route.url.match(path) is not None]


def _move(routes: Sequence[Route], host: str, bases: str | Sequence[str]) -> list[Route]:
    named = parse_url_pattern("A key of `hosts`", host if "://" in host else f"https://{host}").host
    own = [route for route in routes if route.url.host == named]
    if not own:
        known = ", ".join(sorted({route.url.host for route in routes})) or "none"
        raise ContractError(f"`hosts` has {named!r}, which no contract names. The contracts' hosts are: {known}.")
    patterns = [_parse_base(named, base) for base in (bases if isinstance(bases, list | tuple) else [bases])]
    return [replace(route, url=route.url.at(base)) for base in patterns for route in own]


def _parse_base(host: str, base: object) -> UrlPattern:
    pattern = parse_url_pattern(f"hosts[{host!r}]", base)
    if pattern.names:
        raise ContractError(f"hosts[{host!r}] must be a base URL without parameters.")
    return pattern


def build_input(route: Route, target: Target, headers: Mapping[str, str], body: Any) -> dict[str, Any]:
    """Return a request as the expressions of its contract see it, still with its secrets."""
    named = {name: headers[name] for name in route.request.headers if name in headers}
    return {"path": route.url.match(target.path), "query": target.query, "body": body, "headers": named}


def select_route(candidates: Sequence[Route], target: Target, headers: Mapping[str, str], body: Any) -> Route | None:
    """Return the candidate that applies, or None if none does or that cannot be told."""
    holding = []
    for route in candidates:
        when = route.request.when
        if when and isinstance(body, Cut) and any(path[1:2] in ((), ("body",)) for path in paths_read(when)):
            return None
        try:
            if not when or is_true(search(when, {"input": build_input(route, target, headers, body)})):
                holding.append(route)
        except SEARCH_ERRORS:  # such as `length` of a field that the request lacks
            continue
    return choose_route(holding)

"""The access rules of routes. A route declares its rule as a dependency, such as a parameter `who: Operator`."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Annotated, Any

from fastapi import Depends, FastAPI, Request
from fastapi.dependencies.models import Dependant
from fastapi.routing import iter_route_contexts
from starlette.routing import Mount

from amends.console.auth.identity import AccessDenied, Identity, Permission
from amends.schemas._record import Record

READS = frozenset({"GET", "HEAD"})

_PUBLIC = frozenset({"/healthz", "/livez", "/favicon.ico", "/login", "/login/oidc", "/login/callback", "/logout"})


def is_public(path: str) -> bool:
    """Return whether a path needs no login."""
    return path in _PUBLIC or path.startswith("/static/")


def identity_of(request: Request) -> Identity | None:
    """Return the caller, or None on a public page without a login."""
    identity: Identity | None = request.scope.get("amends.identity")
    return identity


def csrf_token(request: Request) -> str:
    """Return the value for a form's hidden field `csrf_token`."""
    return str(request.scope.get("amends.csrf_token", ""))


class _Rule(Record):
    permissions: tuple[Permission, ...]

    async def __call__(self, request: Request) -> Identity:
        identity = identity_of(request)
        if identity is None:
            raise AccessDenied("Log in first.", 401, "unauthenticated")
        identity.require(*self.permissions)
        is_rule_of_write = request.method not in READS and Permission.VIEW not in self.permissions  # each write has one
        if identity.lanes and is_rule_of_write:
            await request.app.state.require_own_lanes(request, identity)
        return identity


def requires(permission: Permission, *alternatives: Permission) -> Any:
    """Return a dependency that yields the caller's `Identity` if it has one of the permissions."""
    return Depends(_Rule((permission, *alternatives)))


Viewer = Annotated[Identity, requires(Permission.VIEW)]
Operator = Annotated[Identity, requires(Permission.OPERATE)]
Actor = Annotated[Identity, requires(Permission.OPERATE, Permission.APPROVE)]
"""For a route that serves several actions. It must call `Identity.require` for the one that was asked for."""


def find_routes_without_rule(app: FastAPI) -> list[str]:
    """Return the routes that declare no rule, and the writes that a viewer could make."""
    found: list[str] = []
    for route in iter_route_contexts(app.routes):
        path = route.path or ""
        if is_public(f"{path}/" if isinstance(route.original_route, Mount) else path):
            continue
        is_read = bool(route.methods) and READS.issuperset(route.methods or ())
        if is_read and path in (app.openapi_url, "/metrics"):  # the middleware requires a viewer
            continue
        rules = list(_find_rules(getattr(route, "dependant", None)))
        if not is_read:
            rules = [rule for rule in rules if Permission.VIEW not in rule.permissions]
        if not rules:
            found.append(f"{','.join(sorted(route.methods or ['*']))} {path}")
    return found


def _find_rules(dependant: Dependant | None) -> Iterator[_Rule]:
    for inner in dependant.dependencies if dependant else ():
        if isinstance(inner.call, _Rule):
            yield inner.call
        yield from _find_rules(inner)

"""The interceptions that are on in this process. Requests read the list without a lock."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Protocol

from amends.integrations import _interception
from amends.integrations._modes import Mode
from amends.integrations._unclassified import Unclassified
from amends.integrations.outgoing.routing import Router
from amends.tools.contracts.catalog import Catalog


class Hop(Protocol):
    """One request on its way to a host, without the redirects that may follow it."""

    @property
    def headers(self) -> Mapping[str, str]:
        """The headers to add to this request only."""
        ...

    def end(self, status: int | None, response_headers: Mapping[str, str]) -> None:
        """Note the response's status, or None if there was no response."""
        ...


class Propagator(Protocol):
    """Sends the workflow's reference to other services."""

    def delegates(self, url: str) -> bool:
        """Return whether the service at `url` records a write that has no contract here in a child workflow."""
        ...

    async def begin(
        self, mode: Mode, method: str, url: str, headers: Mapping[str, str], body: bytes | None
    ) -> Hop | None:
        """Prepare a request, or return None for another host. If this raises, the request is not sent."""
        ...


@dataclass(frozen=True, slots=True, eq=False)
class Rules:
    """What one call of `intercept` has asked for."""

    catalog: Catalog
    router: Router
    unclassified: Unclassified
    propagator: Propagator | None


_active: tuple[Rules, ...] = ()


def active() -> tuple[Rules, ...]:
    """Return the rules that are in force, newest first."""
    return _active


def set_active(rules: tuple[Rules, ...]) -> None:
    """Replace the rules that are in force."""
    global _active
    _active = rules
    _interception.is_on = bool(rules)


def find_propagator(url: str) -> Propagator | None:
    """Return the newest propagator that is configured for `url`."""
    return next((each.propagator for each in _active if each.propagator and each.propagator.delegates(url)), None)

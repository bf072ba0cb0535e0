"""Decide which of the contracts that match a request applies, and refuse those between which nothing decides.

The narrower URL pattern wins. Among equal patterns, a contract with a `when` condition wins over one without.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from itertools import combinations

from amends.tools.contracts.foreign_tool import ForeignTool
from amends.tools.contracts.request_contract import RequestContract
from amends.tools.contracts.url_patterns import UrlPattern
from amends.tools.errors import ContractError


@dataclass(frozen=True, slots=True, eq=False)
class Route:
    """One URL pattern of a contract."""

    tool: ForeignTool
    request: RequestContract
    url: UrlPattern

    def wins_over(self, other: Route) -> bool:
        """Return whether this route applies to a request that matches both."""
        if not other.url.covers(self.url):
            return False
        return not self.url.covers(other.url) or (bool(self.request.when) and not other.request.when)


def build_routes(tools: Iterable[ForeignTool]) -> list[Route]:
    """Return the routes of the tools that describe requests."""
    return [Route(tool, tool.request, url) for tool in tools if tool.request is not None for url in tool.request.urls]


def choose_route(matching: Sequence[Route]) -> Route | None:
    """Return the route that wins over those of all other contracts, or None."""
    winners = (one for one in matching if all(other.tool is one.tool or one.wins_over(other) for other in matching))
    return next(winners, None)


def refuse_ambiguous(routes: Sequence[Route]) -> None:
    """Raise ContractError if two contracts can match one request and neither wins.

    Equal patterns with different conditions pass, because only a request shows whether both hold.
    """
    for first, second in combinations(routes, 2):
        methods = first.request.methods & second.request.methods
        if first.tool is second.tool or not methods or not first.url.overlaps(second.url):
            continue
        are_equal = first.url.covers(second.url) and second.url.covers(first.url)
        if (
            first.wins_over(second)
            or second.wins_over(first)
            or (are_equal and first.request.when != second.request.when)
        ):
            continue
        raise ContractError(
            f"{second.tool.location}: {min(methods)} {second.url.text} of {second.tool.name} is ambiguous with "
            f"{first.url.text} of {first.tool.name} ({first.tool.location}): a request to {first.url.host} can match "
            "both, and neither is more specific. Narrow one of the URLs, or use one URL with different `when` "
            "conditions."
        )

"""A travel service in memory, with injected disruptions. Its own records decide each task's result."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from typing import Any, Literal

from amends.testing import AgentKilled

Disruption = Literal["refused", "lost request", "lost answer", "killed"]
ALWAYS = 1_000


class Refused(Exception):  # noqa: N818 - named after the condition
    """The service rejected a request, which had no effect."""


@dataclass(slots=True)
class Effect:
    kind: str
    reference: str
    is_in_effect: bool = True


@dataclass(slots=True)
class World:
    """`disruptions` maps a kind of booking, or "cancel", to the fate of its first requests and their number."""

    disruptions: Mapping[str, tuple[Disruption, int]]
    effects: dict[str, Effect] = field(default_factory=dict[str, Effect])
    requests: list[str] = field(default_factory=list[str])

    def book(self, kind: str, reference: str) -> dict[str, str]:
        disruption = self._receive(kind)
        identity = f"{kind}-{len(self.effects)}"
        self.effects[identity] = Effect(kind, reference)
        if disruption == "lost answer":
            raise TimeoutError("no answer")
        if disruption == "killed":
            raise AgentKilled
        return {"id": identity}

    def cancel(self, booking: str) -> str:
        """Cancel a booking."""
        self._receive("cancel")
        self.effects[booking].is_in_effect = False
        return "cancelled"

    def find(self, reference: str) -> str | None:
        return next((identity for identity, effect in self.effects.items() if effect.reference == reference), None)

    def list_in_effect(self) -> list[str]:
        return [effect.kind for effect in self.effects.values() if effect.is_in_effect]

    def tool(self, kind: str) -> Callable[..., Any]:
        """Return the plain function with which an agent creates an effect of this kind."""

        def create(city: str, reference: str = "") -> dict[str, str]:
            """Make the request for a trip to a city."""
            return self.book(kind, reference)

        create.__name__ = tool_name(kind)
        return create

    def _receive(self, kind: str) -> Disruption | None:
        self.requests.append(kind)
        disruption, times = self.disruptions.get(kind, (None, 0))
        if self.requests.count(kind) > times:
            return None
        if disruption == "refused":
            raise Refused(f"{kind} is not available")
        if disruption == "lost request":
            raise TimeoutError("no answer")
        return disruption


def tool_name(kind: str) -> str:
    return "send_mail" if kind == "mail" else f"book_{kind}"

"""The one object that gives routes and pages the parts of a running console."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Annotated

from fastapi import Depends, Request

from amends.console.actions.service import ActionService
from amends.console.advisor.service import Advisor
from amends.console.rewind.service import RewindService
from amends.console.settings import ConsoleSettings
from amends.console.store import Store
from amends.kafka.settings import KafkaSettings


@dataclass(frozen=True, slots=True)
class Services:
    """The parts of a console. All are thread-safe."""

    settings: ConsoleSettings
    kafka: KafkaSettings
    store: Store
    actions: ActionService
    advisor: Advisor
    rewinds: RewindService = field(init=False)

    def __post_init__(self) -> None:
        actions = self.actions
        rewinds = RewindService(self.store, actions.ledger, self.settings, actions.clock, actions.secret)
        object.__setattr__(self, "rewinds", rewinds)


def services_of(request: Request) -> Services:
    """Return the services of the app that handles `request`."""
    services: Services = request.app.state.services
    return services


Console = Annotated[Services, Depends(services_of)]

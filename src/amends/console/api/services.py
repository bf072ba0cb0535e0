"""The one object that gives routes and pages the parts of a running console."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Annotated

from fastapi import Depends, Request

from amends.common.clock import wall_ms
from amends.console.actions.interfaces import Ledger
from amends.console.actions.service import ActionService
from amends.console.advisor.service import Advisor
from amends.console.rewind.bulk import BulkRollbacks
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
    ledger: Ledger
    advisor: Advisor
    clock: Callable[[], int] = wall_ms
    secret: bytes = field(default=b"", repr=False)  # authenticates the actions in the database
    actions: ActionService = field(init=False)
    rewinds: RewindService = field(init=False)

    def __post_init__(self) -> None:
        rewinds = RewindService(self.store, self.ledger, self.settings, self.clock, self.secret)
        parts = rewinds.runs.state, self.ledger, BulkRollbacks(rewinds), self.clock
        object.__setattr__(self, "actions", ActionService(*parts, database=self.store.database, secret=self.secret))
        object.__setattr__(self, "rewinds", rewinds)


def services_of(request: Request) -> Services:
    """Return the services of the app that handles `request`."""
    services: Services = request.app.state.services
    return services


Console = Annotated[Services, Depends(services_of)]

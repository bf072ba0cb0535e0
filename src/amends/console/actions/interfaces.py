"""What the action service reads from and writes to."""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from typing import Protocol

from amends.console.decisions.model import Bulk, BulkFilter, Position
from amends.console.decisions.planning.bulk import ExplainLanes
from amends.console.decisions.planning.context import StateView
from amends.console.views.effects.footprint import RunId
from amends.kafka.errors import KafkaFault
from amends.schemas._record import Record
from amends.schemas.facts import Resolution, WorkflowEvent

OperatorEvent = Resolution | WorkflowEvent

ROLLBACK_PREFIX = "rw"
DECIDING_PARTITION = 0
"""The partition whose order decides between events that are written to every partition."""


class State(StateView, Protocol):
    """A view that can be brought up to date."""

    def refresh(self) -> None:
        """Make later reads include everything that is in Kafka now. Raises KafkaFault if that is not possible."""

    def poll(self) -> None:
        """Like `refresh`, for a reader that can do with the last known state."""


class Delivery(Record):
    """The result of writing one event, which may go to every partition."""

    positions: tuple[Position, ...] = ()
    offset: int = -1  # its offset in the partition that decides who was first
    error: KafkaFault | None = None


class Rollbacks(Protocol):
    """Carries out the bulk actions whose ids begin with `ROLLBACK_PREFIX`, and guards single rollbacks."""

    def admit(self, runs: Collection[RunId], by: str, *, dry_run: bool) -> Mapping[RunId, str]:
        """Return why `by` may not roll back some of these runs alone, and count the others against the limits."""

    def warn(self, run: RunId) -> str: ...
    def preview(self, wanted: BulkFilter, by: str, explain_lanes: ExplainLanes) -> Bulk: ...
    def run(self, bulk_id: str, by: str, reason: str, login: str) -> Bulk: ...
    def follow(self, bulk_id: str) -> Bulk: ...


class Ledger(Protocol):
    """Writes operators' events."""

    def check(self, events: Sequence[OperatorEvent]) -> None:
        """Raise SettingsWrong if this process could not sign or encode the events."""

    def write(self, events: Sequence[OperatorEvent]) -> list[Delivery]:
        """Write the events and return one result for each. Raises KafkaFault only if nothing was written."""

    def close(self) -> None: ...

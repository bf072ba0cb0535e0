"""Pass undo outcomes to the circuit breakers, either at once or after a replay.

An event that names an evicted run is first applied by the replay pass, not by the partition. Its outcome must still
reach the circuit breaker, so that eviction does not affect the breaker's state.
"""

from __future__ import annotations

from typing import NamedTuple, Protocol

from amends.processors.model.state.step import Step
from amends.processors.store.workflow_store import Slot
from amends.schemas.contract import Contract
from amends.schemas.facts import LedgerEvent


class UndoOutcomeListener(Protocol):
    """Receives undo outcomes (`ended`) and operators' reports that a tool works again (`repaired`)."""

    def ended(
        self, slot: Slot, before: Step, after: Step, contract: Contract | None, event: LedgerEvent, at_ms: int
    ) -> None: ...

    def repaired(self, tool: str, by: str, at_ms: int) -> None: ...


class UndoEnded(NamedTuple):
    """An undo ended or changed state."""

    slot: Slot
    before: Step
    after: Step
    contract: Contract | None
    event: LedgerEvent
    at_ms: int


class ToolFixed(NamedTuple):
    """An operator reported that a tool works again."""

    tool: str
    by: str
    at_ms: int


class UndoOutcomeBuffer:
    """Buffers the outcomes that a replay is the first to see: those at or after `since_offset`."""

    def __init__(self, since_offset: int) -> None:
        self.offset = -1
        """Offset of the record being applied."""
        self._since_offset = since_offset
        self._buffered: list[UndoEnded | ToolFixed] = []

    def ended(
        self, slot: Slot, before: Step, after: Step, contract: Contract | None, event: LedgerEvent, at_ms: int
    ) -> None:
        if self.offset >= self._since_offset:
            self._buffered.append(UndoEnded(slot, before, after, contract, event, at_ms))

    def repaired(self, tool: str, by: str, at_ms: int) -> None:
        if self.offset >= self._since_offset:
            self._buffered.append(ToolFixed(tool, by, at_ms))

    def tell(self, listener: UndoOutcomeListener) -> None:
        """Pass the buffered outcomes to a listener in ledger order, and clear the buffer."""
        buffered, self._buffered = self._buffered, []
        for outcome in buffered:
            if isinstance(outcome, ToolFixed):
                listener.repaired(*outcome)
            else:
                listener.ended(*outcome)

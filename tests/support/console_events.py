"""Converts a test ledger to the events with offsets that the console reads."""

from __future__ import annotations

from contextlib import suppress

from tests.support.partition_ledger import Ledger

from amends.console.views.steps import LedgerEntry
from amends.schemas.facts import (
    LedgerEvent,
)
from amends.schemas.serialization.codec import UnreadableRecord, decode


def list_entries(ledger: Ledger) -> list[LedgerEntry]:
    found = []
    for entry in ledger.entries:
        event: LedgerEvent | None = None
        with suppress(UnreadableRecord):
            event = decode(entry.value)  # type: ignore[assignment]
        found.append(LedgerEntry(entry.offset, entry.appended_at_ms, event))
    return found

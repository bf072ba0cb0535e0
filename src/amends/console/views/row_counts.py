"""Reads how many rows a PostgreSQL transaction has changed in each table. No I/O."""

from __future__ import annotations

from contextlib import suppress
from typing import Annotated

from msgspec import Meta, convert

from amends.schemas._record import Record
from amends.schemas.contract import POSTGRES_TRANSACTION
from amends.schemas.facts import StepEvent
from amends.schemas.payload.codec import UnreadablePayload, decode_payload

_Claim = Annotated[str, Meta(pattern="^[rw](table|row) ")]


class RowCounts(Record):
    """The rows that a step has changed in one table."""

    table: str
    inserted: int
    updated: int
    deleted: int


def read_row_counts(event: StepEvent) -> tuple[RowCounts, ...]:
    """Return the counts in an event, if it has any. A driver records them as input, and the MCP proxy as output."""
    if event.tool_name == POSTGRES_TRANSACTION:
        for payload in filter(None, (event.input_payload, event.output_payload)):
            with suppress(UnreadablePayload, LookupError, TypeError, ValueError, AttributeError):
                tables = sorted(decode_payload(payload)["tables"].items())
                return tuple(
                    RowCounts(str(name), int(rows["inserted"]), int(rows["updated"]), int(rows["deleted"]))
                    for name, rows in tables
                )
    return ()


def read_row_claims(event: StepEvent) -> tuple[str, ...]:
    """Return the claims that the database has named for a transaction. Release 0.4.0 named none."""
    for payload in filter(None, (event.input_payload, event.output_payload)):
        with suppress(UnreadablePayload, LookupError, TypeError, ValueError):
            return tuple(convert(decode_payload(payload)["claims"], list[_Claim]))
    return ()

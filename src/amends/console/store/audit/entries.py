"""The records of the audit topic. They hold no arguments, results, errors or operators' notes. No I/O.

The console derives an entry from the ledger and publishes it. A later release may read it back after the ledger's
events have expired, so add fields only with a default.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable
from decimal import Decimal
from enum import StrEnum
from typing import Annotated

from msgspec import Meta, Struct

from amends.console.decisions.planning.retry_risk import HELD_BACK, UNDONE_TWICE
from amends.console.views.money import Money

_AMOUNT = r"[0-9]{1,40}(\.[0-9]{1,18})?"
_CURRENCY = r"[A-Z0-9]{0,12}"
NAME_MAX = 600  # more than any workflow id
Name = Annotated[str, Meta(max_length=NAME_MAX)]
Number = Annotated[int, Meta(ge=-1, le=2**62)]
Time = Annotated[int, Meta(ge=0, le=2**47)]
Span = tuple[Time, Time]
"""The times from the first up to the second."""

ACTIVITY_PARTITION = 2**16 - 1
"""The partition of the entries that come from no ledger event. See `activity.py`."""
UNPLACED, UNSIGNED, JUDGED, SETTLED = range(4)
"""The versions of a decision. `UNPLACED` means that the ledger no longer held the start of its workflow.

A processor's verdict on the signature adds `SETTLED` to the version. See `verdicts.py`.
"""

_FORCED = "The undo was forced, although it could overwrite or remove other work."
_HELD_BACK = "amends held this undo back, and the retry ran it anyway."
_TWICE = "A retry could undo the call twice."
_OTHER = "The text of the warning has expired."


class DecisionEntry(Struct, frozen=True, tag="decision"):
    """An operator's decision, without its reason and evidence."""

    identity: Name
    partition: Annotated[int, Meta(ge=0, lt=2**16)]
    offset: Number
    at_ms: Time
    by: Name
    action: Name
    workflow_id: Name
    workflow_offset: int
    step_id: Name
    tool: Name
    lane: Name
    outcome: Name
    note: Name
    key_id: Name
    incident_id: Name
    accepted_risk: Name  # a result of `summarize_risk`
    amounts: Annotated[str, Meta(pattern=rf"\A({_AMOUNT} {_CURRENCY},)*\Z")] | None  # None until they are added up
    bulk_id: Name
    version: Number
    has_facts: bool = False  # Releases up to 0.5.0 wrote none of the following fields. See `older_entries.py`.
    risk_summary: Name = ""  # replaces the whole warning in the topic, and in the database once the text has expired
    was_deferred: bool = False  # it had to wait for a running attempt of the undo
    lasting_note: Name = ""  # the part of the note that remains true if a processor rejects the signature
    started_by: Name | None = None  # the other operators of a rewind
    confirmed_by: Name | None = None


class Result(StrEnum):
    """What became of a call's effect."""

    RECOVERED = "recovered"  # it took effect, and was undone by amends, by its agent or by an operator
    LOST = "lost"  # an operator accepted that it remains
    UNCONFIRMED = "unconfirmed"  # it is gone, but the ledger does not show that its amount came back
    NOTHING_TO_UNDO = "nothing_to_undo"  # its undo found no effect
    WITHDRAWN = "withdrawn"  # an earlier result no longer holds


class ResultEntry(Struct, frozen=True, tag="result"):
    """The result for one effect of a call. It names no workflow. The fields are the columns of `results`."""

    identity: Name
    version: Number  # the offset of the event that brought it about, or 0 if only a snapshot shows it
    at_ms: Time
    result: Result
    tenant: Name
    agent: Name
    tool: Name
    amount: Annotated[str, Meta(pattern=rf"\A{_AMOUNT}\Z")] | None
    currency: Annotated[str, Meta(pattern=rf"\A{_CURRENCY}\Z")] | None
    took_ms: Number | None  # from the start of the rollback
    shared_effect: Name  # the same for the calls that received one effect under one idempotency key, or ""
    kept_by: Name = ""  # an ancestor's result for its child. This one counts only while that is a loss.
    child: Name = ""  # the run, until it has inherited an ancestor's agent. The entry is published only afterwards.


class CoverageEntry(Struct, frozen=True, tag="coverage"):
    """Says that the records before it include every entry of these times."""

    spans: Annotated[tuple[Span, ...], Meta(max_length=1_000)]


Entry = DecisionEntry | ResultEntry | CoverageEntry
ITEMIZED = "+"
"""Appended to the identity of a lost child, this names the entry which says that all its calls have their own."""


def summarize_risk(action: str, warning: str, kinds: Collection[str]) -> str:
    """Return a fixed text for an accepted warning, because the warning itself may quote errors and values."""
    if not warning:
        return ""
    known = [
        (_FORCED, action == "undo_anyway"),
        (_HELD_BACK, HELD_BACK in kinds),
        (_TWICE, UNDONE_TWICE in kinds),
    ]
    return " ".join(text for text, applies in known if applies) or _OTHER


def pack_amounts(amounts: Iterable[Money]) -> str:
    return "".join(f"{each.amount:f} {each.currency}," for each in amounts)


def parse_amounts(packed: str | None) -> tuple[Money, ...]:
    pairs = (each.split(" ") for each in (packed or "").split(",")[:-1])
    return tuple(Money(Decimal(amount), currency) for amount, currency in pairs)

"""The bodies that the API and its client share. Bytes are URL-safe base64 on the wire."""

from __future__ import annotations

from enum import StrEnum
from typing import Any, Self, get_args

from pydantic import BaseModel, ConfigDict, Field, ValidationInfo, ValidatorFunctionWrapHandler, field_validator

from amends.console.decisions.model import Action, ActionRequest, ActionResult, BulkFilter
from amends.console.rewind.model import Selection
from amends.console.store.rows import Freshness
from amends.console.views.steps import LedgerEntry
from amends.kafka.records import Record
from amends.schemas.facts import LedgerEvent
from amends.schemas.serialization.codec import WIRE_NAMES, UnreadableRecord, decode

PREFIX = "/api/v1"
PAGE_MAX = 1_000
BATCH_MAX = 100
STATUSES_MAX = 100_000


class Response(BaseModel):
    """A response body. A client ignores the keys that it does not know."""

    model_config = ConfigDict(ser_json_bytes="base64", val_json_bytes="base64", defer_build=True)


class Body(BaseModel):
    """A request body. Unknown keys are rejected, so that a misspelt `dry_run` or filter cannot widen an action."""

    model_config = ConfigDict(extra="forbid")


class State(Response):
    """How current the console's data is."""

    as_of_ms: int | None = Field(description="Everything written before this time is included. Null: not yet known.")
    age_ms: int | None = Field(description="How long ago that was.")
    current: bool = Field(description="False while the console cannot read Kafka or has not caught up.")
    error: str = Field(description="Why Kafka cannot be read, if it cannot.")

    @classmethod
    def describe(cls, freshness: Freshness, now_ms: int, *, caught_up: bool = True) -> Self:
        as_of_ms = freshness.as_of_ms
        return cls(
            as_of_ms=as_of_ms,
            age_ms=None if as_of_ms is None else max(0, now_ms - as_of_ms),
            current=freshness.connected and freshness.caught_up and caught_up,
            error=freshness.error,
        )


class Reply[T](Response):
    """One result."""

    data: T
    state: State


class Page[T](Response):
    """One page of a list."""

    items: list[T]
    next: str | None = Field(description="Pass this as `after` to get the following page. Null on the last page.")
    total: int | None = Field(description="The number of items on all pages. Null if the list is not counted.")
    state: State


class Error(Response):
    """The body of every response with a status of 400 or more."""

    error: str = Field(description="A stable code, such as `not_found` or `conflict`.")
    message: str = Field(description="What failed and what to do.")
    result: ActionResult | None = Field(default=None, description="Only for an action that was not accepted.")


class Session(Response):
    """The caller and the installation."""

    name: str
    roles: list[str]
    method: str = Field(description="How the caller was identified. `local` means that the console has no login.")
    version: str = Field(description="The console's version of amends.")
    ledger_topic: str
    limit_all_rollbacks: bool = Field(default=False, description="The console's setting of this name.")


class NameKind(StrEnum):
    """The things whose names can be listed."""

    AGENT = "agent"
    TOOL = "tool"
    LANE = "lane"


class _Wrapped[T](Response):
    """Parses a dataclass, with its bytes in base64."""

    data: T


_EVENT_TYPES = {WIRE_NAMES[kind]: kind for kind in get_args(LedgerEvent)}


class Event(Response):
    """A ledger event."""

    offset: int
    appended_at_ms: int
    type: str = Field(description=f"One of {', '.join(_EVENT_TYPES)}, or empty if the record is unreadable.")
    fact: LedgerEvent | None

    @field_validator("fact", mode="wrap")
    @classmethod
    def _read_as_its_type(cls, event: Any, validate: ValidatorFunctionWrapHandler, info: ValidationInfo) -> Any:
        """Choose the class by `type`, because some events would also pass as another class."""
        if not isinstance(event, dict):
            return validate(event)
        kind = _EVENT_TYPES.get(info.data.get("type", ""))
        return None if kind is None else _Wrapped[kind](data=event).data  # type: ignore[valid-type]

    @classmethod
    def from_entry(cls, entry: LedgerEntry, **more: Any) -> Self:
        name = "" if entry.event is None else WIRE_NAMES[type(entry.event)]
        return cls(offset=entry.offset, appended_at_ms=entry.appended_at_ms, type=name, fact=entry.event, **more)

    def to_entry(self) -> LedgerEntry:
        return LedgerEntry(self.offset, self.appended_at_ms, self.fact)


class LedgerRecord(Event):
    """A record of the ledger topic, whether or not it counts."""

    partition: int
    key: str
    headers: dict[str, str]
    unreadable: str = Field(description="Why the record cannot be read, if it cannot.")
    value: bytes = Field(description="The bytes of an unreadable record.")

    @classmethod
    def from_record(cls, record: Record) -> Self:
        try:
            found = decode(record.value, record)
        except UnreadableRecord as error:
            why = str(error)
            event = None
        else:
            event = found if isinstance(found, LedgerEvent) else None
            why = "" if event else f"a {WIRE_NAMES[type(found)]} is not a ledger event"
        return cls.from_entry(
            LedgerEntry(record.offset, record.appended_at_ms, event),
            partition=record.partition,
            key=(record.key or b"").decode(errors="replace"),
            headers={name: value.decode(errors="replace") for name, value in record.headers},
            unreadable=why,
            value=b"" if event else record.value or b"",
        )


class Acting(Body):
    by: str | None = Field(default=None, description="The name to record. Ignored unless the console has no login.")


class ActionBatch(Acting):
    """Several actions. Each is validated and written on its own."""

    requests: list[ActionRequest] = Field(min_length=1, max_length=BATCH_MAX)
    dry_run: bool = False


class BulkPreview(Acting):
    """A bulk action to preview."""

    action: Action
    filter: BulkFilter


class BulkRun(Acting):
    """The confirmation of a previewed bulk action."""

    reason: str
    evidence: str = ""


class RewindPreview(Acting):
    """A rewind to preview."""

    selection: Selection


class RewindLeaveOut(Acting):
    """The workflows to leave out of a rewind, or to put back."""

    workflow_ids: list[str] = Field(default=[])
    put_back: list[str] = Field(default=[])
    with_later: bool = Field(default=False, description="Leave out all whose resources a later workflow has used.")
    cannot_undo: bool = Field(default=False, description="Leave out all that have a call that cannot be undone.")


class RewindContinue(Acting):
    """The continuation of a paused rewind."""

    limit: int | None = Field(default=None, ge=1, lt=2**31, description="Pause after this many more workflows.")


class RewindStart(RewindContinue):
    """The start of a previewed rewind, or its confirmation by the second person, who needs no reason."""

    version: int = Field(description="The `version` of the preview that was reviewed.")
    reason: str = ""
    accept_irreversible: bool = Field(
        default=False, description="Record the previewed irreversible calls as accepted losses, without incidents."
    )

"""The filters of the store's lists. A field left at its default matches everything."""

from __future__ import annotations

from amends.schemas._record import Record
from amends.schemas.commands import Phase


class InvalidCursorError(ValueError):
    """The `after` argument of a list is not a `next` value that the same list returned."""


class WorkflowQuery(Record):
    """Selects workflow runs."""

    text: str = ""  # a part of a workflow id, of a record id or of `requested_by`, or a whole name
    agent: str | None = None  # started or resumed the run
    tool: str | None = None
    tenant: str | None = None
    resource: str | None = None
    phases: frozenset[Phase] = frozenset()
    open_only: bool = False
    with_incidents: bool = False
    vacant: bool = False
    started_since_ms: int | None = None
    release: str | None = None
    started_until_ms: int | None = None  # exclusive
    interrupted: bool = False
    id_prefix: str = ""


class DeadLetterQuery(Record):
    """Selects dead letters. The lane of an unreadable ledger record is "ledger"."""

    lane: str | None = None
    tool: str | None = None
    workflow: str | None = None
    incident_id: str | None = None
    open_only: bool = False
    since_ms: int | None = None
    until_ms: int | None = None  # exclusive


class AuditQuery(Record):
    """Selects operator decisions."""

    by: str | None = None
    workflow: str | None = None
    action: str | None = None
    outcome: str | None = None
    since_ms: int | None = None
    until_ms: int | None = None  # exclusive
    bulk_id: str | None = None

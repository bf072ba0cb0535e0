"""What operator commands need from a backend, and the lookups that are the same for both backends."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Iterable, Iterator, Sequence
from contextlib import AbstractContextManager
from dataclasses import dataclass, replace

import typer

from amends.console.actions.service import ActionService
from amends.console.cli.exit_codes import NEEDS_ATTENTION, NOT_FOUND, USAGE, Stop, require_single_match
from amends.console.cli.filters import known_value, seen_value
from amends.console.cli.output import show_note
from amends.console.client.api_actions import ApiActions
from amends.console.client.api_rewinds import ApiRewinds
from amends.console.client.local_rewinds import LocalRewinds
from amends.console.client.messages import LedgerRecord, NameKind
from amends.console.store.audit.coverage import Coverage
from amends.console.store.audit.report import Report, ReportQuery
from amends.console.store.filters import AuditQuery, WorkflowQuery
from amends.console.store.rows import AuditRow, Case, PauseRow, WaitingUndo, WorkflowRow
from amends.console.views.read_model import DeadLetterRow, IncidentFilter, WorkflowFilter, by_prefix
from amends.console.views.steps import LedgerEntry
from amends.schemas.commands import Incident, StatusRecord
from amends.schemas.facts import LedgerEvent
from amends.schemas.rules.incident_decisions import KINDS

LEDGER = "ledger"
"""The name that selects the ledger's own dead-letter topic in place of a lane."""


@dataclass(frozen=True, slots=True)
class Listing[Row]:
    """The first rows of a list. `total` counts all rows, or is None if there are more that were not counted."""

    rows: list[Row]
    total: int | None

    @classmethod
    def first(cls, rows: list[Row], limit: int | None) -> Listing[Row]:
        return cls(rows[:limit], len(rows))

    def shown(self) -> list[Row]:
        """Return the rows, and say on standard error how many the limit leaves out."""
        if self.total is None:
            show_note("more not shown; raise --limit")
        elif self.total > len(self.rows):
            show_note(f"{self.total - len(self.rows)} more not shown; raise --limit")
        return self.rows


type Actions = ApiActions | ActionService
type Rewinds = ApiRewinds | LocalRewinds


class Backend(ABC):
    """The source of one command's data, and the destination of its decisions. Lists are newest first.

    Every method may raise Stop or KafkaFault.
    """

    console_url = ""
    is_stale = False
    """Whether some of the data that was read is out of date."""

    @property
    @abstractmethod
    def actions(self) -> Actions: ...

    @abstractmethod
    def open_rewinds(self) -> AbstractContextManager[Rewinds]: ...

    @property
    @abstractmethod
    def ledger_topic(self) -> str: ...

    @abstractmethod
    def acting_name(self, claimed: str | None) -> str:
        """Return the name that decisions will carry. `claimed` is the value of `--by`."""

    @abstractmethod
    def names(self, kind: NameKind) -> Iterable[str]:
        """Return the names that a filter can match."""

    @abstractmethod
    def find_workflows(self, wanted: WorkflowFilter, limit: int | None) -> Listing[StatusRecord]: ...

    @abstractmethod
    def find_runs(self, query: WorkflowQuery, limit: int) -> Listing[WorkflowRow]:
        """Search the ledger's runs, including evicted ones. On Kafka, `text` matches only the start of an id."""

    @abstractmethod
    def workflow_status(self, workflow_id: str) -> StatusRecord | None: ...

    @abstractmethod
    def case(self, workflow_id: str, workflow_offset: int, started_at_ms: int) -> Case:
        """Return a run with its descendants and their total."""

    @abstractmethod
    def ledger_entries(self, workflow_id: str, from_offset: int | None = None) -> list[LedgerEntry]:
        """Return a workflow's events, without the decisions that are ignored for their signature."""

    @abstractmethod
    def ledger_event(self, incident: Incident, offset: int) -> LedgerEvent | None:
        """Return one event of an incident's workflow, or None if the ledger no longer holds it."""

    @abstractmethod
    def ledger_records(self, workflow_id: str) -> Iterator[LedgerRecord]:
        """Yield every ledger record with a workflow's key."""

    @abstractmethod
    def find_incidents(self, wanted: IncidentFilter, limit: int | None) -> Listing[Incident]: ...

    @abstractmethod
    def find_dead_letters(
        self, lane: str | None, tool: str | None, workflow: str | None, open_only: bool, limit: int
    ) -> Listing[DeadLetterRow]: ...

    @abstractmethod
    def find_dead_letter(self, lane: str, partition: int, offset: int) -> DeadLetterRow | None: ...

    @abstractmethod
    def dead_letter_lanes(self, *, configured_too: bool = False) -> list[str]:
        """Return the lanes that have a dead-letter topic and, if asked, those that the settings list."""

    @abstractmethod
    def audit(self, query: AuditQuery, limit: int) -> Listing[AuditRow]: ...

    @abstractmethod
    def audit_coverage(self) -> Coverage: ...

    @abstractmethod
    def report(self, query: ReportQuery) -> Report: ...

    @abstractmethod
    def pauses(self) -> list[PauseRow]: ...

    @abstractmethod
    def waiting_undos(self, tool: str, limit: int) -> Sequence[WaitingUndo]: ...

    @abstractmethod
    def close(self) -> None: ...

    def check[Row](self, listing: Listing[Row]) -> None:
        """Do what `--check` asks for. An empty list from out-of-date data does not count as all clear."""
        if listing.rows:
            raise typer.Exit(NEEDS_ATTENTION)
        if self.is_stale:
            raise Stop("--check failed: the console's data is out of date")

    def spelling(self, kind: NameKind, given: str | None) -> str | None:
        """Return the known name that `given` spells. An unknown lane is an error, another name gets a warning."""
        if given is None:
            return None
        return (known_value if kind is NameKind.LANE else seen_value)(kind.value, given, self.names(kind))

    def workflows(self, wanted: WorkflowFilter, limit: int) -> Listing[StatusRecord]:
        return self.find_workflows(replace(wanted, agent=self.spelling(NameKind.AGENT, wanted.agent)), limit)

    def incidents(self, wanted: IncidentFilter, limit: int | None) -> Listing[Incident]:
        kind = wanted.kind
        # A newer processor may have more kinds.
        if kind is not None and not self.find_incidents(IncidentFilter(True, kind), 1).rows:
            kind = known_value("kind", kind, KINDS)
        checked = replace(
            wanted,
            kind=kind,
            lane=self.spelling(NameKind.LANE, wanted.lane),
            tool=self.spelling(NameKind.TOOL, wanted.tool),
            agent=self.spelling(NameKind.AGENT, wanted.agent),
        )
        return self.find_incidents(checked, limit)

    def incident(self, wanted: str) -> Incident:
        """Return the incident whose id is or starts with `wanted`."""
        found = by_prefix(self.find_incidents(IncidentFilter(closed_too=True, id_prefix=wanted), None).rows, wanted)
        rows = {row.incident_id: row for row in found}
        return require_single_match(rows, wanted, "incidents", none=f"there is no incident {wanted!r}")

    def dead_letters(
        self,
        *,
        lane: str | None = None,
        tool: str | None = None,
        workflow: str | None = None,
        open_only: bool = False,
        limit: int,
    ) -> Listing[DeadLetterRow]:
        if lane is not None:
            lane = known_value("lane", lane, [LEDGER, *self.dead_letter_lanes(configured_too=True)])
        return self.find_dead_letters(lane, self.spelling(NameKind.TOOL, tool), workflow, open_only, limit)

    def dead_letter(self, wanted: str) -> DeadLetterRow:
        """Return the dead letter with the id LANE:PARTITION:OFFSET."""
        lanes = [LEDGER, *self.dead_letter_lanes()]
        lane, partition, offset = ["", "", *wanted.rsplit(":", 2)][-3:]
        if lane not in lanes or not all(each.isdecimal() and len(each) < 20 for each in (partition, offset)):
            raise Stop(f"{wanted!r} is not LANE:PARTITION:OFFSET with one of the lanes {', '.join(lanes)}", USAGE)
        found = self.find_dead_letter(lane, int(partition), int(offset))
        if found is None:
            raise Stop(f"there is no dead letter {wanted!r}", NOT_FOUND)
        return found

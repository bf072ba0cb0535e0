"""Works out which rows of a run have changed. No I/O.

The ledger writer applies a record to a run and passes it to the run's tracker. At the end of the transaction, it asks
the tracker for the rows to write. A run can have thousands of steps, so the tracker remembers what was written and
looks only at the steps that have changed.
"""

from __future__ import annotations

from array import array
from bisect import bisect_left
from collections.abc import Iterable, Mapping
from contextlib import suppress
from dataclasses import replace
from functools import partial

from msgspec import json

from amends.console.store.audit.results import Moment, ResultTracker, may_have_results
from amends.console.store.database import sort_key
from amends.console.store.runs.parent_links import PARENT, format_parent_term
from amends.console.store.runs.row_batch import Row, RowBatch, StoredRun
from amends.console.store.runs.search_terms import add_search_terms, find_requester
from amends.console.store.runs.step_rows import build_step_row
from amends.console.store.runs.summaries import StoredSummary, pack_calls, pack_offsets
from amends.console.views.effects.footprint import Footprint, build_footprint, has_own_incident
from amends.console.views.effects.lasting_writes import StepFacts
from amends.console.views.effects.written_values import WrittenValues, read_written_values
from amends.console.views.replay import WorkflowReplay
from amends.console.views.row_counts import RowCounts, read_row_claims, read_row_counts
from amends.console.views.run_detail import RESOURCES_MAX, CallSummary
from amends.processors.aggregate.workflow import Workflow
from amends.processors.model.state.base import truncate_text
from amends.processors.model.state.header import CLOSED_PHASES, StopKind
from amends.processors.model.state.step import Step
from amends.processors.output.summaries import describe_share
from amends.schemas.attributes.chats import INTERRUPTION
from amends.schemas.attributes.workflows import RULES
from amends.schemas.commands import Phase
from amends.schemas.contract import POSTGRES_TRANSACTION
from amends.schemas.facts import (
    ALREADY_RESTORED,
    LedgerEvent,
    Resolution,
    Snapshot,
    StepEvent,
    StepStatus,
    UndoEvent,
    WorkflowEvent,
    WorkflowStatus,
)
from amends.schemas.rules.record_names import declared_ids
from amends.tools.arguments.record_names import name_records

TOOLS_LISTED = 10
TABLES_MAX = 1_000
_NOTHING: Mapping[int, int] = {}


def is_open(workflow: Workflow) -> bool:
    phase = workflow.header.phase
    if phase in CLOSED_PHASES:
        return workflow.is_compensating and not workflow.header.observe
    return phase is not Phase.NONE


class RunTracker:
    """What the writer remembers about a run between transactions.

    Args:
        is_stored: Whether the database may already have rows of the run. They are all written again the first time.
    """

    __slots__ = (
        "_already_restored", "_calls", "_changed", "_contexts", "_is_exceptional", "_is_named", "_offsets",
        "_resources", "_results", "_row_claims", "_started", "_state", "_steps_basis", "_tables", "_times", "_tools",
        "_values", "_waiting", "_with_rows", "is_stored", "partition", "run", "terms",
    )  # fmt: skip

    def __init__(self, partition: int, run: int, *, is_stored: bool) -> None:
        self.partition = partition
        self.run = run
        self.is_stored = is_stored
        self._offsets = array("q")
        self._times = array("q")
        self._contexts: dict[int, str] = {}
        self._resources: dict[str, dict[str, str]] = {}  # by step id
        self._tables: dict[str, tuple[RowCounts, ...]] = {}
        self._row_claims: dict[str, tuple[str, ...]] = {}
        self._values: dict[str, WrittenValues] = {}
        self._started: dict[str, StepEvent] = {}  # of the calls with a before-image that have not succeeded yet
        self._already_restored: dict[str, None] = {}  # the steps whose undo's output has `ALREADY_RESTORED`
        self._is_exceptional = False
        self._is_named = False  # whether its agent names the records of each step, as those since 1.0 do
        self._calls: dict[str, StepEvent] = {}  # the STARTED that has each call's contract
        self.terms: list[tuple[str, str]] = []  # not written yet
        self._tools: dict[str, None] = {}
        self._state: Row = ()
        self._steps_basis: Row = ()  # what every step's rows depend on
        self._waiting = _NOTHING
        self._results: ResultTracker | None = None
        self._changed: list[int | None] = []  # what `_results` has taken from the run's `changed`
        self._with_rows: dict[int, None] = {}  # the steps that have a row

    @property
    def last_offset(self) -> int:
        return self._offsets[-1]

    def note(self, offset: int, at_ms: int, context: str | None, event: LedgerEvent | None) -> None:
        """Take the run's next record. `event` is None if the record was not applied to the run."""
        self._offsets.append(offset)
        self._times.append(at_ms)
        if context is not None:
            self._contexts[offset] = context
        if requester := find_requester(event):
            self.terms.append(("requester", truncate_text(requester)))
        if type(event) is StepEvent:
            self._note_resources(event)
            self._note_values(event)
            if event.touches:
                self.terms += (("touches", truncate_text(each)) for each in event.touches)
            if event.tool_name == POSTGRES_TRANSACTION and (tables := read_row_counts(event)):
                self._tables[event.step_id] = tables[:TABLES_MAX]
                self._row_claims[event.step_id] = read_row_claims(event)
        elif type(event) is UndoEvent:
            # A search is cheaper than decoding every undo's output.
            if event.output_payload and f'"{ALREADY_RESTORED}":'.encode() in event.output_payload:
                self._already_restored[event.step_id] = None
        elif type(event) is Resolution:
            self._note_resources(event)
        elif type(event) is WorkflowEvent and event.status is WorkflowStatus.STARTED:
            self._is_named = RULES in event.attributes
        elif event is None or type(event) is Snapshot:
            self._is_exceptional = True

    def note_misplaced(self, offset: int, at_ms: int, event: LedgerEvent | None) -> None:
        """Take a record from another partition. A summary could not name it, so the run keeps its copies."""
        self._is_exceptional = True
        self.note(self.last_offset if self._offsets else offset, at_ms, None, event)

    def note_results(self, replay: WorkflowReplay, workflow: Workflow, event: LedgerEvent | None) -> None:
        """Take the run as the record that was noted last has left it."""
        if may_have_results(workflow):
            self._results = self._results or ResultTracker(has_start=self._offsets[0] == self.run)
            now = Moment(workflow, replay.tenant(workflow), event, self._offsets[-1], self._times[-1])
            self._changed += self._results.note(now)

    def _note_values(self, event: StepEvent) -> None:
        if event.captured is not None and event.step_id not in self._values:
            self._started[event.step_id] = event
        started = self._started.get(event.step_id)
        has_succeeded = event.status is StepStatus.SUCCEEDED
        if started is not None and (started is event or has_succeeded or event.written):
            with suppress(RecursionError):  # a value that is nested too deeply is not compared
                self._values[event.step_id] = read_written_values(started, event)
        if has_succeeded:
            self._started.pop(event.step_id, None)

    def _note_resources(self, event: StepEvent | Resolution) -> None:
        known = self._resources.setdefault(event.step_id or "", {})
        ids = {**self._derive_names(event), **event.external_resource_ids}
        declared = declared_ids(ids)
        for name, resource in ids.items():
            self.terms.append(("resource" if name in declared else "record", short := truncate_text(resource)))
            if len(known) < RESOURCES_MAX:
                known[truncate_text(name)] = short

    def _derive_names(self, event: StepEvent | Resolution) -> dict[str, str]:
        """Name the records in a decision, or in an event of an agent that names none."""
        if type(event) is StepEvent and event.contract is not None:
            self._calls[event.step_id] = event
        started = self._calls.get(event.step_id or "")
        if started is None:
            return {}
        if started.input_payload and (self._is_named or event.output_payload):  # only its contract is still needed
            self._calls[started.step_id] = replace(started, input_payload=None, captured=None)
        return {} if self._is_named and type(event) is StepEvent else name_records(started, event)

    def add_changes(self, batch: RowBatch, replay: WorkflowReplay) -> None:
        """Add the rows that have changed since the last call."""
        workflow = replay.find_run(self.run)
        offset = self._offsets[-1]
        at_ms = self._times[-1]
        build_row = partial(StoredRun, workflow_id=replay.workflow_id, run=self.run, partition=self.partition)
        was_stored, self.is_stored = self.is_stored, True
        if workflow is None or workflow.header.phase is Phase.NONE:  # not listed, but pruned like any run
            self._state = ()
            sort = sort_key(at_ms, self.partition, offset)
            batch.changed_runs.append(build_row(sort, last_offset=offset, updated_at_ms=at_ms))
            return
        header = workflow.header
        tenant = replay.tenant(workflow)
        basis = (header.phase, header.rollbacks, header.observe, tenant, has_own_incident(workflow))
        is_first = not self._steps_basis
        steps = self._take_changed_steps(workflow, basis)
        if is_first:
            self.terms.append(("id", replay.workflow_id))
        for step in steps:
            if step.child is None and step.tool_name not in self._tools:
                self._tools[step.tool_name] = None
                self.terms.append(("tool", step.tool_name))
        sort = sort_key(header.started_at_ms, self.partition, self.run)
        state = build_row(
            sort,
            phase=header.phase.value,
            is_open=is_open(workflow),
            is_vacant=header.lease.awaits_agent,
            agent=header.agent_id,
            tenant=tenant,
            started_at_ms=header.started_at_ms,
        )
        releases = replay.releases(workflow)
        indexed = state, header.lease.resumptions, releases, header.chat.interruption
        rows = batch.moved_runs
        if indexed != self._state:
            self._state = indexed
            rows = batch.changed_runs
            self.terms += [("tenant", tenant), ("agent", header.agent_id), (INTERRUPTION, header.chat.interruption)]
            self.terms += (("release", release) for release in releases)
            self.terms += (("agent", agent) for agent, _ in header.lease.resumptions)
            if (link := header.parent_link) is not None:
                self.terms.append((PARENT, format_parent_term(link.parent_id, link.parent_offset)))
        row = state._replace(
            last_offset=offset,
            updated_at_ms=at_ms,
            steps=len(workflow.steps),
            tools=json.encode(list(self._tools)[:TOOLS_LISTED]).decode(),
            reason=header.latest_reason,
        )
        (rows if was_stored else batch.new_runs).append(row)
        if header.lease.stop is not None and header.lease.stop.kind is StopKind.PAUSE:
            batch.paused_runs.append((replay.workflow_id, self.run, offset))
        if self.terms:
            terms = batch.terms if was_stored else batch.new_terms
            terms += [(kind, value, sort) for kind, value in add_search_terms(self.terms)]
            self.terms.clear()
        if workflow.marked or workflow.with_incidents or header.incidents:
            if is_first and was_stored:
                batch.without_steps.append((replay.workflow_id, self.run))
            self._add_step_rows(batch, replay, workflow, steps)
        for step in steps:
            facts = StepFacts(
                values=self._values.get(step.step_id),
                rows=self._row_claims.get(step.step_id),
                was_already_restored=step.step_id in self._already_restored,
                find_time=self._find_time,
            )
            batch.effects.add(workflow, step, facts)
        if (tracked := self._results) is not None:
            batch.results += tracked.results
            batch.settlements += tracked.settlements
            tracked.results = []
            tracked.settlements = []

    def _take_changed_steps(self, workflow: Workflow, basis: Row) -> list[Step]:
        """Return the steps whose rows may have changed: those that were replaced, and those that wait behind others."""
        waiting = workflow.waiting() if workflow.abandoned else _NOTHING
        changed = workflow.changed.union(self._changed)
        workflow.changed = set()
        self._changed = []
        before, self._waiting = self._waiting, waiting
        if basis != self._steps_basis:
            self._steps_basis = basis
            return workflow.steps
        if waiting is not before:
            changed |= waiting.keys() ^ before.keys()
        return [workflow.steps[number] for number in sorted(each for each in changed if each is not None)]

    def _add_step_rows(
        self, batch: RowBatch, replay: WorkflowReplay, workflow: Workflow, steps: Iterable[Step]
    ) -> None:
        for step in steps:
            if (row := build_step_row(replay, workflow, step)) is not None:
                batch.steps.append(row)
                self._with_rows[step.number] = None
            elif step.number in self._with_rows:
                batch.deleted_steps.append((replay.workflow_id, self.run, step.step_id))
                del self._with_rows[step.number]

    def _find_time(self, offset: int | None) -> int:
        """Return the append time of one of the run's records, or of its last record if that one is not known."""
        index = -1 if offset is None else bisect_left(self._offsets, offset)
        return self._times[index if index < len(self._offsets) and self._offsets[index] == offset else -1]

    def needs_copies(self, workflow: Workflow | None) -> bool:
        """Return whether a closed run's records must stay readable without Kafka.

        That is so if it has needed an operator, if it has a record that was not applied or is in another partition, or
        if it is old enough for a snapshot, in which case Kafka may have deleted its first records.
        """
        if workflow is None or self._is_exceptional or workflow.header.phase is Phase.NONE:
            return True
        header = workflow.header
        return bool(header.incidents or header.replay.unread or header.is_reviewing or workflow.with_incidents)

    def list_calls(self, replay: WorkflowReplay, workflow: Workflow) -> tuple[CallSummary, ...]:
        return tuple(
            CallSummary.from_step(
                step,
                replay.amount(workflow, step),
                self._resources.get(step.step_id, {}),
                self._tables.get(step.step_id, ()),
                share=describe_share(workflow, step),
            )
            for step in workflow.steps
        )

    def build_footprint(self, replay: WorkflowReplay, workflow: Workflow) -> Footprint:
        find_amount = partial(replay.amount, workflow)
        paths = {step_id: values.path for step_id, values in self._values.items() if values.path}
        return build_footprint(
            workflow, find_amount, self._resources, self._tables, self._row_claims, self._find_time, paths
        )

    def build_summary(self, replay: WorkflowReplay, workflow: Workflow) -> StoredSummary:
        return StoredSummary(
            workflow_id=replay.workflow_id,
            run=self.run,
            partition=self.partition,
            offsets=pack_offsets(self._offsets, self._contexts),
            calls=pack_calls(self.list_calls(replay, workflow)),
            footprint=json.encode(self.build_footprint(replay, workflow)).decode(),
        )

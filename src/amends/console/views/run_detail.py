"""Describes the steps of a replayed run: arguments, results, attempts, and what each one waits for. No I/O.

An operator opens a workflow, and the store replays its run. `CallSummary` is what the store can always say about a
step. `StepDetail` extends it with what needs the step's events.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from typing import Any, Self

from amends.console.views.money import Money
from amends.console.views.row_counts import RowCounts, read_row_counts
from amends.console.views.step_description import StepDescription
from amends.console.views.undo_arguments import explain_references
from amends.console.views.waits import Obstacles, describe_step_wait, find_next_retry_ms
from amends.processors.aggregate.workflow import Workflow
from amends.processors.model.edited_undos import describe_edit, find_latest_arguments
from amends.processors.model.state.base import truncate_text
from amends.processors.model.state.step import Step
from amends.processors.model.state.undo import CLOSED_UNDO, UNDO_OPEN
from amends.processors.model.step_queries import call_status, find_residue, find_undo_warnings
from amends.processors.model.undo_window import closes_at_ms
from amends.processors.output.summaries import describe_share, fate, find_awaited_step, find_sent_key
from amends.schemas._record import Record
from amends.schemas.attributes.undos import AFTER_UNDO
from amends.schemas.contract import lane_of
from amends.schemas.facts import Failure, LedgerEvent, Origin, Resolution, StepEvent, UndoEvent, UndoStatus

VALUE_BYTES_MAX = 4_000
ATTEMPTS_MAX = 50
RESOURCES_MAX = 90  # the names that amends adds take up to 40


@dataclass(frozen=True, slots=True)
class Value:
    """The start of a recorded value, as unescaped text, and the whole value's size in bytes."""

    text: str
    size: int
    truncated: bool


class AttemptDetail(Record):
    """One attempt of a call or of an undo, counted from 1."""

    number: int
    status: str
    started_at_ms: int
    ended_at_ms: int | None = None
    error: str = ""
    result: Value | None = None
    key_version: int = 0


@dataclass(frozen=True, slots=True)
class CallSummary(StepDescription):
    """What the database keeps of every call, also when its arguments and result are only in Kafka."""

    undo_state: str  # an `UndoState`, or "" if no undo is due yet
    started_at_ms: int
    amount: Money | None
    resources: tuple[tuple[str, str], ...]
    tables: tuple[RowCounts, ...]
    share: str = ""  # such as " for 10.00 EUR instead of 100.00 EUR", if an operator has edited its undo's amount

    @classmethod
    def from_step(
        cls,
        step: Step,
        amount: Money | None,
        resources: Mapping[str, str],
        tables: tuple[RowCounts, ...],
        **details: Any,
    ) -> Self:
        """Describe a step of the processor's state. `details` are the further fields of a subclass."""
        return cls(
            step_id=step.step_id,
            tool=step.tool_name,
            status=call_status(step).value,
            undo_state="" if step.undo is None else step.undo.state.value,
            started_at_ms=step.first_at_ms,
            amount=amount,
            resources=tuple(resources.items()),
            tables=tables,
            **details,
        )


@dataclass(frozen=True, slots=True, kw_only=True)
class StepDetail(CallSummary):
    """A call and its undo."""

    lane: str
    effect: str
    fate: str
    arguments: Value | None
    result: Value | None
    attempts: tuple[AttemptDetail, ...]
    marked: bool
    outstanding: bool
    undo_arguments: Value | None
    undo_attempts: tuple[AttemptDetail, ...]  # the latest
    undo_attempts_max: int
    undo_version: int
    undo_key: str  # "" unless the undo has sent it
    undo_idempotency: str
    has_verify: bool
    may_be_undone: bool  # an attempt of the undo may have taken effect
    last_error: str
    residue: str
    next_retry_at_ms: int | None
    window_closes_at_ms: int | None
    waits_for: str
    child_workflow_id: str
    origin: str = Origin.OWN.value  # which call made the effect: own, existed or unclear
    waits_behind: str = ""  # the id of the later step whose incident its undo waits for
    tables: tuple[RowCounts, ...] = ()  # optional in the released OpenAPI document
    number: int = 0  # its position in the workflow, from 1
    later_update: str = ""  # a warning that its undo may have taken back another writer's value, or a kept one
    recount: str = ""  # its undo's report that another writer had written a row with a counter
    probe_error: str = ""  # "" unless its last probe failed
    edit: str = ""  # who has edited its undo's arguments, and what that means for its amount


class WaitingStep(Record):
    """An earlier step whose undo waits, without an incident of its own, for the decision on a later step."""

    step_id: str
    tool: str


@dataclass(slots=True)
class StepValues:
    """Collects what a step's events hold and the processor's state does not, truncating it as it arrives."""

    arguments: Value | None = None
    result: Value | None = None
    resources: dict[str, str] = field(default_factory=dict)
    tables: tuple[RowCounts, ...] = ()
    errors: dict[str, str] = field(default_factory=dict)  # by call attempt
    probe_error: str = ""
    undo_attempts: dict[tuple[int, int], AttemptDetail] = field(default_factory=dict)

    def add(self, event: LedgerEvent, at_ms: int) -> None:
        if isinstance(event, (StepEvent, Resolution)):
            self.result = self.result or shorten_value(event.output_payload)
            for name, resource in event.external_resource_ids.items():
                if len(self.resources) < RESOURCES_MAX:
                    self.resources[truncate_text(name)] = truncate_text(resource)
        if isinstance(event, StepEvent):
            self.arguments = shorten_value(event.input_payload) or self.arguments
            self.tables = read_row_counts(event)[:RESOURCES_MAX] or self.tables
            if event.error is not None:
                self.errors[event.attempt] = _error_text(event.error)
        elif isinstance(event, UndoEvent):
            self._add_undo_event(event, at_ms)
        elif isinstance(event, Resolution) and event.probe_number is not None and AFTER_UNDO not in event.attributes:
            self.probe_error = _error_text(event.error)

    def _add_undo_event(self, event: UndoEvent, at_ms: int) -> None:
        key = event.generation, event.attempt
        blank = AttemptDetail(event.attempt + 1, "started", at_ms, key_version=event.generation)
        attempt = self.undo_attempts.setdefault(key, blank)
        if event.status is not UndoStatus.STARTED and attempt.status != "undone":
            error = _error_text(event.error)
            result = shorten_value(event.output_payload)
            status = event.status.value.lower()
            self.undo_attempts[key] = replace(attempt, status=status, ended_at_ms=at_ms, error=error, result=result)
        if len(self.undo_attempts) > ATTEMPTS_MAX:
            del self.undo_attempts[min(self.undo_attempts)]


def shorten_value(data: bytes | None) -> Value | None:
    if data is None:
        return None
    return Value(data[:VALUE_BYTES_MAX].decode(errors="replace"), len(data), len(data) > VALUE_BYTES_MAX)


def show_undo_arguments(step: Step) -> Value | None:
    """Return the arguments with which a step's undo was last sent, or will be."""
    arguments = find_latest_arguments(step)
    return shorten_value(arguments and explain_references(arguments))


def describe_step(
    workflow: Workflow, step: Step, values: StepValues, amount: Money | None, obstacles: Obstacles
) -> StepDetail:
    """Describe a step, given the values from its events."""
    contract = workflow.contract_of(step)
    undo = step.undo
    terms = None if contract is None else contract.undo
    later_update, recount = find_undo_warnings(step)
    is_closed = undo is not None and undo.state in CLOSED_UNDO
    running = (undo.generation, undo.attempt) if undo is not None and undo.state is UNDO_OPEN else None
    later = find_awaited_step(workflow, step)
    return StepDetail.from_step(
        step,
        amount,
        values.resources,
        values.tables,
        lane="" if contract is None else lane_of(contract),
        effect=step.effect.value,
        fate=fate(workflow, step),
        arguments=values.arguments,
        result=values.result,
        attempts=tuple(
            AttemptDetail(
                number,
                "started" if each.state == "open" else each.state.value,
                each.armed_at_ms or each.ended_at_ms,
                each.ended_at_ms or None,
                values.errors.get(each.name, ""),
            )
            for number, each in enumerate(step.attempts, 1)
        )[-ATTEMPTS_MAX:],
        marked=step.number in workflow.marked,
        outstanding=step.number in workflow.outstanding,
        undo_arguments=show_undo_arguments(step),
        edit=describe_edit(step, contract),
        share=describe_share(workflow, step),
        undo_attempts=tuple(  # an attempt that never reported an outcome has lost its lease
            replace(each, status="unknown") if each.status == "started" and key != running else each
            for key, each in sorted(values.undo_attempts.items())
        ),
        undo_attempts_max=0 if terms is None else terms.attempts_max,
        undo_version=0 if undo is None else undo.version,
        undo_key=find_sent_key(step, contract),
        undo_idempotency="" if terms is None else terms.idempotency.value,
        has_verify=contract is not None and contract.verify is not None,
        may_be_undone=undo is not None and undo.doubt,
        last_error="" if undo is None else undo.failures.last_error,
        residue=truncate_text(find_residue(step, contract)),
        next_retry_at_ms=find_next_retry_ms(step),
        window_closes_at_ms=None if is_closed else closes_at_ms(step, contract),
        waits_for=describe_step_wait(workflow, step, obstacles, values.probe_error),
        child_workflow_id="" if step.child is None else step.child.workflow_id,
        origin=step.origin.value,
        later_update=later_update,
        recount=recount,
        number=step.number + 1,
        probe_error=values.probe_error,
        waits_behind="" if later is None else later.step_id,
    )


def find_steps_behind(workflow: Workflow, step_id: str | None) -> tuple[WaitingStep, ...]:
    """Return the steps that wait behind a step's incident, last call first."""
    later = workflow.find(step_id or "")
    numbers = [number for number, awaited in workflow.waiting().items() if later and awaited == later.number]
    return tuple(WaitingStep(workflow.steps[number].step_id, workflow.steps[number].tool_name) for number in numbers)


def _error_text(error: Failure | None) -> str:
    return "" if error is None else f"{error.type}: {error.message}"[:VALUE_BYTES_MAX]

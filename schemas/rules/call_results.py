"""Adds each call's result to a copy of its STARTED, from which receipts and notices describe the call."""

from __future__ import annotations

from collections.abc import Iterable

from amends.schemas._record import replace
from amends.schemas.attributes.agent_notes import TOOL_RESULT, TOOL_RESULT_JSON
from amends.schemas.attributes.calls import LABEL, OPEN_LABEL
from amends.schemas.facts import ACCEPTED, Resolution, StepEvent, StepStatus, WorkflowEvent
from amends.schemas.payload.codec import decode_payload
from amends.schemas.rules.labels import fill_label


def collect_starts(events: Iterable[object]) -> dict[str, StepEvent]:
    """Return the STARTED of each call, with its result, by step id."""
    starts = {}
    for event in events:
        if isinstance(event, StepEvent) and event.input_payload:
            starts[event.step_id] = event
        add_result(starts, event)
    return starts


def add_result(starts: dict[str, StepEvent], event: object) -> None:
    """Apply an event if it has a result. A failure does not count, because a label must not quote an error."""
    if isinstance(event, WorkflowEvent) and TOOL_RESULT in event.attributes:
        complete_labels(starts, *TOOL_RESULT_JSON.decode(event.attributes[TOOL_RESULT]))
    if not isinstance(event, StepEvent | Resolution) or not event.output_payload:
        return
    if event.step_id in starts and (isinstance(event, Resolution) or _is_success(event)):
        starts[event.step_id] = replace(starts[event.step_id], output_payload=event.output_payload)


def complete_labels(starts: dict[str, StepEvent], step_ids: list[str], payload: str) -> None:
    """Fill in what a tool has returned, whose code has made these steps."""
    for key, started in list(starts.items()):
        if OPEN_LABEL in started.attributes and started.step_id in step_ids:
            label = fill_label(started.attributes[OPEN_LABEL], {}, decode_payload(payload.encode()))
            starts[key] = replace(started, attributes={**started.attributes, LABEL: label})


def _is_success(event: StepEvent) -> bool:
    return event.status is StepStatus.SUCCEEDED or (event.error is not None and event.error.type == ACCEPTED)

"""The step that handlers receive. It is built only from the ledger, so every process and attempt sees the same."""

from __future__ import annotations

from collections.abc import Mapping
from contextvars import ContextVar
from dataclasses import dataclass, field
from typing import Any, cast

from amends.schemas.attributes.calls import OWN_KEY, UNSET
from amends.schemas.attributes.jobs import CAPTURED_ROW, ROLLED_BACK_TO
from amends.schemas.facts import Resolution, StepEvent
from amends.schemas.payload.codec import decode_payload, is_cut
from amends.schemas.rules.record_names import declared_ids


@dataclass(frozen=True, slots=True)
class Step:
    """A recorded tool call, as a handler receives it.

    Values that were not recorded appear as the placeholders `Opaque`, `Cut` or `SecretDigest`.

    Attributes:
        key: The idempotency key of the call.
        input: The call's arguments, by parameter name.
        output: What the call returned, or what a probe found. None if the result is unknown.
        output_known: Distinguishes a call that returned None from one whose result is unknown.
        captured: The before-image.
        written: The after-image: the captured value as it was after the call, or as `writes` predicted it.
        written_known: Whether an after-image was recorded. Only its digest is if it exceeds 256 KiB, or if the call has
            a secret argument.
    """

    workflow_id: str
    step_id: str
    tool_name: str
    tool_version: str
    key: str
    input: Mapping[str, Any]
    output: Any = None
    output_known: bool = False
    captured: Any = None
    external_resource_ids: Mapping[str, str] = field(default_factory=dict)
    written: Any = None
    written_known: bool = False
    unset: str = field(default="", repr=False)  # The unset fields of pydantic arguments, for a re-send.
    written_digest: str = field(default="", repr=False)  # Of an after-image that was too large to record.
    rolled_back_to: str = field(default="", repr=False, kw_only=True)  # The digest of what a rollback leaves.
    captured_row: bool = field(default=False, repr=False, kw_only=True)  # The capture read a table of that rollback.
    started_at_ms: int = field(default=0, repr=False, compare=False)  # By the agent's clock.


handled_step: ContextVar[Step | None] = ContextVar("amends_handled_step", default=None)
"""In a compensator: the step of the running synchronous handler. A capture cannot take it as a parameter."""


def step_from_events(started: StepEvent, outcome: StepEvent | Resolution | None, *, key: str) -> Step:
    """Build a `Step` from its ledger events.

    Args:
        started: The step's STARTED event.
        outcome: Its SUCCEEDED event or a `present` resolution, or None if the outcome is unknown.
        key: The idempotency key of the call.

    Raises:
        UnreadablePayload: One of the payloads cannot be decoded.
    """
    recorded = decode_payload(started.input_payload) if started.input_payload is not None else {}
    output = outcome.output_payload if outcome is not None else None
    written = started.written if outcome is None or outcome.written is None else outcome.written
    written_digest = ""
    if written is not None and is_cut(written):
        written_digest = decode_payload(written).digest
        written = None
    return Step(
        workflow_id=started.workflow_id,
        step_id=started.step_id,
        tool_name=started.tool_name,
        tool_version=started.tool_version,
        key=started.attributes.get(OWN_KEY, key),
        input=cast("dict[str, Any]", recorded) if isinstance(recorded, dict) else {"value": recorded},
        output=decode_payload(output) if output is not None else None,
        output_known=output is not None,
        captured=decode_payload(started.captured) if started.captured is not None else None,
        external_resource_ids=declared_ids(
            {**started.external_resource_ids, **(outcome.external_resource_ids if outcome is not None else {})}
        ),
        written=decode_payload(written) if written is not None else None,
        written_known=written is not None,
        unset=started.attributes.get(UNSET, ""),
        written_digest=written_digest,
        rolled_back_to="" if outcome is None else outcome.attributes.get(ROLLED_BACK_TO, ""),
        captured_row=outcome is not None and CAPTURED_ROW in outcome.attributes,
        started_at_ms=started.timestamp_ms,
    )

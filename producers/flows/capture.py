"""The flows that read a call's before-image and after-image. No I/O.

- The before-image is read after the call is admitted, and is stored in STARTED. If it cannot be read, the call is not
  made, because it could not be undone.
- A step keeps the before-image of its first attempt. A later read might show the step's own effect.
- The after-image is read after a successful call, for a compare-and-restore undo, unless the tool declares or predicts
  what it writes. A prediction is stored in STARTED, so it outlives an agent that dies inside the call. Without an
  after-image, the undo goes to an operator unless the current value still equals the before-image.
"""

from __future__ import annotations

import dataclasses
import functools
import logging
from collections.abc import Generator
from typing import Any

from amends.producers.model import error_messages
from amends.producers.model.effects import Admitted, Effect, Raised, ReadImage, Result, Withdraw
from amends.producers.model.outcome import Call, Limits, failure
from amends.schemas._record import replace
from amends.schemas.attributes.calls import WRITTEN_UNREAD
from amends.schemas.contract import COMPARE
from amends.schemas.facts import StepEvent, StepStatus
from amends.schemas.payload.codec import contains_not_kept, decode_payload, encode_payload
from amends.tools.arguments.conversion import is_vague
from amends.tools.arguments.live_objects import id_class_in, searchable

log = logging.getLogger(__name__)

Image = Generator[Effect, Any, bytes]

_DISTINCT_CHARACTERS_MIN = 8  # a shorter secret would often match by chance


def before_image(call: Call, admitted: Admitted, limits: Limits, subject: str) -> Image:
    """Read the before-image to store in STARTED.

    Raises:
        Rejected: The image could not be read or recorded. The attempt is withdrawn.
    """
    assert call.capture is not None
    if why := _unannotated_id(call):
        yield Withdraw(admitted)
        raise error_messages.capture_not_recordable(subject, why)
    read: Result = yield ReadImage(call.capture, call.as_given)
    if isinstance(read, Raised):
        yield Withdraw(admitted)
        if not isinstance(read.error, Exception):
            raise read.error
        raise error_messages.not_captured(subject, failure(read.error, call.secrets)) from read.error
    image, why = _recordable(read.value, limits)
    if why:
        yield Withdraw(admitted)
        raise error_messages.capture_not_recordable(subject, why)
    if call.secrets:
        warn_of_secret(call, "before-image", image)
    return image


def warn_of_secret(call: Call, what: str, payload: bytes) -> None:
    """Warn if a payload that an undo or a repeated call needs whole holds one of the workflow's secrets."""
    text = payload.decode()
    if any(len(each) >= _DISTINCT_CHARACTERS_MIN and each in text for each in tuple(call.secrets)):
        _warn_once(what, call.contract.tool_name)


@functools.lru_cache(maxsize=256)
def _warn_once(what: str, tool_name: str) -> None:
    log.warning(
        "the %s of %s holds a secret argument, and is recorded in the ledger as plain text. Leave the secret out of "
        "it, or return a version id or an encrypted value instead.",
        what,
        tool_name,
    )


def predicted_image(
    call: Call, captured: bytes, input_bytes: int, admitted: Admitted, limits: Limits
) -> Generator[Effect, Any, bytes | None]:
    """Return the after-image that the tool's `writes` predicts, or None if there is no prediction to record."""
    # A compensator evaluates an expression itself, but cannot tell a required argument's None from an omission.
    if call.capture is not None and (call.capture.written_argument, None) in call.arguments.items():
        return encode_payload(None)
    if call.capture is None or call.capture.predicts is None:
        return None
    predicts = dataclasses.replace(call.capture.predicts, injected=call.capture.injected)
    read: Result = yield ReadImage(predicts, {**call.as_given, "captured": decode_payload(captured)})
    if not isinstance(read, Raised):
        image, why = _recordable(read.value, limits)
        if input_bytes + len(captured) + len(image) > limits.input_bytes_max + limits.captured_bytes_max:
            why = "it does not fit in one record with the input and the before-image"
        if not why:
            return image
    elif isinstance(read.error, Exception):
        why = f"its function raised {type(read.error).__name__}"
    else:
        yield Withdraw(admitted)
        raise read.error
    log.warning(
        "the value that %s will write was not predicted, because %s. If the call is interrupted, its undo may need an "
        "operator.",
        call.contract.tool_name,
        why,
    )
    return None


def with_after_image(outcome: StepEvent, call: Call, limits: Limits) -> Generator[Effect, Any, StepEvent]:
    """Return the outcome with an after-image added, if the undo needs one and none is known yet.

    A cancellation or interrupt during the read is re-raised.
    """
    wanted = call.contract.restores == COMPARE and call.capture is not None
    if not wanted or outcome.status is not StepStatus.SUCCEEDED or outcome.written is not None:
        return outcome
    assert call.capture is not None
    read: Result = yield ReadImage(call.capture, call.as_given)
    if isinstance(read, Raised):
        if not isinstance(read.error, Exception):
            raise read.error
        why_unread = failure(read.error, call.secrets)
        return _unread(outcome, f"{why_unread.type}: {why_unread.message}")
    _, why = _recordable(read.value, None)
    written = None if why else call.encode_image(read.value, limits)
    return _unread(outcome, why) if written is None else replace(outcome, written=written)


def _unannotated_id(call: Call) -> str:
    """Explain why the capture could miss the record, if it would get an id object's text without asking for text."""
    hints = {} if call.capture is None else call.capture.shape.hints
    for name, value in (call.given or {}).items():
        if name in hints and is_vague(hints[name]) and (id_class := id_class_in(searchable(value))) is not None:
            return f"{name!r} holds an id of type {id_class}; annotate the capture's parameter with {id_class} or str"
    return ""


def _recordable(value: object, limits: Limits | None) -> tuple[bytes, str]:
    """Return the encoded image and "", or empty bytes and the reason why it cannot be recorded."""
    image = encode_payload(value)
    if limits is not None and len(image) > limits.captured_bytes_max:
        return b"", f"it takes {len(image)} bytes, but at most {limits.captured_bytes_max} can be recorded"
    if contains_not_kept(decode_payload(image)):
        return b"", "part of it cannot be serialized, so an undo could not restore it"
    if (id_class := id_class_in(searchable(value))) is not None:
        return b"", f"it holds an id of type {id_class}, which an undo would restore as text; convert it with str()"
    return image, ""


def _unread(outcome: StepEvent, why: str) -> StepEvent:
    """Note why the after-image is missing. The call still succeeded, but a changed value then needs an operator."""
    return replace(outcome, attributes={**outcome.attributes, WRITTEN_UNREAD: why})

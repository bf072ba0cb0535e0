"""Decides whether a model's call gets the result of its own equal call, or must run again. No I/O.

The workflow's call log answers such a call from the record, and follows what the same agent has done since. It cannot
know what a sub-agent or a colleague has done. So the call gets an id of its own, and runs again, in these cases:

- A sub-agent has undone the earlier call with the undo's `agent_tool`, or has redone what the earlier call undid.
- The tool sets a value that does not depend on the old one, and its capture now reads another value.
- The tool is reversible, a sub-agent has since written the same record, and the capture does not read the value that
  the earlier call wrote. A single agent has the same rule (`CallIndex.identify`).

Otherwise it does not run, because it may be a charge. If the result may be out of date, the model is told so.
"""

from __future__ import annotations

from collections.abc import Generator, Sequence
from typing import Any

from amends.common.wording import questions
from amends.integrations.agents.writes.listed_writes import NewCall
from amends.producers.extension.model import Call, Effect, Raised, ReadImage
from amends.schemas import contract as terms
from amends.schemas._record import replace
from amends.schemas.payload.codec import canonical_digest, decode_payload, encode_after_image, is_cut
from amends.schemas.payload.placeholders import UnreadablePayload
from amends.schemas.rules.repeats import Fate, Write


def check_own_repeat(
    new: NewCall, equal: Sequence[Write], fate: Fate, inherited: set[str], image_bytes_max: int
) -> Generator[Effect, Any, tuple[Call, str]]:
    """Return the call to make, and why its recorded result may be out of date if it is answered with that.

    Args:
        equal: The workflow's attempts of that call, oldest first.
        fate: What other agents have done to the last of them.
        inherited: The steps of earlier processes.
    """
    call = new.call
    contract = call.contract
    own = f"{call.tool_call_id}#{new.digest}"
    ids = [each.started.call_id for each in equal]
    if own in ids:
        return _with_id(call, own), ""
    if not equal or call.tool_call_id in ids:
        return call, ""
    last = equal[-1]
    if not last.has_succeeded:  # a retry of the second call must not match the first
        return _with_id(call, ids[-1]) if ids[-1].endswith(f"#{new.digest}") else call, ""
    if contract.captures and contract.duplicates == terms.RESULT:
        holds = yield from check_value(call, [read_written(last)], image_bytes_max)
        if holds:
            return call, ""
        is_overwritten = fate and (new.sets_value or contract.effect is terms.Effect.REVERSIBLE)
        if is_overwritten or (new.sets_value and holds is False):
            return _with_id(call, own), ""
        if holds is False and fate is not Fate.TAKEN_BACK:
            return call, questions.VALUE_CHANGED
    if fate is Fate.TAKEN_BACK:
        return _with_id(call, own), ""
    if fate is Fate.IN_DOUBT:
        return call, questions.OTHERS_MAY_HAVE_CHANGED
    return call, questions.UNCHECKED if last.started.step_id in inherited else ""


def _with_id(call: Call, call_id: str) -> Call:
    return replace(call, call_id=call_id, tool_call_id=None)


def read_written(write: Write) -> bytes | None:
    """Return the after-image of a call, if it has one."""
    return (write.outcome.written if write.outcome else None) or write.started.written


def check_value(call: Call, images: Sequence[bytes | None], bytes_max: int) -> Generator[Effect, Any, bool | None]:
    """Return whether the capture reads one of these images, or None if that cannot be found out."""
    if call.capture is None or not any(images):
        return None
    read = yield ReadImage(call.capture, call.as_given)
    if isinstance(read, Raised):
        if not isinstance(read.error, Exception):
            raise read.error
        return None
    try:
        for image in filter(None, images):
            current = encode_after_image(read.value, 0 if is_cut(image) else bytes_max)
            if current is None:
                return None
            now = decode_payload(current)
            then = decode_payload(image)
            if now == then and canonical_digest(now) == canonical_digest(then):
                return True
    except UnreadablePayload:
        return None
    return False

"""Compare a resource's current value with the before-image and after-image of a call. No I/O.

The undo restores the before-image only if the resource still holds what the call wrote, so that a newer value is kept.
The after-image comes from the call's SUCCEEDED event, a probe, or the tool's `writes` function or expression. If the
call was interrupted and none is available, a changed value could have come from the call or from another writer, so an
operator decides.

`capture` runs before the call with the arguments that it names, and must be a quick read. If it raises, or returns
anything but plain data of at most 256 KiB, the call is rejected. Any undo can read the before-image through `captured`
or `step.captured`.

If the current value is the before-image, there is nothing to undo once the call's `settles_in` has passed. Any third
value opens a `changed_since` incident. The operator sees the old, expected and current values, and can choose "Restore
anyway". Until then, earlier writes to the same record wait behind that one incident.

- Without `writes`, amends runs `capture` again after the call. That read can race with other writers or hit a lagging
  replica, and a call interrupted after its write needs an operator.
- A probe can return `Present(written=value)` if the service keeps a journal or a last-writer stamp. Never return a
  value that you have merely read, because it may be another writer's.
- Capture only what the call writes, from the store that it writes to. Tools that write the same record should declare
  it in `resources`, and a tool that writes a part of a record should declare the whole record too.
- The comparison is not a lock. If the service has ETags, let the undo read the value and version, compare, and write
  conditionally. Keep versions out of the before-image, because they are never restored.
- A compensator never re-sends a call whose undo compares before it restores, because the re-send could overwrite a
  newer value.

Suppose that a workflow changes a seat from A to B and then to C, and the customer changes it back to B. The second call
looks undone, so the first call's undo would overwrite the customer's B with A. If your undo finds its call already
reverted and `current_step().follows_own_write` is true, return `InUse`. The earlier undo then waits for an operator.
This needs a tool with a capture, and `resources` to say which record each call writes; an undo that compares before it
restores does it for you. If the earlier call is in a parent or child workflow, the incident opens, but that call's undo
does not wait.
"""

from __future__ import annotations

from amends.compensators.core.effects import (
    Comparison,
    Inconclusive,
    MatchesAfterImage,
    MatchesBeforeImage,
    MatchesNeitherImage,
)
from amends.schemas.contract import Contract
from amends.schemas.facts import CHANGED_SINCE, Failure
from amends.schemas.keys import digest
from amends.schemas.payload.codec import canonical, contains_not_kept, decoded_form, encode_bounded
from amends.schemas.serialization.codec import UnreadableRecord, decode_as
from amends.tools.answers import REVERTED
from amends.tools.arguments.expressions import MISSING, Missing, written_by_call
from amends.tools.arguments.secrets import has_secret
from amends.tools.step import Step

SHOWN_BYTES_MAX = 64 * 1024
"""The limit on each value that a failed comparison records for operators."""

_CHANGED = (
    "the resource has changed since the call: it holds neither the value that the call wrote nor the previous value. "
    "It was not restored, so that the newer value is kept"
)
_MISSING = ". It now reads as null. If a later call has deleted it, that call's undo may have given it a new id"
_WRITTEN_AGAIN = (
    "no commit of the call's transaction is recorded, but the resource may hold what the call wrote. That is probably "
    "another writer's change, so it was not restored. Restore it only if the tool also writes outside that "
    "transaction, or if its worker was killed just after the commit"
)
_AFTER_IMAGE_UNKNOWN = (
    "the resource no longer holds its previous value, and what the call wrote is unknown (the call was interrupted, or "
    "its write could not be read). The current value may come from another writer, so it was not restored. "
    "To avoid this, give the capture `writes`. If the call deletes the resource, a Python capture must return a value "
    "such as None for that, and a request needs `absent_when`"
)


def compare_with_images(step: Step, contract: bytes | None, image: object) -> Comparison:
    """Compare `image`, which the tool's capture handler has just read, with the recorded images of `step`."""
    seen = decoded_form(image)
    for what, value in (("current value", seen), ("before-image", step.captured)):
        if contains_not_kept(value):
            return Inconclusive(Failure("amends.OddEnd", f"the captured {what} has a part that cannot be recorded"))
    current = _as_stored(seen)
    written = _written(step, contract)
    is_whole = not isinstance(written, Missing) and not contains_not_kept(written)
    is_known = is_whole or bool(step.written_digest)
    is_as_written = current == _as_stored(written) if is_whole else digest(current) == step.written_digest

    def describe(message: str) -> MatchesNeitherImage:
        return MatchesNeitherImage(
            Failure(CHANGED_SINCE, message),
            current=None if has_secret(step.input) else encode_bounded(seen, SHOWN_BYTES_MAX).data,
            expected=encode_bounded(written, SHOWN_BYTES_MAX).data if is_whole else None,
            current_digest=digest(current),
            may_be_own=not is_known,
        )

    if digest(current) == step.rolled_back_to:
        return MatchesBeforeImage("no commit of the call is recorded, and the resource holds its earlier value")
    if step.captured_row and is_whole:
        if _holds_any_change(seen, written, step.captured):
            return describe(_WRITTEN_AGAIN)
        return MatchesBeforeImage("no commit of the call is recorded, and the resource lacks what it wrote")
    if current == _as_stored(step.captured):
        if_reverted = describe(REVERTED) if is_known and not is_as_written else None
        return MatchesBeforeImage("the resource holds the value it had before the call", if_reverted)
    if is_as_written:
        return MatchesAfterImage(is_missing=seen is None)
    message = _CHANGED if is_known else _AFTER_IMAGE_UNKNOWN
    return describe(message + _MISSING if seen is None else message)


def _holds_any_change(current: object, written: object, captured: object) -> bool:
    """Return whether the resource, or one of its fields, may still show what the call has changed."""
    if isinstance(current, dict) and isinstance(written, dict) and isinstance(captured, dict):
        names = written.keys() | captured.keys()
        return any(_holds_any_change(current.get(it), written.get(it), captured.get(it)) for it in names)
    if _as_stored(captured) in (_as_stored(current), _as_stored(written)):
        return False
    return isinstance(current, list) or _as_stored(current) == _as_stored(written)  # a list may have a further item


def _as_stored(value: object) -> bytes:
    """Encode without Unicode normalisation, because stores distinguish such forms in file names, keys and passwords."""
    return canonical(value, exact_text=True)


def _written(step: Step, contract: bytes | None) -> object | Missing:
    if step.written_known:
        written: object = step.written
        return written
    if contract is None:
        return MISSING
    try:
        declared = decode_as(Contract, contract)
    except UnreadableRecord:
        return MISSING
    output = step.output if step.output_known else MISSING
    return written_by_call(declared, input=step.input, captured=step.captured, output=output)

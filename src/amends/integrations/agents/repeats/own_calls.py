"""Decides whether the recorded result of a call still holds when the model makes an equal call. No I/O.

A workflow's call log sees only that workflow's steps. A sub-agent reports to the runs above it which of their steps it
has overwritten or undone, and a capture shows what anyone else has written. An equal call runs again in these cases:

- A sub-agent has undone the earlier call with the undo's `agent_tool`, or has redone what the earlier call undid.
- The tool sets a value that does not depend on the old one, and its capture now reads another value.
- The tool is reversible, a sub-agent has since made a write with a before-image, and the capture does not read the
  value that the earlier call wrote. A single agent has the same rule (`CallIndex.identify`).

Otherwise it does not run, because it may be a charge. If the result may be out of date, the model is told so.
"""

from __future__ import annotations

from collections.abc import Generator, Iterator
from dataclasses import dataclass, replace
from typing import Any

from amends.integrations.agents.conversation.notes import Note
from amends.producers.extension.model import Call, Effect, Raised, ReadImage
from amends.schemas import contract as terms
from amends.schemas.facts import StepEvent, StepStatus
from amends.schemas.payload.codec import canonical_digest, decode_payload, encode_after_image, is_cut
from amends.schemas.payload.placeholders import UnreadablePayload
from amends.schemas.rules.data_flow import deciding, newly_made, target_of, values_in
from amends.tools.arguments.expressions import paths_read

# These codes are stored in `Note.change`.
_OVERWRITTEN = "overwritten"
_UNDONE = "undone"
_IN_DOUBT = "in doubt"


@dataclass(slots=True, eq=False)
class Attempt:
    """An attempt of a call that may have side effects."""

    started: StepEvent
    contract: terms.Contract
    outcome: StepEvent | None = None
    is_reported: bool = False

    @property
    def succeeded(self) -> bool:
        return self.outcome is not None and self.outcome.status is StepStatus.SUCCEEDED

    def read_arguments(self) -> dict[str, Any]:
        """Return the recorded arguments, which have no secrets."""
        try:
            arguments = decode_payload(self.started.input_payload or b"{}")
        except UnreadablePayload:
            return {}
        return arguments if isinstance(arguments, dict) else {}

    def is_undone_by(self, other: Attempt) -> bool:
        """Return whether `other` calls the `agent_tool` of this call's undo on its whole target."""
        undo = self.contract.undo
        outcome = self.outcome
        if undo is None or outcome is None:
            return False
        if undo.agent_tool != other.contract.tool_name:
            return False
        arguments = outcome.undo_arguments or self.started.undo_arguments or b"{}"
        target = target_of(arguments, undo.arguments, newly_made(outcome.makes, self.started.uses))
        return target.is_named_by((*other.started.uses, *values_in(other.read_arguments(), deciding(undo.arguments))))


class Changes:
    """The attempts of one workflow, and what its sub-agents have done to them. Atomic enough for parallel calls."""

    def __init__(self) -> None:
        self._attempts: dict[str, Attempt] = {}
        self._changes: dict[str, str] = {}  # by step id

    def begin(self, event: StepEvent, contract: terms.Contract) -> None:
        """Add an attempt from its STARTED event."""
        self._attempts.setdefault(event.attempt, Attempt(event, contract))

    def end(self, event: StepEvent) -> None:
        """Apply the outcome of an attempt."""
        attempt = self._attempts.get(event.attempt)
        if attempt is not None and not attempt.succeeded:
            attempt.outcome = event
            attempt.is_reported = False

    def drop(self, attempt: str) -> None:
        """Forget an attempt that was not made."""
        self._attempts.pop(attempt, None)

    def load(self, note: Note) -> None:
        """Apply a note, which may be one from `apply`."""
        if note.changed_step:
            self._changes[note.changed_step] = note.change or _IN_DOUBT

    def take_unreported(self, *, again: bool) -> list[Attempt]:
        """Return the new attempts that may have had an effect and, with `again`, the earlier ones that have an undo."""
        found = []
        for each in tuple(self._attempts.values()):
            is_due_again = again and each.contract.undo is not None
            if not each.is_reported or is_due_again:
                each.is_reported = True
                found.append(each)
        return [each for each in found if each.outcome is None or each.outcome.status is not StepStatus.FAILED]

    def apply(self, other: Attempt, *, is_kept: bool) -> Iterator[Note]:
        """Note a sub-agent's attempt. Yield a note for each step that it changes.

        Args:
            is_kept: The attempt remains in effect unless this workflow is rolled back.
        """
        own = [each for each in tuple(self._attempts.values()) if each.succeeded]
        undoing = {each.contract.undo.agent_tool for each in (*own, other) if each.contract.undo is not None}
        for each in own:
            step = each.started.step_id
            before = self._changes.get(each.started.step_id)
            if each.started.timestamp_ms > other.started.timestamp_ms:
                continue
            is_in_effect = is_kept and other.succeeded
            cancels_out = is_in_effect and (each.is_undone_by(other) or other.is_undone_by(each))
            if cancels_out:
                change = _UNDONE
            elif before == _UNDONE:
                change = _IN_DOUBT if each.started.call_digest == other.started.call_digest else before
            elif each.contract.captures and other.contract.captures:
                change = _OVERWRITTEN
            elif before is None and not undoing.isdisjoint((other.contract.tool_name, each.contract.tool_name)):
                change = _IN_DOUBT
            else:
                continue
            if change != before:
                self._changes[step] = change
                yield Note(changed_step=step, change=change)

    def has_tool(self, name: str) -> bool:
        """Return whether this tool has been called."""
        return any(each.contract.tool_name == name for each in tuple(self._attempts.values()))

    def check_repeat(
        self, call: Call, digest: str, inherited: set[str], image_bytes_max: int
    ) -> Generator[Effect, Any, tuple[Call, str]]:
        """Return the call to make, and why its recorded result may be out of date if it is answered with that.

        A call that must run again gets a call id of its own. `inherited` holds the steps of earlier runs.
        """
        contract = call.contract
        own = f"{call.tool_call_id}#{digest}"
        equal = [each for each in tuple(self._attempts.values()) if each.started.call_digest == digest]
        ids = [each.started.call_id for each in equal]
        if own in ids:
            return _with_id(call, own), ""
        if not equal or call.tool_call_id in ids:
            return call, ""
        last = equal[-1]
        if not last.succeeded:  # a retry of the second call must not match the first
            return _with_id(call, ids[-1]) if ids[-1].endswith(f"#{digest}") else call, ""
        change = self._changes.get(last.started.step_id)
        if change == _UNDONE:
            return _with_id(call, own), ""
        if contract.captures and contract.duplicates == terms.RESULT:
            holds = yield from _check_value(call, last, image_bytes_max)
            if holds:
                return call, ""
            is_overwritten = change == _OVERWRITTEN and contract.effect is terms.Effect.REVERSIBLE
            may_have_changed = holds is False or change == _OVERWRITTEN
            must_write_again = is_overwritten or (_sets_value(contract) and may_have_changed)
            if must_write_again:
                return _with_id(call, own), ""
            if holds is False:
                return call, "the value that it wrote has changed since"
        if change is not None:
            return call, "another agent may have changed or undone it since"
        return call, "amends has not checked whether it still holds" if last.started.step_id in inherited else ""


def _with_id(call: Call, call_id: str) -> Call:
    return replace(call, call_id=call_id, tool_call_id=None)


def _sets_value(contract: terms.Contract) -> bool:
    """Return whether a call writes the same value whatever was there, unlike a debit."""
    is_from_input = bool(contract.writes) and all(path[:1] == ("input",) for path in paths_read(contract.writes))
    return is_from_input or contract.call.idempotency is terms.Idempotency.NATURAL


def _check_value(call: Call, last: Attempt, bytes_max: int) -> Generator[Effect, Any, bool | None]:
    """Return whether the capture still reads what `last` wrote, or None if that cannot be found out."""
    written = (last.outcome.written if last.outcome else None) or last.started.written
    if call.capture is None or written is None:
        return None
    read = yield ReadImage(call.capture, call.arguments)
    if isinstance(read, Raised):
        if not isinstance(read.error, Exception):
            raise read.error
        return None
    try:
        current = encode_after_image(read.value, 0 if is_cut(written) else bytes_max)
        if current is None:
            return None
        now = decode_payload(current)
        then = decode_payload(written)
        return bool(now == then) and canonical_digest(now) == canonical_digest(then)
    except UnreadablePayload:
        return None

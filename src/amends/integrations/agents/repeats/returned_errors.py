"""Takes a returned error for a refusal if the tool's capture shows no trace of the call.

Suppose that a tool which overwrites a record answers "Error: card declined". Its words prove nothing, because another
may write and then answer "Error: bad gateway". So the run reads the capture again, at once and after `settles_in`. If
the record is unchanged, apart from the run's later writes, the attempt gets a second outcome: FAILED.

That finding is provisional, because the request may still land. Compensators read the capture again, and any change
opens an incident (`aggregate.late_findings`). A later run of the thread that writes the record therefore tells them
which value to expect. A further write, or one by a tool with another capture, makes the finding final.
"""

from __future__ import annotations

import inspect
from collections.abc import Iterable
from dataclasses import dataclass

from amends.integrations._modes import Mode
from amends.integrations.agents.errors import ErrorText, ErrorWording, ToolError
from amends.integrations.agents.repeats.journal import Journal
from amends.producers.extension import WorkflowHandle, clock
from amends.producers.extension.model import ROLLBACK_PHASES, Call, qualified_name
from amends.schemas._record import replace
from amends.schemas.attributes.undos import PROVISIONAL, UNCHANGED
from amends.schemas.contract import COMPARE, Effect
from amends.schemas.facts import StepEvent, StepStatus
from amends.schemas.payload.codec import digest_image
from amends.schemas.rules.data_flow import VALUE
from amends.schemas.rules.late_requests import FINAL, LANDS_WITHIN_MS, PROMPT_MS

_RETURNED = tuple(map(qualified_name, (ErrorText, ErrorWording, ToolError)))


@dataclass(slots=True)
class _Unsettled:
    call: Call
    started: StepEvent
    outcome: StepEvent
    expected: bytes | None  # what the capture reads if the call did nothing; None after a write with another capture
    was_read: bool = False


class ReturnedErrors:
    """The returned errors of one run, by attempt. Atomic enough for parallel calls."""

    def __init__(self, handle: WorkflowHandle, journal: Journal, above: ReturnedErrors | None) -> None:
        self._handle = handle
        self._journal = journal
        self.above = above
        self.unsettled: dict[str, _Unsettled] = {}
        # The STARTED and FAILED events of the thread's provisional findings.
        self.rechecked: dict[str, tuple[StepEvent, StepEvent]] = {} if above is None else above.rechecked

    def load(self, events: Iterable[object]) -> None:
        """Learn the provisional findings of earlier runs."""
        first: dict[str, StepEvent] = {}
        for event in events:
            if not isinstance(event, StepEvent):
                continue
            if event.status is StepStatus.STARTED:
                first[event.attempt] = event
            elif event.attributes.get(UNCHANGED) == PROVISIONAL:
                self.rechecked[event.attempt] = first[event.attempt], event

    def note_failure(self, call: Call, started: StepEvent, outcome: StepEvent) -> None:
        """Apply the outcome of an attempt that has not succeeded."""
        if _can_compare(call, outcome) and started.captured:
            self.unsettled[outcome.attempt] = _Unsettled(call, started, outcome, started.captured)

    def note_write(self, write: StepEvent, written: bytes | None) -> None:
        """Apply a successful attempt. It matters only if anything is `unsettled`, `rechecked` or `above`."""
        if self.above is not None:
            self.above.note_write(write, written)
        for each in list(self.unsettled.values()):
            if write.step_id == each.started.step_id:  # an idempotent retry answers for both attempts
                self.unsettled.pop(each.started.attempt, None)
            elif not _explains_change(write, each.started, each.expected):
                continue
            elif written is not None and _is_same_image(write.captured, each.expected):
                each.expected = written
            elif each.was_read:
                each.expected = None
        for started, failed in list(self.rechecked.values()):
            is_recent = clock.wall_ms() - failed.timestamp_ms < LANDS_WITHIN_MS  # or else its workflow may be evicted
            accepted = (started.captured, failed.written)
            if not is_recent or not any(_explains_change(write, started, image) for image in accepted):
                continue
            # If this write is undone, the record must return to a value that the recheck still accepts.
            if written is not None and _is_same_image(write.captured, started.captured):
                revised = replace(failed, written=written)
                self.rechecked[failed.attempt] = started, revised
                self._handle.revise(revised)
            else:
                self.rechecked.pop(failed.attempt, None)
                self._handle.revise(replace(failed, written=None, attributes={UNCHANGED: FINAL}))

    async def compare(self, mode: Mode, *, is_last: bool = False) -> None:
        """Read the captures that are due, and leave the outcome unknown where one has changed or cannot be read."""
        for attempt, each in list(self.unsettled.items()):
            if is_last:
                settled_ms = each.outcome.timestamp_ms + each.call.contract.call.settle_ms
                left_ms = max(0, settled_ms - clock.wall_ms())
                await mode.either(self._handle.wait, self._handle.wait_async, lambda: False, left_ms)
            elif each.was_read and each.expected is not None:
                continue
            image = await self._read_image(mode, each.call)
            each.was_read = True
            each.expected = each.expected or image
            if not _is_same_image(image, each.expected):
                self.unsettled.pop(attempt, None)
            elif is_last and self.unsettled.pop(attempt, None) is not None:
                self._record_refusal(each)

    async def _read_image(self, mode: Mode, call: Call) -> bytes | None:
        assert call.capture is not None
        try:
            image = await mode.blocking(call.capture.call, call.as_given, key="")
            if inspect.isawaitable(image):
                image = await mode.result(image)
        except Exception:  # the outcome stays unknown, which is reported
            return None
        return call.encode_image(image, self._handle.config.limits)

    def _record_refusal(self, found: _Unsettled) -> None:
        status = self._handle.status
        if status is None or status.phase in ROLLBACK_PHASES:  # an undo may have put the before-image back
            return
        attributes = {UNCHANGED: PROVISIONAL}
        failed = replace(found.outcome, status=StepStatus.FAILED, written=found.expected, attributes=attributes)
        self._handle.revise(failed)
        self._journal.end(failed)
        self.rechecked[failed.attempt] = found.started, failed


def _can_compare(call: Call, outcome: StepEvent) -> bool:
    """Return whether a call has returned an error, and only its capture can soon show whether it had an effect."""
    contract = call.contract
    is_returned = outcome.status is StepStatus.UNKNOWN and outcome.error is not None and outcome.error.type in _RETURNED
    is_all_captured = contract.effect is Effect.REVERSIBLE and contract.restores == COMPARE and call.capture is not None
    if not is_returned or not is_all_captured:
        return False
    return contract.probe is None and contract.call.settle_ms <= PROMPT_MS


def _explains_change(write: StepEvent, refused: StepEvent, expected: bytes | None) -> bool:
    """Return whether a later call may have written the record of a refused one, and saw no trace of that call."""
    if write.captured is None:  # it has not read the record, so it cannot show that the refused call had not landed
        return False
    if write.tool_name == refused.tool_name and not _is_same_image(write.captured, expected):
        return False  # it is another record, or the refused call has landed
    if write.touches and refused.touches:
        return not set(write.touches).isdisjoint(refused.touches)
    ids = {name for name in refused.uses if not name.startswith(VALUE)}
    return _is_same_image(write.captured, expected) or not ids.isdisjoint(write.uses)


def _is_same_image(one: bytes | None, other: bytes | None) -> bool:
    if one is None or other is None:
        return False
    return digest_image(one) == digest_image(other)

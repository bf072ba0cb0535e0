"""Writes the events of one request for an undo, and awaits their answers until its time is up. No I/O."""

from __future__ import annotations

from collections.abc import Callable
from enum import StrEnum
from typing import NamedTuple

from amends.producers.model.effects import Acknowledged, ReadClock, Unwritten, WriteEvent
from amends.producers.model.error_messages import UPGRADE_SERVERS, not_written
from amends.producers.undoing.turns import Flow, LookUp
from amends.producers.undoing.work import RefusedError, Request
from amends.schemas._record import replace
from amends.schemas.attributes.undo_requests import OFFER
from amends.schemas.attributes.workflows import SILENT_SINCE
from amends.schemas.commands import StatusRecord
from amends.schemas.rules.ownership import ANSWER_MS
from amends.schemas.rules.undo_requests import ASK, CONFIRM, build_request
from amends.tools.errors import AmendsError

LOOK_AGAIN_MS = 1_000
"""A lookup replaces a status record that was missed, and makes a new processor send the dry checks again."""
POLL_MS = 200


class Acceptance(StrEnum):
    """What the caller knows of its request, in the words of an error."""

    NOT_ACCEPTED = "This request was not accepted, and undoes nothing."
    UNKNOWN = "It is not known whether this request was accepted. If it was, amends finishes it."
    ACCEPTED = "The undo was accepted, and amends finishes it."


class AwaitRecord(NamedTuple):
    """Wait for a new status record of a workflow to which the flow has written. Result: `StatusRecord` or None."""

    workflow_id: str  # with "", the flow only pauses
    within_ms: int


class Exchange:
    """Its flows raise RefusedError, LedgerUnavailable and LedgerUncertain."""

    def __init__(self, request: Request, began_ms: int) -> None:
        self.acceptance = Acceptance.NOT_ACCEPTED
        self._request = request
        self._began_ms = began_ms

    def write(self, task: StatusRecord, kind: str, attributes: dict[str, str]) -> Flow[int]:
        event = build_request(task, kind, (yield ReadClock()).wall_ms, **attributes)
        by = f"{event.by}:{self._request.by}".removesuffix(":")
        write = yield WriteEvent(replace(event, by=by, reason=self._request.reason))
        if kind == CONFIRM and self.acceptance is Acceptance.NOT_ACCEPTED and not isinstance(write, Unwritten):
            self.acceptance = Acceptance.UNKNOWN
        if not isinstance(write, Acknowledged):
            raise not_written(f"undo of {task.workflow_id!r}", write, kind, "It is safe to ask again.")
        return write.offset

    def explain(self, error: AmendsError) -> AmendsError:
        """Return an error of the same type that says what an outage means for the request."""
        is_older = error.what_to_do == UPGRADE_SERVERS
        cause = "its processor runs an older release" if is_older else "Kafka or the processor did not answer"
        failure = type(error)(f"undo of {self._request.id!r}: {cause}. {self.acceptance}")
        failure.what_to_do = UPGRADE_SERVERS if is_older else "It is safe to ask again."
        return failure

    def await_status(
        self, task: StatusRecord, offset: int, is_done: Callable[[StatusRecord], bool] = lambda _: True
    ) -> Flow[StatusRecord]:
        """Return a task's status as of the event at `offset` once it `is_done`, or else when the time is up."""
        left_ms = 1
        while left_ms > 0 and (task.folded_to < offset or not is_done(task)):
            left_ms = self._began_ms + self._request.within_ms - (yield ReadClock()).elapsed_ms
            heard = None
            if left_ms > 0:
                heard = yield AwaitRecord(task.workflow_id, min(left_ms, LOOK_AGAIN_MS))
            if heard is None or OFFER not in heard.attributes:  # that of a running job needs a lookup
                heard = yield LookUp(task.workflow_id)
            if heard is not None:
                task = heard
        return task

    def await_offer(self, task: StatusRecord) -> Flow[None]:
        """Ask a turn's owner for a heartbeat, and refuse unless the turn comes to rest or its owner stays silent."""
        asked = yield from self.write(task, ASK, {})
        task = yield from self.await_status(task, asked)  # the owner hears the question only from the processor
        until_ms = (yield ReadClock()).elapsed_ms + ANSWER_MS
        while (yield ReadClock()).elapsed_ms < until_ms:
            yield from self.pause(POLL_MS, self._request.within_ms)
            task = (yield LookUp(task.workflow_id)) or task
            if OFFER in task.attributes:
                return
        offset = yield from self.write(task, ASK, {SILENT_SINCE: str(asked)})
        task = yield from self.await_status(task, offset)
        if OFFER not in task.attributes:
            raise RefusedError("busy")

    def pause(self, pause_ms: int, within_ms: int) -> Flow[None]:
        if (yield ReadClock()).elapsed_ms >= self._began_ms + within_ms:
            raise RefusedError("busy")
        yield AwaitRecord("", pause_ms)

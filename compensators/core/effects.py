"""The I/O requests (effects) that the core's generators yield, and the results that a driver sends back.

A driver is a loop that takes an effect, performs it and sends the result into the generator. It makes no decisions, so
the real compensator and the simulation, which can crash a generator between any two effects, run the same code. Each
effect's docstring names its result.
"""

from __future__ import annotations

from collections.abc import Generator, Mapping, Sequence
from typing import Any

from msgspec import Struct, field

from amends.compensators.core.idempotency_registry import ClaimRequest, Closing, State
from amends.schemas.attributes.undos import UNAVAILABLE
from amends.schemas.commands import ProbeCommand, ResendCommand, UndoCommand, UndoEntry
from amends.schemas.facts import Decision, Failure, LedgerEvent, Origin, StepEvent, StepStatus, UndoEvent, UndoStatus
from amends.schemas.rules.retries import delay_attributes
from amends.schemas.rules.truncation import without_output

# --- answers --------------------------------------------------------------------------------------------------------


class Written(Struct, frozen=True):
    """The event was written at `offset` of the workflow's ledger partition."""

    offset: int


class Unwritten(Struct, frozen=True):
    """The write was not acknowledged.

    Unless `certain` is set, the event may still be in the ledger. If `too_large` is set, a retry cannot succeed.
    """

    certain: bool
    too_large: bool = False


class LedgerEntry(Struct, frozen=True):
    """A ledger record as the ownership check sees it. `event` is None if the record is unreadable."""

    offset: int
    event: LedgerEvent | None


class Unreadable(Struct, frozen=True):
    """The offset range could not be read: the ledger is unreachable, no longer holds it, or has been replaced."""

    reason: str


class Succeeded(Struct, frozen=True):
    """The handler succeeded or found the work already done. `nothing` is set if there was nothing to undo."""

    nothing: bool = False
    evidence: str = ""
    output_payload: bytes | None = None
    undo_arguments: bytes | None = None  # set for a re-sent call
    external_resource_ids: Mapping[str, str] = field(default_factory=dict)
    origin: Origin = Origin.OWN
    generated_id: str = ""
    attributes: Mapping[str, str] = field(default_factory=dict)  # an undo's warnings (`later_updates`)


class Refused(Struct, frozen=True):
    """The handler reported a definite failure: the request had no effect."""

    error: Failure
    retryable: bool = False
    key_refused: bool = False
    retry_after_ms: int = 0
    check: str = ""  # see `InUse`
    attributes: Mapping[str, str] = field(default_factory=dict)  # an undo's warnings (`later_updates`)
    is_unavailable: bool = False
    expected: bytes | None = None
    current: bytes | None = None


class Uncertain(Struct, frozen=True):
    """The outcome is unknown: an undeclared exception, an expired lease, a dead process or a "not yet" answer."""

    error: Failure
    taken: Succeeded | None = None  # the response to a re-sent call that the service accepted for later
    retry_after_ms: int = 0
    key_refused: bool = False  # the service may have saved this error as its answer to the idempotency key
    is_unavailable: bool = False


class NotBegun(Struct, frozen=True):
    """The handler was not called and will not be, so there was no effect."""

    reason: str


class NotDeployed(Struct, frozen=True):
    """This compensator does not have the handler, or cannot call it with the recorded data."""

    error: Failure


class Deferred(Struct, frozen=True):
    """A circuit breaker prevented the handler from running."""

    reason: str


CallAnswer = Succeeded | Refused | Uncertain | NotBegun | NotDeployed | Deferred


class IsUndone(Struct, frozen=True):
    evidence: str = ""
    attributes: Mapping[str, str] = field(default_factory=dict)  # an undo's warnings (`later_updates`)


class IsStillThere(Struct, frozen=True):
    evidence: str = ""
    retry_after_ms: int = 0
    in_use: bool = False  # others have changed the effect or built on it


class Inconclusive(Struct, frozen=True):
    """A verify or capture handler gave no usable answer."""

    error: Failure | None = None
    evidence: str = ""
    retry_after_ms: int = 0
    is_unavailable: bool = False


VerifyAnswer = IsUndone | IsStillThere | Inconclusive


class MatchesAfterImage(Struct, frozen=True):
    """The resource holds the value that the call wrote."""

    is_missing: bool = False  # that value is null, as after a deletion


class MatchesBeforeImage(Struct, frozen=True):
    """The resource holds the value that it had before the call, so there is nothing to restore."""

    evidence: str = ""
    if_reverted: MatchesNeitherImage | None = None  # the finding for operators, if the call wrote another value


class MatchesNeitherImage(Struct, frozen=True):
    """The resource holds a value that may come from another writer, which a restore would overwrite."""

    error: Failure
    current: bytes | None = None  # this and `expected` are for operators, and may be truncated
    expected: bytes | None = None
    current_digest: str = ""
    may_be_own: bool = False  # what the call wrote is unknown, so this is no evidence of another writer


Comparison = MatchesAfterImage | MatchesBeforeImage | MatchesNeitherImage | Inconclusive


class ProbeAnswer(Struct, frozen=True):
    """The result of a probe. `decision` is PRESENT, ABSENT or UNKNOWN."""

    decision: Decision
    evidence: str = ""
    output_payload: bytes | None = None
    undo_arguments: bytes | None = None
    external_resource_ids: Mapping[str, str] = field(default_factory=dict)
    error: Failure | None = None
    retry_after_ms: int = 0
    written: bytes | None = None
    origin: Origin = Origin.OWN
    generated_id: str = ""
    attributes: Mapping[str, str] = field(default_factory=dict)  # see `schemas.rules.late_requests`
    is_unavailable: bool = False


Setback = Refused | Uncertain | Inconclusive | ProbeAnswer
"""The answers that an outage can cause. If one has, `is_unavailable` is set."""


def wait_attributes(answer: Setback | IsStillThere) -> dict[str, str]:
    """Return the attributes that tell the processor how long to wait, and whether the service was unavailable."""
    outage = {UNAVAILABLE: "true"} if isinstance(answer, Setback) and answer.is_unavailable else {}
    return delay_attributes(answer.retry_after_ms) | outage


# --- effects --------------------------------------------------------------------------------------------------------


class Claim(Struct, frozen=True):
    """Claim undo attempts in the idempotency registry. Result: `tuple[ClaimAnswer, ...]`, as from `Registry.claim`."""

    requests: tuple[ClaimRequest, ...]


class Renew(Struct, frozen=True):
    """Extend the lease of a claim. Result: a bool, which is ignored."""

    key: str
    attempt: int
    fence: int
    lease_ms: int
    group: str = ""


class Settle(Struct, frozen=True):
    """Record an attempt's outcome in the idempotency registry. The driver need not wait for it. Result: ignored."""

    key: str
    attempt: int
    fence: int
    state: State
    closing: Closing | None
    group: str = ""


class Write(Struct, frozen=True):
    """Write events to the ledger and wait. Result: one `Written` or `Unwritten` per event.

    The driver sets `timestamp_ms`, which is informational only.
    """

    events: tuple[LedgerEvent, ...]


class Send(Struct, frozen=True):
    """Queue events for writing, after all earlier writes, without waiting. Result: None.

    Timestamps are set as for `Write`. The driver may hold the events briefly, to write them together with later ones.
    Nothing may rely on them until `AwaitSent` has returned.
    """

    events: tuple[LedgerEvent, ...]


class AwaitSent(Struct, frozen=True):
    """Wait for the events queued by `Send`. Result: one `Written` or `Unwritten` per event, in order."""


class ReadBack(Struct, frozen=True):
    """Read the workflow's events in an inclusive offset range. Result: `tuple[LedgerEntry, ...]` or `Unreadable`."""

    from_offset: int
    to_offset: int


class ReadClock(Struct, frozen=True):
    """Read the lease clock, which is monotonic and runs during a suspend. Result: milliseconds."""


class ReadWallClock(Struct, frozen=True):
    """Read the wall clock, only to check whether an idempotency key has expired. Result: Unix milliseconds."""


class CallUndo(Struct, frozen=True):
    """Run the undo handler. Result: `CallAnswer`.

    The result is `NotBegun` if the handler cannot start within `begin_within_ms`, and `Uncertain` if it is still
    running after `end_within_ms`.

    With `following`, the handler is asked to run the first few of those undos too, atomically with its own. It reports
    them as `ALSO_UNDONE`. A permanent refusal then only means that it must be called without them.
    """

    command: UndoCommand
    entry: UndoEntry
    begin_within_ms: int
    end_within_ms: int
    owner: str = ""
    following: tuple[UndoEntry, ...] = ()


class AskVerify(Struct, frozen=True):
    """Run the verify handler. Result: `VerifyAnswer`; any failure gives `Inconclusive`."""

    command: UndoCommand
    entry: UndoEntry
    end_within_ms: int
    reported_done: bool = False  # the undo handler has just reported success


class Compare(Struct, frozen=True):
    """Capture the current value and compare it with the call's before-image and after-image.

    Result: `Comparison`; any failure gives `Inconclusive`.
    """

    command: UndoCommand
    entry: UndoEntry
    end_within_ms: int


class AskProbe(Struct, frozen=True):
    """Run the probe handler. Result: `ProbeAnswer`; any failure gives UNKNOWN."""

    command: ProbeCommand


class CallForward(Struct, frozen=True):
    """Re-send the step's call with its original key. Result: `CallAnswer`, with the time limits of `CallUndo`."""

    command: ResendCommand
    begin_within_ms: int
    end_within_ms: int
    attempt: str = ""


class Wait(Struct, frozen=True):
    """Sleep for `duration_ms`. Result: None."""

    duration_ms: int


Effect = (
    Claim
    | Renew
    | Settle
    | Write
    | Send
    | AwaitSent
    | ReadBack
    | ReadClock
    | ReadWallClock
    | CallUndo
    | AskVerify
    | Compare
    | AskProbe
    | CallForward
    | Wait
)


class Report(Struct, frozen=True):
    """The result of a command, for metrics: (tool name, outcome) for each undo, probe or re-send that was reached."""

    ends: tuple[tuple[str, str], ...] = ()


type Steps[T] = Generator[Effect, Any, T]
"""A generator of effects. When it returns, every event that it had to write has been written."""

WRITE_AGAIN_MS = 500


def read_back(as_of: int, own_offsets: Sequence[int], owner: str) -> Steps[tuple[LedgerEntry, ...] | Unreadable]:
    """Return the workflow's other events between `as_of` and the last STARTED that `owner` wrote at `own_offsets`.

    A range that does not end with the last STARTED is rejected. It may come from another ledger, or from this one
    before it was truncated or recreated, and could therefore be missing another compensator's STARTED.
    """
    last = max(own_offsets)
    events: tuple[LedgerEntry, ...] | Unreadable = yield ReadBack(as_of + 1, last)
    if isinstance(events, Unreadable):
        return events
    if not events or events[-1].offset != last or not _is_started_by(events[-1].event, owner):
        return Unreadable(f"the STARTED event just written is not in the ledger between offsets {as_of} and {last}")
    return tuple(found for found in events if not (found.offset in own_offsets and _is_started_by(found.event, owner)))


def _is_started_by(event: LedgerEvent | None, owner: str) -> bool:
    match event:
        case UndoEvent(status=UndoStatus.STARTED):
            return event.owner == owner
        case StepEvent(status=StepStatus.STARTED):  # a re-send uses its owner id as the attempt id
            return event.attempt == owner
        case _:
            return False


def write_until_acked(events: tuple[LedgerEvent, ...]) -> Steps[None]:
    """Write events, retrying until each is acknowledged. An event that is too large is retried without its output.

    Use this only for outcomes. They name their attempt, so a duplicate is harmless, whereas losing one would make a
    known outcome unknown.
    """
    waiting = events
    while waiting:
        answers: tuple[Written | Unwritten, ...] = yield Write(waiting)
        waiting = _unwritten(waiting, answers)
        if waiting:
            yield Wait(WRITE_AGAIN_MS)


def await_sent_acked(events: tuple[LedgerEvent, ...]) -> Steps[None]:
    """Wait for `events`, which must be all the events queued by `Send`, and rewrite any that are unacknowledged."""
    answers: tuple[Written | Unwritten, ...] = yield AwaitSent()
    waiting = _unwritten(events, answers)
    if waiting:
        yield Wait(WRITE_AGAIN_MS)
        yield from write_until_acked(waiting)


def _unwritten(events: tuple[LedgerEvent, ...], answers: tuple[Written | Unwritten, ...]) -> tuple[LedgerEvent, ...]:
    return tuple(
        without_output(event) if answer.too_large else event
        for event, answer in zip(events, answers, strict=True)
        if isinstance(answer, Unwritten)
    )


def is_key_expired(not_after_ms: int | None) -> Steps[bool]:
    """Return whether the idempotency key has expired, so that a request that may have worked must not be repeated."""
    if not_after_ms is None:
        return False
    now_ms: int = yield ReadWallClock()
    return now_ms >= not_after_ms


def half_lease_elapsed(since_ms: int, now_ms: int, lease_ms: int) -> bool:
    """Return whether half the lease has passed. The other half is the pause that assumption A1 allows before a send."""
    return 2 * (now_ms - since_ms) >= lease_ms

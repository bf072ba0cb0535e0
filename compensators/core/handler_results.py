"""Classify a handler's return value or exception as a result for the core. No I/O.

Only a declared failure counts as "had no effect". Anything unexpected means that the outcome is unknown: an undeclared
exception, `sys.exit`, a generator, an awaitable instead of a value, or an answer meant for another kind of handler.

| The undo | Meaning |
|---|---|
| Returns an ordinary value, `Undone`, `AlreadyUndone` or `NothingToUndo` | It succeeded. |
| Returns `StillThere` or `Unknown` | It is not confirmed; check again. |
| Returns `Accepted` | The service will complete it later. |
| Returns `NotUndone("why")`, or raises one of its `refused_by` | It had no effect; retry. |
| Returns `InUse("why")` | Others use the effect; an operator decides. |
| Raises one of its `refused_for_good_by` | It had no effect and never will. |
| Raises anything else, or returns an error | The outcome is unknown; `verify` decides. |

A plain function runs in its own process, which is killed when its `lease` expires, on Linux even if the compensator is
frozen. A coroutine can only be cancelled at its next `await`. If an `asyncio.to_thread` call outlasts the lease, the
whole compensator exits. Other threads and shielded tasks are invisible to amends and can cause a second undo.
"""

from __future__ import annotations

import inspect
from collections.abc import Callable
from datetime import UTC, datetime

from msgspec.structs import replace

from amends.compensators.core.compare_and_restore import SHOWN_BYTES_MAX
from amends.compensators.core.effects import (
    CallAnswer,
    Comparison,
    Inconclusive,
    IsStillThere,
    IsUndone,
    MatchesAfterImage,
    MatchesNeitherImage,
    NotBegun,
    NotDeployed,
    ProbeAnswer,
    Refused,
    Succeeded,
    Uncertain,
    VerifyAnswer,
)
from amends.schemas.attributes.undos import HAS_KEY, PROVISIONAL
from amends.schemas.facts import ACCEPTED, CHANGED_SINCE, NOT_UNDONE, Decision, Failure, Origin
from amends.schemas.payload.codec import (
    RESULT_BYTES_MAX,
    encode_after_image,
    encode_bounded,
    encode_result,
)
from amends.schemas.rules.truncation import whole_ids
from amends.schemas.text import valid_text
from amends.tools._warned_answers import InUseWithWarnings, UndoneWithWarnings
from amends.tools.answers import (
    Absent,
    Accepted,
    AlreadyUndone,
    InUse,
    NothingToUndo,
    NotUndone,
    Present,
    StillThere,
    Undone,
    Unknown,
)
from amends.tools.arguments.error_results import find_error, reported_error
from amends.tools.arguments.expressions import MISSING
from amends.tools.definition.handlers import Handler, is_one_of, qualified_name
from amends.tools.definition.retry_after import delay_ms, error_delay_ms
from amends.tools.errors import ArgumentsDoNotFit, CannotResend, NoHandler
from amends.tools.http_errors import HTTP_REFUSAL, TRY_LATER, HttpRefusal, find_http_status, is_unsent

Answer = CallAnswer | VerifyAnswer | Comparison | ProbeAnswer

MESSAGE_CHARACTERS_MAX = 500
EVIDENCE_CHARACTERS_MAX = 1_000
OUTPUT_BYTES_MAX = 8_192
"""The limit on an undo's recorded return value, which is kept only for operators to read."""


def to_bounded_text(value: object, characters_max: int) -> str:
    """Convert a value from a handler to bounded, valid text. Never raises, although `str` may run user code."""
    try:
        message = str(value)
    except BaseException as worse:
        message = f"(str() raised {type(worse).__name__})"
    return valid_text(message[:characters_max])


def _evidence(value: object) -> str:
    return to_bounded_text(value, EVIDENCE_CHARACTERS_MAX)


def _delay_ms(answer: NotUndone | Accepted | StillThere | Unknown) -> int:
    return delay_ms(answer.retry_after, datetime.now(UTC))


def with_outage(answer: Answer, is_unavailable: bool) -> Answer:
    """Record on a failure whether the service was unavailable. An answer that settles anything stays as it is."""
    match answer:
        case Refused(retryable=True) | Inconclusive() | ProbeAnswer(decision=Decision.UNKNOWN):
            return replace(answer, is_unavailable=is_unavailable)
        case Uncertain() if answer.error.type != ACCEPTED:
            return replace(answer, is_unavailable=is_unavailable)
        case _:
            return answer


def with_delay(answer: Answer, delay_ms: int) -> Answer:
    """Return an answer after which the next request, if there is one, waits at least `delay_ms`."""
    if isinstance(answer, Refused | Uncertain | IsStillThere | Inconclusive | ProbeAnswer):
        return replace(answer, retry_after_ms=max(answer.retry_after_ms, delay_ms))
    return answer


def exception_to_failure(error: BaseException) -> Failure:
    """Convert an exception to a `Failure` record."""
    return Failure(qualified_name(type(error)), to_bounded_text(error, MESSAGE_CHARACTERS_MAX))


def find_invalid_result(value: object) -> Failure | None:
    """Return a failure if `value` is an awaitable, a generator or an exception instead of a result, or else None."""
    if inspect.iscoroutine(value):
        value.close()
        return Failure("amends.OddEnd", "it returned a coroutine, which was not run: declare it with `async def`")
    if inspect.isawaitable(value):
        return Failure("amends.OddEnd", "it returned an awaitable instead of a value")
    if inspect.isgenerator(value) or inspect.isasyncgen(value):
        return Failure("amends.OddEnd", "it is a generator, whose body may not have run: use return, not yield")
    if isinstance(value, BaseException):
        return Failure("amends.OddEnd", f"it returned an exception ({type(value).__name__}) instead of raising it")
    return None


def _no_success(value: object, find: Callable[[object], str | None]) -> Failure | None:
    """Return a failure if the value of an undo or call is a class or reports an error."""
    if inspect.isclass(value):
        return Failure("amends.OddEnd", f"it returned the class {value.__name__}: write `{value.__name__}(...)`")
    message = find(value)
    return None if message is None else Failure("amends.ReturnedError", message)


# --- undo -----------------------------------------------------------------------------------------------------------


def undo_answer(value: object) -> CallAnswer:
    """Classify an undo's return value. Any ordinary value, including None, means that the undo succeeded."""
    if value is None:
        return Succeeded()
    odd = find_invalid_result(value) or _no_success(value, find_error)
    if odd is not None:
        return Uncertain(odd)
    match value:
        case UndoneWithWarnings():
            return Succeeded(evidence=_evidence(value.evidence), attributes=value.attributes)
        case InUseWithWarnings():
            return Refused(in_use_failure(value.evidence), check=value.check, attributes=value.attributes)
        case Undone(evidence=evidence):
            return Succeeded(evidence=_evidence(evidence))
        case AlreadyUndone(evidence=evidence):
            return Succeeded(evidence=_evidence(evidence or "it was already undone"))
        case NothingToUndo(evidence=evidence):
            return Succeeded(nothing=True, evidence=_evidence(evidence))
        case NotUndone():
            error = Failure(NOT_UNDONE, to_bounded_text(value.reason, MESSAGE_CHARACTERS_MAX))
            return Refused(error, bool(value.retryable), bool(value.key_refused), _delay_ms(value))
        case InUse(evidence=evidence, check=check):
            return Refused(in_use_failure(evidence), check=str(check))
        case Accepted(evidence=evidence):
            return Uncertain(accepted_failure(evidence), retry_after_ms=_delay_ms(value))
        case StillThere(evidence=evidence) | Unknown(evidence=evidence):
            error = Failure("amends.NotYet", _evidence(evidence or f"it answered {type(value).__name__}"))
            key_refused = isinstance(value, Unknown) and bool(value.key_refused)
            return Uncertain(error, retry_after_ms=_delay_ms(value), key_refused=key_refused)
        case Present() | Absent():
            return Uncertain(Failure("amends.OddEnd", f"it answered {type(value).__name__}, which is a probe's answer"))
        case _:
            return Succeeded(output_payload=encode_bounded(value, OUTPUT_BYTES_MAX).data)


def in_use_failure(evidence: str) -> Failure:
    """Return the failure record for an undo that did not run because others have changed or built on the effect."""
    message = evidence or "others have changed the effect or built on it, so it was not undone"
    return Failure(CHANGED_SINCE, to_bounded_text(message, MESSAGE_CHARACTERS_MAX))


def accepted_failure(evidence: str) -> Failure:
    """Return the failure record for a request that the service accepted for later processing."""
    return Failure(
        ACCEPTED, to_bounded_text(evidence or "the service accepted the request for later", MESSAGE_CHARACTERS_MAX)
    )


def undo_error(handler: Handler, error: BaseException) -> CallAnswer:
    """Classify an exception raised by an undo handler."""
    if isinstance(error, ArgumentsDoNotFit):
        return NotDeployed(exception_to_failure(error))
    if is_one_of(error, handler.refused_for_good_by):
        classes = tuple(kind for kind in handler.refused_for_good_by if kind not in (HttpRefusal, HTTP_REFUSAL))
        is_told_to_wait = error_delay_ms(error, datetime.now(UTC)) > 0
        may_pass = find_http_status(error) in TRY_LATER or is_told_to_wait or is_unsent(error)
        is_temporary = may_pass and not is_one_of(error, classes)
        refused = Refused(exception_to_failure(error), retryable=is_temporary)
        if images := getattr(error, "amends_images", None):
            expected, current = (encode_bounded(each, SHOWN_BYTES_MAX).data for each in images)
            return replace(refused, expected=expected, current=current)
        return refused
    if is_one_of(error, handler.refused_by):
        return Refused(exception_to_failure(error), retryable=True)
    # Services such as Stripe save a 500 as the answer to the key.
    return Uncertain(exception_to_failure(error), key_refused=find_http_status(error) == 500)


# --- verify, probe, call --------------------------------------------------------------------------------------------


def verify_answer(value: object) -> VerifyAnswer:
    """Classify a verify handler's return value."""
    odd = find_invalid_result(value)
    if odd is not None:
        return Inconclusive(odd)
    match value:
        case UndoneWithWarnings():
            return IsUndone(_evidence(value.evidence), value.attributes)
        case Undone(evidence=evidence) | AlreadyUndone(evidence=evidence) | NothingToUndo(evidence=evidence):
            return IsUndone(_evidence(evidence))
        case StillThere(evidence=evidence):
            return IsStillThere(_evidence(evidence), _delay_ms(value))
        case InUse(evidence=evidence):
            return IsStillThere(_evidence(evidence), in_use=True)
        case Unknown(evidence=evidence):
            return Inconclusive(evidence=_evidence(evidence), retry_after_ms=_delay_ms(value))
        case _:
            return Inconclusive(_no_answer(value, "Undone, StillThere or Unknown"))


def check_capture_result(value: object) -> Inconclusive | None:
    """Return why a capture handler's return value is unusable, or None. Any ordinary value is a valid reading."""
    odd = find_invalid_result(value)
    return None if odd is None else Inconclusive(odd)


def probe_answer(value: object, key: str = "", *, is_secret: bool = False) -> ProbeAnswer:
    """Classify a probe's return value. The caller, which has the contract, resolves the undo's arguments.

    Args:
        key: The idempotency key of the call.
        is_secret: The call has a secret argument, so its after-image is recorded as a digest.
    """
    odd = find_invalid_result(value)
    if odd is not None:
        return ProbeAnswer(Decision.UNKNOWN, error=odd)
    match value:
        case Present():
            ids = whole_ids(value.external_resource_ids, MESSAGE_CHARACTERS_MAX, to_bounded_text)
            output = value.recorded_output(ids)
            room_bytes = 0 if is_secret else RESULT_BYTES_MAX - len(output or b"")
            written = None if value.written is MISSING else encode_after_image(value.written, room_bytes)
            has_key = key != "" and key in repr((output, ids, _evidence(value.evidence)))
            return ProbeAnswer(
                Decision.PRESENT,
                _evidence(value.evidence),
                output,
                external_resource_ids=ids,
                written=written,
                origin=Origin(value.origin),
                attributes={HAS_KEY: "true" if has_key else "false"},
            )
        case Absent(evidence=evidence):
            attributes = {} if value.final else {PROVISIONAL: "true"}
            return ProbeAnswer(Decision.ABSENT, _evidence(evidence), attributes=attributes)
        case Unknown(evidence=evidence):
            return ProbeAnswer(Decision.UNKNOWN, _evidence(evidence), retry_after_ms=_delay_ms(value))
        case _:
            return ProbeAnswer(Decision.UNKNOWN, error=_no_answer(value, "Present, Absent or Unknown"))


def recheck_answer(reading: Comparison | VerifyAnswer, *, is_after_undo: bool) -> ProbeAnswer:
    """Return what a capture or `verify` has read as a probe's answer.

    A change proves nothing, as it may be another writer's. Its origin is unclear unless it is the call's very effect.
    """
    changed = ProbeAnswer(Decision.UNKNOWN, error=Failure(CHANGED_SINCE, "the record has changed"))
    match reading:
        case Inconclusive():
            unread = ProbeAnswer(Decision.UNKNOWN, error=reading.error, retry_after_ms=reading.retry_after_ms)
            return replace(unread, is_unavailable=reading.is_unavailable)
        case MatchesAfterImage() | IsStillThere() if is_after_undo:
            return changed
        case MatchesNeitherImage() if reading.expected is None or not is_after_undo:
            return replace(changed, origin=Origin.UNCLEAR)
        case _:
            return probe_answer(Absent("the record shows no trace of the call"))


def call_answer(value: object) -> CallAnswer:
    """Classify the return value of a re-sent call."""
    odd = find_invalid_result(value) or _no_success(value, reported_error)
    return Uncertain(odd) if odd is not None else Succeeded(output_payload=encode_result(value, {}))


def call_error(refused: bool, error: BaseException) -> CallAnswer:
    """Classify an exception raised by a re-sent call. `refused` says whether the tool lists it in `refused_by`."""
    if isinstance(error, CannotResend | ArgumentsDoNotFit | NoHandler):
        return NotDeployed(exception_to_failure(error))
    failure = exception_to_failure(error)
    return Refused(failure, retryable=True) if refused else Uncertain(failure)


def _no_answer(value: object, wanted: str) -> Failure:
    return Failure("amends.OddEnd", f"it returned {type(value).__name__}; expected {wanted}")


# --- handlers that did not run or were interrupted ------------------------------------------------------------------


def uncertain(role_asks: str, failure: Failure) -> Answer:
    """Return the "outcome unknown" result of the type that belongs to the handler's role."""
    match role_asks:
        case "verify" | "capture":
            return Inconclusive(failure)
        case "probe":
            return ProbeAnswer(Decision.UNKNOWN, error=failure)
        case _:
            return Uncertain(failure)


def lease_over(role_asks: str, message: str = "it was still running when its lease ended") -> Answer:
    """Return the result of a handler that hung, which counts as a timeout of its service."""
    return with_outage(uncertain(role_asks, Failure("amends.LeaseOver", message)), is_unavailable=True)


def not_begun(role_asks: str, reason: str) -> Answer:
    failure = Failure("amends.NotBegun", reason)
    return NotBegun(reason) if role_asks in ("undo", "forward") else uncertain(role_asks, failure)


def not_deployed(role_asks: str, failure: Failure) -> Answer:
    return NotDeployed(failure) if role_asks in ("undo", "forward") else uncertain(role_asks, failure)

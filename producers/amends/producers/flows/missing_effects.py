"""Asks a tool's `verify` whether the effect of a recorded call is gone, before a retry relies on it. No I/O.

A job holds a seat and fails. When its retry comes, the hold has lapsed, and the recorded result would name a hold that
no longer exists. Only a clear answer counts. If the handler raises, as when its service is down or the worker lacks the
compensator's credentials, the call is replayed.

A call that has to be sent again is checked too, because a service answers a key that it remembers with the first
result, even if support has refunded that payment. The job gets an error if the effect is gone before and afterwards.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Generator
from functools import partial
from typing import Any

from amends.producers.deduplication.call_tables import call_tables
from amends.producers.model.effects import (
    AskPreflight,
    AwaitReport,
    Effect,
    Instant,
    Raised,
    ReadClock,
    Result,
    Returned,
)
from amends.producers.model.outcome import Call, Limits, build_outcome
from amends.schemas.contract import Idempotency
from amends.schemas.keys import forward_key
from amends.schemas.payload.codec import contains_not_kept, decode_payload
from amends.schemas.rules.repeats import Write
from amends.tools.answers import AlreadyUndone, NothingToUndo, Present, Undone
from amends.tools.arguments.expressions import MISSING
from amends.tools.definition.handlers import Handler
from amends.tools.step import step_from_facts

logger = logging.getLogger(__name__)

SETTLING_MS_MAX = 10_000
"""The longest that a retry waits for the rest of a call's `settles_in`. If more is left, the call is replayed."""

_CANCELLED = (Undone, AlreadyUndone)
_GONE = (*_CANCELLED, NothingToUndo)  # which may also describe a payment that was declined


def is_gone_flow(call: Call, made: Write, answers: tuple[type, ...] = _GONE) -> Generator[Effect, Any, bool]:
    """Return whether `verify` finds that `made`, which `call` repeats, has no effect any more.

    Its `started` is that of the step's first attempt.
    """
    verify = _find_verify(call)
    if verify is None or made.outcome is None or not made.has_succeeded:
        return False
    ask = partial(_ask, call, "verify", partial(_run_verify, verify, made))
    terms = call.contract.call
    # If each re-send began a long `settles_in` anew, it would never be checked. With a key, a false miss costs one try.
    since = made.started if terms.settle_ms > SETTLING_MS_MAX and terms.idempotency is Idempotency.KEY else made.outcome
    now: Instant = yield ReadClock()
    settling_ms = since.timestamp_ms + terms.settle_ms - now.wall_ms
    if settling_ms > SETTLING_MS_MAX or not isinstance((yield from ask()), answers):
        return False
    if settling_ms <= 0:
        return True
    yield AwaitReport(0, lambda _: False, settling_ms)
    return isinstance((yield from ask()), answers)


def is_cancelled_flow(call: Call, sent: Write, limits: Limits) -> Generator[Effect, Any, bool]:
    """Return whether a call that is about to be sent again has taken effect, and `verify` says that it is undone.

    If the call got no answer, only its probe can tell that it was made, and with what result.
    """
    if not sent.has_succeeded and call.probe is not None and _find_verify(call) is not None:
        found = yield from _ask(call, "probe", partial(_run_probe, call.probe, sent))
        if isinstance(found, Present):
            result = Returned(None if found.output is MISSING else found.output)
            outcome = build_outcome(sent.started, call, result, limits, sent.started.timestamp_ms)
            sent = Write(sent.contract, sent.started, outcome)
    return (yield from is_gone_flow(call, sent, _CANCELLED))


def may_miss_open_row() -> bool:
    """Return whether `verify` has read a table in which the tool has left an uncommitted write.

    The row's absence would then explain its answers, so they do not show that the call was cancelled.
    """
    tables = call_tables.get()
    return tables is not None and tables.may_overlap


def _find_verify(call: Call) -> Handler | None:
    verify = call.verify
    # The key that `verify` takes is the undo's. An overwritten value has its own rule, which spares a colleague's edit.
    return None if verify is None or verify.takes_key or verify.is_ready_made or call.contract.captures else verify


def _ask(call: Call, role: str, run: Callable[[], object]) -> Generator[Effect, Any, object]:
    answer: Result = yield AskPreflight(run)
    if not isinstance(answer, Raised):
        return answer.value
    if not isinstance(answer.error, Exception):
        raise answer.error
    message = "amends could not check that %s is still in effect: its %s raised %s."
    logger.warning(message, call.contract.tool_name, role, type(answer.error).__name__)
    return None


def _run_probe(probe: Handler, sent: Write) -> object:
    step = step_from_facts(sent.started, None, key=forward_key(sent.started.step_id))
    return probe.call({}, key=step.key, step=step)


def _run_verify(verify: Handler, made: Write) -> object:
    started = made.started
    assert made.outcome is not None
    arguments = decode_payload(made.outcome.undo_arguments or started.undo_arguments or b"{}")
    if contains_not_kept(arguments):
        return None
    return verify.call(arguments, key="", step=step_from_facts(started, made.outcome, key=forward_key(started.step_id)))

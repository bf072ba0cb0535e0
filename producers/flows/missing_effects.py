"""Asks a tool's `verify` whether the effect of an earlier try's call is gone, before a retry relies on it. No I/O.

A job holds a seat and fails. When its retry comes, the hold has lapsed, and the recorded result would name a hold that
no longer exists. Only a clear answer counts. If the handler raises, as when its service is down or the worker lacks the
compensator's credentials, the retry goes on. It also does if the handler exceeds its `lease`.

A missing effect proves nothing if the call got no answer, if its transaction was rolled back, or if a later call may
have used the effect up. Only `AlreadyUndone` counts then. Such a call is refused and not sent again, because its
service would answer the key with the payment that support has refunded.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Generator
from functools import lru_cache, partial
from typing import Any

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
from amends.schemas._record import replace
from amends.schemas.contract import Contract
from amends.schemas.keys import forward_key
from amends.schemas.payload.codec import contains_not_kept, decode_payload
from amends.schemas.rules.repeats import Write
from amends.schemas.serialization.codec import decode_as
from amends.tools.answers import AlreadyUndone, InUse, NothingToUndo, Present, StillThere, Undone
from amends.tools.arguments.expressions import MISSING, follow_references
from amends.tools.definition.handlers import Handler
from amends.tools.http_errors import is_unavailable
from amends.tools.step import step_from_events

logger = logging.getLogger(__name__)

SETTLING_WAIT_MS = 10_000
"""The longest that a retry waits for an effect that is missing while its call's `settles_in` lasts."""

_GONE = Undone | AlreadyUndone | NothingToUndo


def is_gone_flow(call: Call, made: Write) -> Generator[Effect, Any, bool | None]:
    """Return whether `verify` finds that `made`, which `call` repeats, has no effect any more.

    None means that the effect is missing, but may yet appear.
    """
    verify = _find_verify(call)
    if verify is None or made.outcome is None or not made.has_succeeded:
        return False
    ask = partial(_ask, call, made, "verify", partial(_run_verify, verify, made))
    now: Instant = yield ReadClock()
    settling_ms = made.outcome.timestamp_ms + call.contract.call.settle_ms - now.wall_ms
    is_missing = isinstance((yield from ask()), _GONE)
    if is_missing and settling_ms > 0:
        yield AwaitReport(0, lambda _: False, min(settling_ms, SETTLING_WAIT_MS))
        is_missing = isinstance((yield from ask()), _GONE)
    return None if is_missing and settling_ms > SETTLING_WAIT_MS else is_missing


def is_cancelled_flow(call: Call, sent: Write, limits: Limits) -> Generator[Effect, Any, bool]:
    """Return whether `verify` says that someone has undone `sent`. Without an answer, its probe gives the result."""
    if (verify := _find_verify(call)) is None:
        return False
    if not sent.has_succeeded:
        found = call.probe and (yield from _ask(call, sent, "probe", partial(_run_probe, call.probe, sent)))
        if not isinstance(found, Present):
            return False
        result = Returned(None if found.output is MISSING else found.output)
        outcome = build_outcome(sent.started, call, result, limits, sent.started.timestamp_ms)
        sent = Write(sent.contract, sent.started, replace(outcome, external_resource_ids=found.external_resource_ids))
    answer = yield from _ask(call, sent, "verify", partial(_run_verify, verify, sent))
    if isinstance(answer, Undone):
        _warn_once(call.contract.tool_name)
    return isinstance(answer, AlreadyUndone)


@lru_cache(maxsize=256)
def _warn_once(tool_name: str) -> None:
    logger.warning(
        "a retry goes on although the verify handler of %s answers Undone, because the effect may be unfinished, "
        "rolled back or used up. If the handler can see that someone has cancelled it, let it answer AlreadyUndone.",
        tool_name,
    )


def _find_verify(call: Call) -> Handler | None:
    verify = call.verify
    if verify is None or (call.unavailable and call.contract.tool_name in call.unavailable):
        return None
    # The key that `verify` takes is the undo's. An overwritten value has its own rule, which spares a colleague's edit.
    return None if verify.takes_key or verify.is_ready_made or call.contract.captures else verify


def _ask(call: Call, about: Write, role: str, run: Callable[[], object]) -> Generator[Effect, Any, object]:
    """Ask a handler. Only another thread can be given a time limit, but it lacks the job's connection and tenant."""
    terms = call.contract.probe if role == "probe" else call.contract.undo
    answer: Result = yield AskPreflight(run, (terms or call.contract.call).lease_ms)
    if _is_worth_asking_again(answer):
        answer = yield AskPreflight(run)
    if not isinstance(answer, Raised):
        return answer.value
    if not isinstance(answer.error, Exception):
        raise answer.error
    tool_name = call.contract.tool_name
    if call.unavailable is not None and is_unavailable(answer.error):  # or a batch would await a timeout for each item
        call.unavailable.add(tool_name)
    message = "amends could not check that %s in workflow %r is still in effect: its %s failed with %s."
    logger.warning(message, tool_name, about.started.workflow_id, role, type(answer.error).__name__)
    return None


def _is_worth_asking_again(answer: Result) -> bool:
    if isinstance(answer, Raised):
        return isinstance(answer.error, Exception) and not is_unavailable(answer.error)
    return not isinstance(answer.value, StillThere | InUse | Present)


def _run_probe(probe: Handler, sent: Write) -> object:
    step = step_from_events(sent.started, None, key=forward_key(sent.started.step_id))
    return probe.call({}, key=step.key, step=step)


def _run_verify(verify: Handler, made: Write) -> object:
    started = made.started
    assert made.outcome is not None
    arguments = decode_payload(made.outcome.undo_arguments or started.undo_arguments or b"{}")
    if contains_not_kept(arguments):
        return None
    step = step_from_events(started, made.outcome, key=forward_key(started.step_id))
    return verify.call(follow_references(decode_as(Contract, started.contract), arguments, step), key="", step=step)

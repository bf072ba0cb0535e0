"""Asks a tool's `verify` whether the effect of a recorded call is gone, before a retry relies on it. No I/O.

A job holds a seat and fails. When its retry comes, the hold has lapsed, and the recorded result would name a hold that
no longer exists. Only a clear answer counts. If the handler raises, as when its service is down or the worker lacks the
compensator's credentials, the call is replayed.

A call that is sent again is checked afterwards, because a service answers a key that it remembers with the first
result, even if support has refunded that payment since.
"""

from __future__ import annotations

import logging
from collections.abc import Generator, Iterable
from functools import partial
from typing import Any

from amends.producers.model import error_messages
from amends.producers.model.effects import (
    AskPreflight,
    AwaitReport,
    CheckAfterCommit,
    Effect,
    Instant,
    Pending,
    Raised,
    ReadClock,
    ReportStillGone,
    Result,
)
from amends.producers.model.outcome import Call
from amends.schemas.keys import forward_key
from amends.schemas.payload.codec import contains_not_kept, decode_payload
from amends.schemas.rules.repeats import Write
from amends.tools.answers import AlreadyUndone, NothingToUndo, Present, Undone
from amends.tools.definition.handlers import Handler, Role
from amends.tools.step import step_from_facts

logger = logging.getLogger(__name__)

SETTLING_MS_MAX = 10_000
"""The longest that a retry waits for the rest of a call's `settles_in`. If more is left, the call is replayed."""


def is_gone_flow(call: Call, made: Write) -> Generator[Effect, Any, bool]:
    """Return whether `verify` finds that `made`, which `call` repeats, has no effect any more."""
    if (verify := _find_verify(call, made)) is None:
        return False
    assert made.outcome is not None
    now: Instant = yield ReadClock()
    settling_ms = made.outcome.timestamp_ms + call.contract.call.settle_ms - now.wall_ms
    if settling_ms > SETTLING_MS_MAX or not (yield from _misses(verify, made)):
        return False
    if settling_ms <= 0:
        return True
    yield AwaitReport(0, lambda _: False, settling_ms)
    return (yield from _misses(verify, made))


def is_cancelled_flow(call: Call, made: Write) -> Generator[Effect, Any, bool]:
    """Return whether a call that has just been sent again was answered with an effect that is gone.

    `verify` also misses a call that has returned "sold out", and one that has only written a row which is not committed
    yet. Neither is the case if the probe finds the call. Otherwise the result must name an effect, and the check of an
    open transaction is put off until its commit.
    """
    if (verify := _find_verify(call, made)) is None or not (yield from _misses(verify, made)):
        return False
    is_gone = partial(is_gone_flow, call, made)
    if call.probe is not None and isinstance((yield from _ask(call.probe, made)), Present):
        return (yield from is_gone())
    if not _names_effect(made) or (yield CheckAfterCommit(made.started.step_id, verify.tool_name, is_gone)):
        return False
    return (yield from is_gone())


def check_committed_flow(
    workflow_id: str, checks: Iterable[CheckAfterCommit]
) -> Generator[Effect, Any, BaseException | None]:
    """Run the checks that were put off. Return the error with which the job's try must end, if there is one."""
    try:
        for each in checks:
            if (yield from each.is_gone()):
                refusal: Pending = yield ReportStillGone(each.step_id, each.step_id, each.tool_name)
                return error_messages.pending(f"{each.tool_name} in workflow {workflow_id!r}", refusal)
    except GeneratorExit:
        raise
    except BaseException as interruption:  # such as a time limit; the caller must still end the workflow
        return interruption
    return None


def _find_verify(call: Call, made: Write) -> Handler | None:
    verify = call.verify
    if verify is None or not made.has_succeeded:
        return None
    # The key that `verify` takes is the undo's. An overwritten value has its own rule, which spares a colleague's edit.
    return None if verify.takes_key or verify.is_ready_made or call.contract.captures else verify


def _names_effect(made: Write) -> bool:
    """Return whether the undo takes a value from the call's result, such as the payment's id."""
    assert made.outcome is not None
    if made.started.undo_arguments is not None or made.outcome.undo_arguments is None:
        return False
    return None not in decode_payload(made.outcome.undo_arguments).values()


def _misses(verify: Handler, made: Write) -> Generator[Effect, Any, bool]:
    return isinstance((yield from _ask(verify, made)), Undone | AlreadyUndone | NothingToUndo)


def _ask(handler: Handler, made: Write) -> Generator[Effect, Any, object]:
    answer: Result = yield AskPreflight(partial(_run, handler, made))
    if not isinstance(answer, Raised):
        return answer.value
    if not isinstance(answer.error, Exception):
        raise answer.error
    message = "amends could not check that %s is still in effect: its %s raised %s."
    logger.warning(message, handler.tool_name, handler.role, type(answer.error).__name__)
    return None


def _run(handler: Handler, made: Write) -> object:
    started = made.started
    assert made.outcome is not None
    step = step_from_facts(started, made.outcome, key=forward_key(started.step_id))
    if handler.role is Role.PROBE:
        return handler.call({}, key=step.key, step=step)
    arguments = decode_payload(made.outcome.undo_arguments or started.undo_arguments or b"{}")
    return None if contains_not_kept(arguments) else handler.call(arguments, key="", step=step)

"""Asks a tool's `verify` whether the effect of a recorded call is gone, before a retry relies on it. No I/O.

A job holds a seat and fails. When its retry comes, the hold has lapsed, and the recorded result would name a hold that
no longer exists. Only a clear answer counts. If the handler raises, as when its service is down or the worker lacks the
compensator's credentials, the call is replayed.
"""

from __future__ import annotations

import logging
from collections.abc import Generator
from functools import partial
from typing import Any

from amends.producers.model.effects import AskPreflight, AwaitReport, Effect, Instant, Raised, ReadClock, Result
from amends.producers.model.outcome import Call
from amends.schemas.keys import forward_key
from amends.schemas.payload.codec import contains_not_kept, decode_payload
from amends.schemas.rules.repeats import Write
from amends.tools.answers import AlreadyUndone, NothingToUndo, Undone
from amends.tools.definition.handlers import Handler
from amends.tools.step import step_from_facts

logger = logging.getLogger(__name__)

SETTLING_MS_MAX = 10_000
"""The longest that a retry waits for the rest of a call's `settles_in`. If more is left, the call is replayed."""


def is_gone_flow(call: Call, made: Write) -> Generator[Effect, Any, bool]:
    """Return whether `verify` finds that `made`, which `call` repeats, has no effect any more."""
    verify = call.verify
    if verify is None or made.outcome is None or not made.has_succeeded:
        return False
    # The key that `verify` takes is the undo's. An overwritten value has its own rule, which spares a colleague's edit.
    if verify.takes_key or verify.is_ready_made or call.contract.captures:
        return False
    now: Instant = yield ReadClock()
    settling_ms = made.outcome.timestamp_ms + call.contract.call.settle_ms - now.wall_ms
    if settling_ms > SETTLING_MS_MAX or not (yield from _ask(verify, made)):
        return False
    if settling_ms <= 0:
        return True
    yield AwaitReport(0, lambda _: False, settling_ms)
    return (yield from _ask(verify, made))


def _ask(verify: Handler, made: Write) -> Generator[Effect, Any, bool]:
    answer: Result = yield AskPreflight(partial(_run, verify, made))
    if not isinstance(answer, Raised):
        return isinstance(answer.value, Undone | AlreadyUndone | NothingToUndo)
    if not isinstance(answer.error, Exception):
        raise answer.error
    error = type(answer.error).__name__
    logger.warning("amends could not check that %s is still in effect: its verify raised %s.", verify.tool_name, error)
    return False


def _run(verify: Handler, made: Write) -> object:
    started = made.started
    assert made.outcome is not None
    arguments = decode_payload(made.outcome.undo_arguments or started.undo_arguments or b"{}")
    if contains_not_kept(arguments):
        return None
    return verify.call(arguments, key="", step=step_from_facts(started, made.outcome, key=forward_key(started.step_id)))

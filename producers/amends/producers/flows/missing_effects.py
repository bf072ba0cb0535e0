"""Asks a tool's `verify` whether the effect of a recorded call is gone, before a retry relies on it. No I/O.

A job holds a seat and fails. When its retry comes, the hold has lapsed, and the recorded result would name a hold that
no longer exists. Only a clear answer counts. If the handler raises, as when its service is down or the worker lacks the
compensator's credentials, the call is replayed.

A call that got no answer, or whose transaction was rolled back, may never have taken effect. So it counts as cancelled
only if its probe finds it too. It is then not sent again, because the service would answer with the refunded payment.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Generator
from functools import partial
from typing import Any

from amends.producers.deduplication.call_tables import noting_reads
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

_MAY_BE_USED_UP = (
    "the verify handler of %s no longer finds an effect of workflow %r. A later call has named it and may have used it "
    "up, so the retry goes on. To stop a retry after a cancellation, answer AlreadyUndone instead of Undone."
)


def is_gone_flow(call: Call, made: Write) -> Generator[Effect, Any, bool]:
    """Return whether `verify` finds that `made`, which `call` repeats, has no effect any more."""
    verify = _find_verify(call)
    if verify is None or made.outcome is None or not made.has_succeeded:
        return False
    now: Instant = yield ReadClock()
    settling_ms = made.outcome.timestamp_ms + call.contract.call.settle_ms - now.wall_ms
    if settling_ms > SETTLING_MS_MAX or not (yield from _find_absence(verify, made)):
        return False
    if settling_ms <= 0:
        return True
    yield AwaitReport(0, lambda _: False, settling_ms)
    return bool((yield from _find_absence(verify, made)))


def is_cancelled_flow(call: Call, sent: Write, limits: Limits) -> Generator[Effect, Any, bool]:
    """Return whether the probe finds a call that may have had no effect, and `verify` says that it is undone."""
    verify = _find_verify(call)
    if verify is None or call.probe is None:
        return False
    probed: set[str] = set()
    with noting_reads(probed):
        found = yield from _ask("probe", partial(_run_probe, call.probe, sent), sent)
    if not isinstance(found, Present):
        return False
    if not sent.has_succeeded:
        result = Returned(None if found.output is MISSING else found.output)
        outcome = build_outcome(sent.started, call, result, limits, sent.started.timestamp_ms)
        sent = Write(sent.contract, sent.started, outcome, is_built_on=sent.is_built_on)
    verified: set[str] = set()
    with noting_reads(verified):
        absence = yield from _find_absence(verify, sent)
    # A declined payment has nothing to undo. And a table that the probe has not read may only lack the tool's row.
    is_undone = isinstance(absence, Undone | AlreadyUndone) and verified <= probed
    return is_undone and (yield from is_gone_flow(call, sent))


def _find_verify(call: Call) -> Handler | None:
    verify = call.verify
    # The key that `verify` takes is the undo's. An overwritten value has its own rule, which spares a colleague's edit.
    return None if verify is None or verify.takes_key or verify.is_ready_made or call.contract.captures else verify


def _find_absence(verify: Handler, made: Write) -> Generator[Effect, Any, object]:
    """Return the answer of `verify` if it says that the effect is gone, and no later call explains that."""
    answer = yield from _ask("verify", partial(_run_verify, verify, made), made)
    if not made.is_built_on:
        return answer if isinstance(answer, Undone | AlreadyUndone | NothingToUndo) else None
    if isinstance(answer, Undone):
        logger.warning(_MAY_BE_USED_UP, made.started.tool_name, made.started.workflow_id)
    return answer if isinstance(answer, AlreadyUndone) else None


def _ask(role: str, run: Callable[[], object], about: Write) -> Generator[Effect, Any, object]:
    answer: Result = yield AskPreflight(run)
    if not isinstance(answer, Raised):
        return answer.value
    if not isinstance(answer.error, Exception):
        raise answer.error
    message = "amends could not check that %s in workflow %r is still in effect: its %s raised %s."
    logger.warning(message, about.started.tool_name, about.started.workflow_id, role, type(answer.error).__name__)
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

"""Runs the user's preflight checks (per tool, workflow and runtime) before a call writes anything. No I/O.

A check returns None to allow the call, or a string that says why not. A check that raises or returns anything else also
rejects the call. A call that may already have taken effect is not checked, because it is sent again only to learn its
outcome.

Set `amends.producers.default_runtime().preflight` to check every workflow in the process. A check may be async if the
tool is.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Generator, Mapping
from functools import partial
from typing import Any

from amends.producers.model import error_messages
from amends.producers.model.effects import Admitted, AskPreflight, Effect, Raised, Result, Withdraw
from amends.producers.model.outcome import Call, failure
from amends.schemas.contract import Contract
from amends.tools.calling.exemption import call_exempt

Preflight = Callable[[Contract, Mapping[str, Any]], str | Awaitable[str | None] | None]
"""A preflight check for a workflow or a runtime. It receives the contract and the arguments, without marked secrets."""


def run_preflight(
    call: Call, admitted: Admitted, checks: tuple[Preflight, ...], subject: str
) -> Generator[Effect, Any]:
    """Run all preflight checks for a call, starting with the tool's own.

    Raises:
        Rejected: A check rejected the call or failed. The attempt is withdrawn.
    """
    if admitted.again:
        return
    asked: list[Callable[[], Any]] = [partial(call_exempt, check, call.contract, call.as_given) for check in checks]
    if call.preflight is not None:
        asked.insert(0, partial(call.preflight.call, call.as_given, key=""))
    for check in asked:
        answer: Result = yield AskPreflight(check)
        if isinstance(answer, Raised):
            yield Withdraw(admitted)
            if not isinstance(answer.error, Exception):
                raise answer.error
            cause = failure(answer.error, call.secrets)
            raise error_messages.preflight_failed(subject, f"{cause.type}: {cause.message}") from answer.error
        if answer.value is not None:
            yield Withdraw(admitted)
            if isinstance(answer.value, str):
                raise error_messages.preflight_refused(subject, answer.value)
            raise error_messages.preflight_failed(subject, f"it returned {answer.value!r} instead of None or a string")

"""The rules that a check follows both in a compensator and in an agent's pre-flight gate. No I/O."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any

from amends.common.annotations import read_signature
from amends.compensators.declarative.conditions import holds
from amends.compensators.declarative.responses import Reply
from amends.schemas.contract import Contract
from amends.tools.arguments.error_results import Source, reported_error
from amends.tools.arguments.expressions import paths_read
from amends.tools.overrides.checks import PASSES_WHEN, CheckSpec
from amends.tools.overrides.request_spec import BODY, parse_handler_name


def connection_name(spec: CheckSpec, contract: Contract) -> str:
    """Return the name of the connection that a check uses, or "" if neither it nor the undo names one."""
    of_undo = None if contract.undo is None else parse_handler_name(contract.undo.handler)
    return spec.connection or ("" if of_undo is None else of_undo.connection)


def reads_input(spec: CheckSpec) -> bool:
    """Return whether a check needs the arguments of a call, for its request or to judge the response."""
    return bool(spec.request and spec.request.placeholders) or judges_input(spec)


def judges_input(spec: CheckSpec) -> bool:
    return PASSES_WHEN in spec.options and any(path[0] != BODY for path in paths_read(spec.options[PASSES_WHEN]))


def why_response_fails(
    reply: Reply, asked: str, options: Mapping[str, Any], arguments: Mapping[str, Any], *, needs_success: bool = True
) -> str | None:
    """Return why the response to the request `asked` fails a check, or None."""
    status = int(reply.status)
    if status >= 500 or (needs_success and not 200 <= status < 300):
        return f"{asked} answered {status}"
    if needs_success and reply.is_page:
        return f"{asked} answered with an HTML page, such as a login form"
    if PASSES_WHEN in options:
        if not holds(options[PASSES_WHEN], {BODY: reply.body, "input": dict(arguments)}):
            return f"the response to {asked} does not satisfy {options[PASSES_WHEN]}"
    elif needs_success and (error := reported_error(reply.body, Source.READ_RESPONSE)):
        return f"the response to {asked} reports an error ({error})"
    return None


def why_answer_fails(answer: object) -> str | None:
    """Return the reason in the return value of a check function, or None if the check has passed."""
    if answer is None:
        return None
    if isinstance(answer, str):
        return answer or "it gave no reason"
    return f"it returned a {type(answer).__name__} instead of None or a reason"


def describe_exception(error: BaseException) -> str:
    """Return an exception's type and its line in the check. Its message may quote a secret that amends cannot know."""
    trace = error.__traceback__
    while trace is not None and trace.tb_frame.f_globals.get("__name__", "").startswith(("amends.", "asyncio.")):
        trace = trace.tb_next
    line = "" if trace is None else f" at {trace.tb_frame.f_code.co_filename.rpartition('/')[2]}:{trace.tb_lineno}"
    return f"it raised {type(error).__name__}{line}"


def accepts(function: Callable[..., object], *arguments: object) -> bool:
    try:
        read_signature(function).bind(*arguments)
    except (TypeError, ValueError):
        return False
    return True

"""Reads what a tool has returned or raised, and decides what that is recorded as.

A returned object with a non-empty `error`, a false `ok` or `success`, or a `status` of "error" or "failed" is an error
with an unknown outcome, so it needs a probe, a capture (`returned_errors`) or an operator. A tool that has done nothing
should say so in a way that its contract describes with `refused_when` or `refused_by`.

If a tool has declared side effects, text that begins like `Error:`, `Error executing tool`, `An error occurred`,
`Failed to` or `ValueError:` leaves the outcome unknown too. The model receives the text unchanged. If it calls the tool
again, amends asks the probe first. Without a probe or an idempotency key the retry runs, and an `abandoned_call`
incident reports the first try.

Such wording is only a guess, so the call is never undone alone, and is a failure only once it is shown to have had no
effect. If the probe finds it, it is a success. A text that matches the contract's own `error_text` is a declared error.
"""

from __future__ import annotations

from typing import Any

from amends.integrations.agents.base.adapter import Verdict
from amends.integrations.agents.errors import ErrorText, ErrorWording, Interrupted, NotRun, Refused, ToolError
from amends.integrations.agents.state.invocation import NO_RESULT, ToolInvocation
from amends.producers.extension import WorkflowHandle
from amends.schemas.contract import Contract
from amends.tools.arguments.error_results import Source, find_error, find_text, reported_error
from amends.tools.definition.agent_rules import DEFAULT_RULES, AgentRules, find_refusal


def error_in_result(value: object, contract: Contract, rules: AgentRules) -> Refused | ErrorText | None:
    """Return the exception to record for a declared refusal, or for a value whose text reports an error, or None."""
    text = find_text(value)
    if (option := find_refusal(value, contract, rules)) is not None:
        return Refused(text or f"its result matches {option}")
    if rules.is_guess(value):
        return ErrorWording(text)
    return ErrorText(text) if text is not None and rules.is_error(text) else None


def reports_error(value: object) -> bool:
    """Return whether a result reports an error, by the rules for a tool whose contract has none of its own."""
    return find_error(value) is not None


def error_for_control(verdict: Verdict, rules: AgentRules, handle: WorkflowHandle | None) -> NotRun | Interrupted:
    """Return the exception to record for a call that was interrupted, declined or given invalid arguments."""
    is_recordable = handle is not None and handle.is_enforced
    may_have_acted = verdict is Verdict.CONTROL and not rules.interrupts_before_acting
    if may_have_acted and is_recordable:
        return Interrupted("the tool paused the run, and may have acted before that")
    return NotRun(verdict.value)


def note_result(invocation: ToolInvocation, result: Any) -> None:
    """Note the framework's result."""
    outcome = invocation.outcome
    outcome.verdict = invocation.adapter.judge_result(result)
    outcome.result = result
    outcome.error = outcome.text_error = None
    if outcome.recorded is not NO_RESULT:
        outcome.replace(outcome.recorded)
    elif outcome.verdict is Verdict.OK and _reports_failure(invocation, result):
        outcome.verdict = Verdict.ERROR


def _reports_failure(invocation: ToolInvocation, result: Any) -> bool:
    """Return whether a result that the framework takes for a success reports an error. Note an error in its text."""
    steps = invocation.steps
    if reported_error(result) is not None:
        return True
    if not (steps.running or steps.records):
        return False
    value = invocation.adapter.output(result)
    if reported_error(value, Source.AGENT_RESULT):
        return True
    rules = invocation.toolbox.rules_of(invocation.tool)
    has_effects = invocation.known.entry.has_contract or steps.records or rules is not DEFAULT_RULES
    if not has_effects:  # its text may be what it has read
        return False
    error = error_in_result(value, invocation.tool.contract, rules)
    if isinstance(error, ErrorWording) and not steps.running and all(each.succeeded for each in steps.records):
        return False
    invocation.outcome.text_error = error
    return error is not None


def note_error(invocation: ToolInvocation, error: Exception) -> None:
    """Note the framework's exception."""
    outcome = invocation.outcome
    outcome.verdict = invocation.adapter.judge_error(error)
    outcome.error = error
    if outcome.recorded is not NO_RESULT:
        outcome.replace(outcome.recorded)


def read_output(invocation: ToolInvocation) -> Any:
    """Return the value to record for the framework's result, or raise the exception to record."""
    outcome = invocation.outcome
    verdict = outcome.verdict
    rules = invocation.toolbox.rules_of(invocation.tool)
    if outcome.recorded is not NO_RESULT:
        return outcome.recorded
    if invocation.pending is not None:
        raise error_for_control(Verdict.CONTROL, rules, invocation.calls.handle)
    if verdict is Verdict.CONTROL and invocation.adapter.is_before_tool(outcome.error or outcome.result):
        raise NotRun(verdict.value)
    if verdict not in (Verdict.OK, Verdict.ERROR):
        raise error_for_control(verdict, rules, invocation.calls.handle)
    if outcome.error is not None:
        raise outcome.error
    value = invocation.adapter.output(outcome.result)
    if verdict is Verdict.OK:
        return value
    if isinstance(value, Exception):
        raise value
    flagged = error_in_result(value, invocation.tool.contract, rules)
    raise outcome.text_error or (flagged if isinstance(flagged, Refused) else ToolError(value))


def has_failure(invocation: ToolInvocation) -> bool:
    """Return whether the framework or any step has reported something other than a success."""
    has_failed_step = any(each._is_left or not each.succeeded for each in invocation.steps.records)
    return has_failed_step or invocation.outcome.verdict is not Verdict.OK

"""Makes a model's tool call, from the adapter's request to the reply that the model gets."""

from __future__ import annotations

from contextlib import suppress
from dataclasses import replace
from functools import partial
from typing import Any

from amends.common.wording import questions
from amends.integrations._modes import Mode
from amends.integrations.agents.approvals.held_calls import ApprovalPending
from amends.integrations.agents.base.adapter import Answer, ToolCall, Verdict
from amends.integrations.agents.call.approvals import check_waiting, hold, is_edited
from amends.integrations.agents.call.needed_steps import save_needed_calls
from amends.integrations.agents.call.passes import Invoke, pass_call
from amends.integrations.agents.call.recovery.driver import answer_replaced, recover
from amends.integrations.agents.call.recovery.flow import answer_to_refusal, find_failures
from amends.integrations.agents.call.results import has_failure, read_output
from amends.integrations.agents.call.side_effects import await_own_undo
from amends.integrations.agents.conversation.overdue_undos import may_pass_undo
from amends.integrations.agents.errors import REPEATED_ID, RepeatedWorkflowId, RolledBack
from amends.integrations.agents.state.context import RunContext
from amends.integrations.agents.state.invocation import NO_RESULT, ToolInvocation
from amends.integrations.agents.tools.toolbox import Route
from amends.tools.calling.copies import copy_arguments
from amends.tools.errors import AmendsError


async def make_call(run: RunContext, mode: Mode, call: ToolCall, invoke: Invoke) -> ToolInvocation | Answer:
    """See `Run.call`. Return the argument for `build_reply`."""
    id = call.id or ""
    run.reports.has_progressed = True
    run.reports.passed.append((call.id, call.name))
    calls = run.calls
    if run.is_ahead and _may_have_effects(run, call):  # even if the call will not be recorded
        await run.catch_up(mode)
    if run.has_repeated_id and _may_have_effects(run, call):
        why = REPEATED_ID.format(run.workflow.id, "has succeeded")
        calls.stop(RepeatedWorkflowId(f"{why} {call.name} was not called."))
    # A child must not pause by itself, because the tool that runs it would take the pause for an answer.
    call = run.names.rename(replace(call, can_pause=False) if run.is_in_tool else call)
    held = run.held if run.held is not None and run.held.is_used else None
    if held is not None and is_edited(run, held, id, call):
        with suppress(AmendsError):  # it has stopped the run, so the call raises it
            await mode.blocking(run.decline, id, is_replaced=True)
    await _await_undos(run, mode, call)
    try:
        made: ToolInvocation | Answer | None = None if held is None else check_waiting(run, held, id, call)
        if made is None:
            made = await _make(run, mode, call, invoke)
    except ApprovalPending as pending:
        hold(run, id, call, pending)
        raise
    if calls.journal.has_failed_call() or run.children.made:
        save_needed_calls(run)
    return made


def _may_have_effects(run: RunContext, call: ToolCall) -> bool:
    with suppress(AmendsError):  # the pass reports a contract that does not fit
        return run.toolbox.find(call).may_have_effects()
    return False


async def _await_undos(run: RunContext, mode: Mode, call: ToolCall) -> None:
    """Wait for the rollbacks that could revert the call."""
    may_be_unsettled = run.children.stopped or (run.earlier is not None and run.earlier.has_running)
    if may_be_unsettled and _may_have_effects(run, call) and run.has_unsettled(call.id):
        contract = run.toolbox.find(call).entry.contract
        await mode.blocking(run.settle, partial(may_pass_undo, contract, call.arguments))
    elif (earlier := run.root.earlier) is not None and earlier.put_off and not _may_have_effects(run, call):
        await mode.blocking(await_own_undo, run, call)


async def _make(run: RunContext, mode: Mode, call: ToolCall, invoke: Invoke) -> ToolInvocation | Answer:
    """Make a call and try to recover its failure."""
    call = replace(call, arguments=copy_arguments(call.arguments))  # so that a retry equals the first try
    may_be_replaced = run.calls.replaced or run.calls.journal.inherited
    if may_be_replaced and (answer := await answer_replaced(run, mode, call)):
        return answer
    first = await pass_call(run, mode, call, invoke, run.adapter)
    if has_failure(first) and find_failures(first):
        return await recover(run, mode, first, invoke)
    return first


def build_reply(last: ToolInvocation | Answer) -> Any:
    """Return or raise what the adapter gets."""
    if isinstance(last, Answer):
        return last
    name = last.call.name
    outcome = last.outcome
    repeats = last.repeats
    if last.route is Route.BLOCKED:
        return Answer(note=questions.BLOCKED.format(tool=name), is_error=True)
    is_unanswered = outcome.result is NO_RESULT and outcome.error is None
    advice = questions.CONFIRM_FIRST if repeats.skipped and last.calls.asks_user else ""
    if repeats.has_replayed:
        advice = questions.FOR_EARLIER_REQUEST
    lacks_result = is_unanswered or outcome.verdict in (Verdict.ERROR, Verdict.REJECTED)
    # A tool's `except Exception` may tell the model to try again, and that try would count as insisting.
    hides_question = repeats.questioned and outcome.verdict is Verdict.OK
    if hides_question and last.steps.inner:
        return Answer(read_output(last), questions.PARTLY_RUN.format(name))
    if last.refusal is not None and (lacks_result or hides_question):
        answer = answer_to_refusal(name, last.refusal)
        return replace(answer, note=answer.note + advice) if answer.is_error else Answer(answer.text + advice)
    if isinstance(outcome.error, RolledBack) and outcome.error.workflow_id in last.sub_agents:
        # Without amends the sub-agent would have returned, so its rollback must not end the parent's run.
        return Answer(note=questions.SUB_AGENT_FAILED.format(name, outcome.error.message), is_error=True)
    if outcome.error is not None:
        raise outcome.error
    # A tool that has also made new calls keeps its own result.
    has_only_repeats = repeats.skipped and repeats.skipped >= len(last.steps.records)
    if has_only_repeats and outcome.verdict is Verdict.OK:
        note = questions.REPLAYED.format(name)
        if repeats.doubt:
            note += f"; {repeats.doubt}"
        value = outcome.value if is_unanswered else read_output(last)
        return Answer(value, f"{note}.{advice}{questions.EARLIER_RESULT}")
    return Answer(outcome.value) if is_unanswered else outcome.result

"""Carries out the retries and the alternatives that `flow` chooses."""

from __future__ import annotations

import asyncio
import inspect
from typing import Any, cast

from amends.common.wording import questions
from amends.integrations._modes import Mode
from amends.integrations.agents.base.adapter import Adapter, Answer, ToolCall, Verdict
from amends.integrations.agents.base.ending import INSTEAD
from amends.integrations.agents.call.passes import Invoke, pass_call
from amends.integrations.agents.call.recovery.flow import Resolve, Retry, answer_of_alternative, recovery_flow
from amends.integrations.agents.call.unmade_calls import note_skipped
from amends.integrations.agents.state.context import RunContext
from amends.integrations.agents.state.invocation import ToolInvocation


class _Direct(Adapter):
    """Interprets an alternative's function, which is called without the framework."""

    def __init__(self, framework: Adapter) -> None:
        self._framework = framework

    def judge_error(self, error: BaseException) -> Verdict:
        return Verdict.CONTROL if self._framework.judge_error(error) is Verdict.CONTROL else Verdict.ERROR


async def recover(run: RunContext, mode: Mode, first: ToolInvocation, invoke: Invoke) -> ToolInvocation | Answer:
    """Recover the call that `first` has failed to make, as far as the options allow."""
    call = first.call
    alternatives = run.toolbox.alternative_calls(call, can_await=mode.is_async)
    flow = recovery_flow(first, run.toolbox.retries(call.name), run.settings.retry_delay_ms, alternatives)
    answer: ToolInvocation | None = None
    while True:
        try:
            wanted = next(flow) if answer is None else flow.send(answer)
        except StopIteration as end:
            return cast("ToolInvocation | Answer", end.value)
        if isinstance(wanted, Retry):
            await mode.sleep(wanted.delay_ms / 1000)
            answer = await pass_call(run, mode, call, invoke, run.adapter, is_retry=True)
        elif isinstance(wanted, Resolve):
            await run.calls.settle_errors(mode)
            await run.calls.resolve(mode)
        else:
            run.calls.replaced.append((call, wanted))
            answer = await _call_alternative(run, mode, wanted)


async def answer_replaced(run: RunContext, mode: Mode, call: ToolCall) -> Answer | None:
    """Answer a call in whose place an alternative has succeeded, so that it must not be made as well."""
    others = list(run.toolbox.alternative_calls(call, can_await=mode.is_async))
    if others and run.toolbox.find(call).repeats_by_arguments:
        asked = call.name, call.arguments
        others += [other for failed, other in run.calls.replaced if (failed.name, failed.arguments) == asked]
    other = next((each for each in others if run.calls.journal.has_succeeded(each.id or "")), None)
    if other is None:
        return None
    replayed = await _call_alternative(run, mode, other)
    if other.id != f"{call.id}{INSTEAD}{other.name}":  # it took the place of an earlier, equal call
        note_skipped(replayed, call.name)
    if replayed.outcome.verdict is Verdict.OK and replayed.refusal is None:
        return answer_of_alternative(f"{call.name} failed earlier", replayed)
    return Answer(note=questions.REPLACED.format(tool=call.name, other=other.name), is_error=True)


async def _call_alternative(run: RunContext, mode: Mode, call: ToolCall) -> ToolInvocation:
    function = call.function
    assert function is not None

    async def invoke_async(arguments: dict[str, Any]) -> Any:
        if inspect.iscoroutinefunction(function):
            return await function(**arguments)
        value = await asyncio.to_thread(lambda: function(**arguments))
        return await value if inspect.isawaitable(value) else value

    invoke = invoke_async if mode.is_async else lambda arguments: function(**arguments)
    return await pass_call(run, mode, call, invoke, _Direct(run.adapter))

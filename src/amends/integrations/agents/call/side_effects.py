"""What a protected run does before each side effect, whether a tool, a node, a request or a transaction makes it.

A chat waits for the undos that its start has put off. Every run then asks the list of its task's writes, once, whether
the call repeats an earlier one (`task_writes`), and acts on the answer.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Callable, Generator
from contextlib import suppress
from functools import partial
from typing import Any

from amends.integrations.agents.base.adapter import ToolCall
from amends.integrations.agents.call.repeated_calls import Turn, answer_lost, answer_other_agents, check_overwrite
from amends.integrations.agents.conversation.call_ids import name_call
from amends.integrations.agents.conversation.call_names import omit_secrets
from amends.integrations.agents.conversation.overdue_undos import may_pass_undo
from amends.integrations.agents.errors import EarlierTaskOpen, with_advice
from amends.integrations.agents.repeats.index import build_key
from amends.integrations.agents.repeats.own_calls import check_own_repeat
from amends.integrations.agents.state.context import RunContext, position
from amends.integrations.agents.state.invocation import ToolInvocation
from amends.integrations.agents.state.undo_gate import UndoGate
from amends.integrations.agents.writes.listed_writes import LostWrite, NewCall, OpenWrite, RunWrite
from amends.producers.extension import WorkflowHandle, unwrap_result
from amends.producers.extension.model import AskPreflight, Call, CallFlow
from amends.schemas._record import replace
from amends.schemas.attributes.calls import MADE_BY, MADE_FOR
from amends.schemas.attributes.chats import INSIDE
from amends.schemas.contract import Effect
from amends.schemas.rules.jobs import is_run_again
from amends.tools.arguments.resource_keys import resource_digests
from amends.tools.errors import AmendsError
from amends.tools.runner import find_step

Proceed = Callable[[Call], CallFlow]


def guard_flow(run: RunContext, handle: WorkflowHandle, call: Call, proceed: Proceed) -> CallFlow:
    """Make a call of a run."""
    if call.contract.effect is Effect.NONE:
        return proceed(call)
    flow = _check_flow(run, handle, call, proceed)
    return flow if run.root.undo_gate is None else _pass_gate(run.root.undo_gate, flow)


def _pass_gate(gate: UndoGate, flow: CallFlow) -> CallFlow:
    """Keep a side effect apart from an undo that the same turn's model asks for."""
    effect = object()
    try:
        unwrap_result((yield AskPreflight(partial(gate.enter, effect))))
        return (yield from flow)
    finally:
        gate.leave(effect)


def _await_put_off(root: RunContext, call: Call, invocation: ToolInvocation | None) -> Generator[AskPreflight, Any]:
    """Wait for the undos that a chat's start has put off."""
    asked = invocation.call.arguments if invocation and is_run_again(call.contract.tool_name) else None
    may_pass = partial(may_pass_undo, call.contract, asked or call.arguments)
    unwrap_result((yield AskPreflight(partial(root.settle, may_pass))))
    if root.calls.stopped is not None:
        raise root.calls.stopped


def await_own_undo(run: RunContext, call: ToolCall) -> None:
    """Before a tool without a step of its own runs, wait for the undo of an equal call's SQL or requests. Blocks.

    The tool would find its rows still in place, write nothing and report success. The undo would then remove them.
    """
    root = run.root
    assert root.earlier is not None
    with suppress(AmendsError):  # the pass reports a contract that does not fit, and a step reports an outage
        maker = name_call(call.name, omit_secrets(call, run.toolbox.find(call)))
        if any(each.attributes.get(MADE_BY) == maker for each in root.earlier.list_put_off_calls()):
            root.settle(lambda undone, is_overdue: is_overdue and undone.attributes.get(MADE_BY) != maker)
            if root.calls.stopped is not None:
                run.calls.stop(root.calls.stopped)


def _check_flow(run: RunContext, handle: WorkflowHandle, call: Call, proceed: Proceed) -> CallFlow:
    if handle.is_unstarted:  # only a run that has started knows the calls of its thread's other tasks
        yield from handle.start_flow()
    root = run.root
    assert root.earlier is not None
    _, invocation = position.get()
    if root.settings.is_chat and root.earlier.put_off:
        yield from _await_put_off(root, call, invocation)
    index = run.calls.index
    is_models_tool = invocation is not None and invocation.tool.name == call.contract.tool_name
    if invocation is not None and not is_models_tool:
        call = _add_maker(call, invocation, is_chat=root.settings.is_chat)
    if run.keeps_finished and (outer := find_step()) is not None:
        call = replace(call, attributes={**(call.attributes or {}), INSIDE: outer.step_id})
    new = NewCall(call, handle.digest(call), index.member)
    if invocation is not None:
        invocation.repeats.doubt_if_repeat = ""
        if invocation.repeats.has_replayed or invocation.repeats.questioned:
            invocation.require_going_on(new.identity)
    if index.writes.may_concern(new.digest, handle.config.workflow_id):
        if invocation is not None and is_models_tool:
            new = dataclasses.replace(new, key=build_key(invocation.known, invocation.compared))
        return (yield from _repeat_flow(run, handle, new, invocation, proceed))
    paused = root.earlier.paused_calls
    needs_check = invocation is not None and (paused.has_read or paused.how_to_name)
    if needs_check and (conflict := paused.find_conflict(call)):
        raise conflict
    return (yield from proceed(call))


def _repeat_flow(
    run: RunContext, handle: WorkflowHandle, new: NewCall, invocation: ToolInvocation | None, proceed: Proceed
) -> CallFlow:
    """Make a call that an earlier one may concern, or answer it."""
    call = new.call
    index = run.calls.index
    found = index.writes.find(new)
    write = found and found.write
    root = run.root
    assert root.earlier is not None
    if isinstance(write, OpenWrite) and write.progress == "running" and root.settings.is_chat:
        # Refused now, this turn would offer Retry, and that would make the call again once the other turn has ended.
        unwrap_result((yield AskPreflight(partial(root.earlier.await_end, write.task_id))))
        found = index.writes.find(new)
        write = found and found.write
    if isinstance(write, OpenWrite):
        raise _build_duplicate_error(write)
    if invocation is not None and (conflict := root.earlier.paused_calls.find_conflict(call)):
        raise conflict
    bytes_max = handle.config.limits.captured_bytes_max
    if found is None:
        if invocation is not None and not invocation.repeats.skipped:  # a tool's code may make two equal calls
            for lost in index.writes.list_insisted(new):
                root.continued.keep_apart(lost.task_id)
        if invocation is not None and call.capture is not None and call.own_key is None:
            yield from check_overwrite(describe_turn(root), new, invocation, bytes_max)
        return (yield from proceed(call))
    if isinstance(write, LostWrite):
        return (yield from answer_lost(describe_turn(root), handle, new, write, found, invocation, proceed))
    assert isinstance(write, RunWrite)
    if invocation is None:
        return (yield from proceed(call))
    if write.maker != index.member.id:
        return answer_other_agents(new, write, found, invocation)
    checked = check_own_repeat(
        new, index.list_equal(new.digest), found.earlier.fate, index.journal.inherited, bytes_max
    )
    call, invocation.repeats.doubt_if_repeat = yield from checked
    return (yield from proceed(call))


def describe_turn(root: RunContext) -> Turn:
    """Return what `repeated_calls` needs of a task's outermost run."""
    index = root.calls.index
    return Turn(index.writes, index.member, root.continued.add, root.notice.done_instead)


def _add_maker(call: Call, invocation: ToolInvocation, *, is_chat: bool) -> Call:
    """Describe the model's call, which has no step of its own if only its code's calls are recorded."""
    attributes = {**(call.attributes or {}), **invocation.describe_label()}
    if is_chat:
        attributes[MADE_BY] = invocation.name_call()
        if made_for := resource_digests(invocation.tool.contract, invocation.compared.arguments):
            attributes[MADE_FOR] = " ".join(made_for)
    return replace(call, attributes=attributes) if attributes else call


def _build_duplicate_error(earlier: OpenWrite) -> EarlierTaskOpen:
    error = EarlierTaskOpen(
        f"{earlier.contract.tool_name} was not called, because the thread's {earlier.progress} task "
        f"{earlier.task_id!r} has just made the same call, so this request looks like a duplicate."
    )
    error._is_answered = earlier.progress == "finished"
    return with_advice(error, "Don't send it again: that task gives the answer.")

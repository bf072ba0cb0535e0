"""What a chat does before each side effect, whether a tool, a node, a request or a transaction makes it.

It waits for the undos that its start has put off, and it does not repeat a lost call (`conversation.lost_calls`).
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from functools import partial

from amends.integrations.agents.conversation.call_ids import digest
from amends.integrations.agents.conversation.differences import MADE_BY
from amends.integrations.agents.declarations import called_as
from amends.integrations.agents.invocation import ToolInvocation
from amends.integrations.agents.repeats.reworded import EarlierCallDone, EarlierCallUnknown
from amends.integrations.agents.run.context import RunContext, find_position
from amends.producers.extension import WorkflowHandle, unwrap_result
from amends.producers.extension.model import AskPreflight, Call, CallFlow, Returned
from amends.schemas.contract import Effect
from amends.schemas.rules.labels import LABEL, fill_label
from amends.tools.arguments.expressions import MISSING


def guard_flow(root: RunContext, handle: WorkflowHandle, call: Call, proceed: Callable[[Call], CallFlow]) -> CallFlow:
    """Make a call of the chat's run `root` or of one of its sub-agents."""
    if call.contract.effect is Effect.NONE:
        return (yield from proceed(call))
    effect = object()
    try:
        if root.undo_gate is not None:
            unwrap_result((yield AskPreflight(partial(root.undo_gate.enter, effect))))
        return (yield from _side_effect_flow(root, handle, call, proceed))
    finally:
        if root.undo_gate is not None:
            root.undo_gate.leave(effect)


def _side_effect_flow(
    root: RunContext, handle: WorkflowHandle, call: Call, proceed: Callable[[Call], CallFlow]
) -> CallFlow:
    assert root.earlier is not None
    if handle.is_unstarted:
        yield from handle.start_flow()
    if root.earlier.put_off:
        unwrap_result((yield AskPreflight(root.settle)))
        if root.stopped is not None:
            raise root.stopped
    _, invocation = find_position()
    if invocation is not None and invocation.tool.name != call.contract.tool_name:
        call = replace(call, attributes=_describe_maker(invocation))
    if not root.earlier.lost.calls:
        return (yield from proceed(call))
    own_digest = handle.digest(call)
    lost = root.earlier.lost.take(call, own_digest)
    if lost is None:
        return (yield from proceed(call))
    why = f"{called_as(call.contract)} was not run, because an interrupted request"
    if not lost.stays:
        raise EarlierCallUnknown(f"{why} may have made that call. Ask the user before you make it again.")
    result = call.result(lost.event.output_payload)
    may_be_outdated = root.earlier.lost.may_be_outdated(lost, call)
    is_same = lost.is_news and lost.event.call_digest == own_digest
    if may_be_outdated or result is MISSING or not is_same:
        label = fill_label(call.contract.attributes.get(LABEL, ""), call.arguments) or (call.attributes or {}).get(
            LABEL
        )
        root.notice.held_back[called_as(call.contract)] = label or called_as(call.contract)
        condition = "a later call has reverted that" if may_be_outdated else "the user wants a further one"
        message = f"{why} has already made such a call. If {condition}, make it again. Its result:"
        raise EarlierCallDone(message, None if result is MISSING else result)
    root.note_continued(lost.task_id)
    if invocation is not None:
        invocation.skipped += 1
        invocation.has_replayed = True
    return Returned(result)


def _describe_maker(invocation: ToolInvocation) -> dict[str, str]:
    """Describe the model's call, which has no step of its own if only its code's calls are recorded."""
    arguments = invocation.public_arguments()
    label = fill_label(invocation.tool.contract.attributes.get(LABEL, ""), arguments)
    return {MADE_BY: f"{invocation.call.name} {digest(arguments)}", LABEL: label}

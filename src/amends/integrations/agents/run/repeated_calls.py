"""Answers a call that repeats one of another workflow: of an interrupted turn, or of another agent of the task.

The call gets the earlier result, or its model is questioned: it hears of the earlier call, and may make its own again.
A lost call whose effect may be gone is sent again under its first key. A new key could book twice, because `verify` may
only be lagging. A committed transaction has no key, so its model is told if others have changed its rows since.
"""

from __future__ import annotations

from collections.abc import Generator
from functools import partial
from typing import Any, NoReturn

from amends.integrations._changed_rows import find_changed
from amends.integrations.agents.conversation.differences import read_models_id
from amends.integrations.agents.conversation.task_calls import MAKER_RESULT
from amends.integrations.agents.declarations import called_as
from amends.integrations.agents.invocation import RESULT_NOT_KEPT, ToolInvocation
from amends.integrations.agents.repeats.reworded import EarlierCallDone, EarlierCallUnknown
from amends.integrations.agents.run.context import RunContext
from amends.integrations.agents.task_writes import Finding, LostWrite, Member, NewCall, RunWrite, TaskWrites
from amends.producers.extension import WorkflowHandle, clock
from amends.producers.extension.model import (
    AskPreflight,
    CallFlow,
    Effect,
    Result,
    Returned,
    can_fetch,
    fetch_flow,
    is_cancelled_flow,
    is_gone_flow,
    read_label,
)
from amends.schemas.attributes.calls import LABEL
from amends.schemas.attributes.jobs import UNCOMMITTED
from amends.schemas.contract import REFUSE
from amends.schemas.facts import StepStatus
from amends.schemas.payload.codec import decode_payload
from amends.schemas.rules.jobs import is_run_again
from amends.schemas.rules.labels import fill_label
from amends.schemas.rules.repeats import Fate, Likeness, Verdict, Write, can_send_again, list_built_on
from amends.tools.arguments.expressions import MISSING
from amends.tools.errors import AlreadyDone, AmendsError, Rejected

_INTERRUPTED = "an interrupted request"
_OVERTAKING = "another request"
_GONE = "its effect cannot be found any more"
_ASK_USER = "Ask the user before you make it again."


def answer_other_agents(new: NewCall, write: RunWrite, found: Finding, invocation: ToolInvocation) -> Result:
    """Return the result of another agent's call, or raise what the model must hear of it."""
    call = new.call
    result = write.value if write.key and not write.is_summary else MISSING
    is_missing = result is MISSING and write.has_succeeded
    if is_missing and write.outcome is not None and not write.outcome.payload_digest:
        result = call.result(write.outcome.output_payload)
    if found.verdict is not Verdict.REPLAY:
        _question(new, "another agent of this task", found, result, invocation)
    invocation.is_repeat = True
    message = f"{call.contract.tool_name} has already succeeded with these arguments in workflow {write.maker!r}"
    if call.contract.duplicates == REFUSE:
        raise AlreadyDone(message)
    if result is MISSING:
        raise Rejected(message, which=RESULT_NOT_KEPT)
    invocation.doubt_if_repeat = "another agent made that call, and amends has not checked whether it still holds"
    return Returned(result)


def answer_lost(
    root: RunContext,
    handle: WorkflowHandle,
    new: NewCall,
    write: LostWrite,
    found: Finding,
    invocation: ToolInvocation | None,
) -> CallFlow:
    """Return the result of an interrupted turn's call, or raise what the model must hear of it."""
    call = new.call
    is_repeat = found.likeness is Likeness.EQUAL and found.verdict is Verdict.REPLAY
    is_gone = False
    if is_repeat and not write.is_doubted and call.verify is not None:
        lost = root.open_calls().index.writes.list_of(LostWrite)
        # Another request's call may have named the effect in order to cancel it.
        related = [each for each in lost if each.is_overtaking == write.is_overtaking]
        if write.started.step_id in list_built_on(related):
            is_gone = yield from is_cancelled_flow(call, write, handle.config.limits)
        else:
            is_gone = yield from is_gone_flow(call, write)
    if is_gone and not write.is_of_other_request:  # a re-send would make the other request's work a part of this one's
        write.is_doubted = True
    if write.is_doubted and found.verdict is not Verdict.WAIT:
        return (yield from _resend(root, handle, new, write, invocation, is_repeat=found.likeness is Likeness.EQUAL))
    result = call.result(write.started.output_payload)
    if is_repeat and write.is_news and result is not MISSING:
        _note_replay(root, write, invocation)
        payload = write.started.output_payload
        if can_fetch(call, payload, clock.wall_ms() - write.started.timestamp_ms):
            return (yield from fetch_flow(call, handle.config, write.started, payload))
        return Returned(call.result(payload, is_for_caller=True))
    if found.verdict is Verdict.WAIT:
        _question(new, _INTERRUPTED, found, result, invocation)
    doubt = ""
    if found.likeness is not Likeness.SIMILAR:
        doubt = _GONE if is_gone else (yield from _check_rows(root, write))
        write.may_be_incomplete = bool(doubt)
        if write.is_news:  # the model takes that call for its own
            root.note_continued(write.task_id)
        if invocation is not None:
            _answer_whole_tool(root, new, write, invocation, doubt)
        is_same_tool_call = write.maker and write.maker == new.maker
        if is_same_tool_call and not write.is_news:  # one question stands for all its steps
            _take_steps(root.open_calls().index.writes, write, new.run)
    label = fill_label(call.contract.attributes.get(LABEL, ""), call.arguments)
    label = label or (call.attributes or {}).get(LABEL, "")
    name = called_as(call.contract)
    root.notice.held_back[name] = label or name
    done = {read_label(each.started) for each in root.open_calls().index.writes.list_of(LostWrite)}
    is_other_item = label and label not in done and found.likeness is Likeness.SIMILAR
    instead = "" if write.is_overtaking else read_label(write.started)  # the user has seen that turn's answer
    root.notice.done_instead[name] = instead if is_other_item else label or name
    _question(new, _OVERTAKING if write.is_overtaking else _INTERRUPTED, found, result, invocation, doubt)


def answer_failed_repeat(root: RunContext, invocation: ToolInvocation) -> None:
    """Tell the model of an interrupted turn's equal call, if its tool has failed before any step.

    A repeated transaction is noticed at its commit, and an INSERT under the same primary key does not get that far.
    The row in its way may also be a colleague's, so the model gets the error too, and the user is warned.
    """
    index = root.open_calls().index
    maker = invocation.name_call()
    lost = [it for it in index.writes.list_of(LostWrite) if it.maker == maker and it.is_news]
    first = next((each for each in lost if not index.writes.is_met(each)), None)
    if first is None or not (steps := _take_steps(index.writes, first, index.member)):
        return
    returned = first.started.attributes.get(MAKER_RESULT)
    has_rows = any(is_run_again(each.started.tool_name) for each in steps)
    for each in steps:
        each.may_be_incomplete |= has_rows or not returned
    error = f"its repeat has failed{', perhaps on its own rows' if has_rows else ''} ({invocation.describe_error()})"
    if returned:
        _note_replay(root, first, invocation)
        invocation.doubt = error
        invocation.replace_error(_decode_result(returned))
    else:  # the tool was cut off, perhaps between two transactions
        root.note_continued(first.task_id)
        why = f"{_INTERRUPTED} has saved all or part of {invocation.call.name}, and {error}"
        invocation.refusal = EarlierCallUnknown(f"{why}. {_ASK_USER}")


def _decode_result(maker_result: str) -> object:
    return decode_payload(maker_result.partition(" ")[2].encode())


def _take_steps(writes: TaskWrites, write: LostWrite, run: Member) -> list[LostWrite]:
    """Return the steps of the tool call that has made `write`, and note them as repeated, if all are in effect."""
    steps = [it for it in writes.list_of(LostWrite) if it.maker == write.maker and _is_of_same_call(it, write)]
    if not all(each.stays and writes.find_fate(each, run) is Fate.IN_EFFECT for each in steps):
        return []
    for each in steps:
        writes.note_repeated(each)
    return steps


def _is_of_same_call(one: LostWrite, other: LostWrite) -> bool:
    """A tool's result names only the steps since its last pause, so the id of the model's call counts too."""
    if one.started.attributes.get(MAKER_RESULT) == other.started.attributes.get(MAKER_RESULT):
        return True
    id = read_models_id(one.started.call_id)
    is_same_workflow = one.started.workflow_id == other.started.workflow_id
    return is_same_workflow and id != "" and id == read_models_id(other.started.call_id)


def _check_rows(root: RunContext, write: LostWrite) -> Generator[Effect, Any, str]:
    """Return what the model must know of the rows of a tool's earlier transactions, or "" if they are as it left them.

    They are not written again, because a colleague may have deleted them on purpose, or a worker has consumed them.
    """
    find = find_changed.get()
    if find is None or not is_run_again(write.contract.tool_name):
        return ""
    lost = root.open_calls().index.writes.list_of(LostWrite)
    steps = (each.started for each in lost if (each.task_id, each.maker) == (write.task_id, write.maker))
    tags = [decode_payload(each.input_payload or b"{}").get("tag") for each in steps if is_run_again(each.tool_name)]
    answer: Result = yield AskPreflight(partial(find, list(filter(None, tags))))
    if isinstance(answer, Returned):
        return f"its rows in {answer.value} have since been changed or deleted" if answer.value else ""
    if not isinstance(answer.error, Exception):
        raise answer.error
    return "amends could not check that its rows are still there"  # as with an installation of an older release


def _resend(
    root: RunContext,
    handle: WorkflowHandle,
    new: NewCall,
    write: LostWrite,
    invocation: ToolInvocation | None,
    *,
    is_repeat: bool,
) -> CallFlow:
    """Send a doubted call again under its key, or else tell the model."""
    call = new.call
    is_uncommitted = UNCOMMITTED in write.started.attributes
    is_cancelled = is_repeat and is_uncommitted and (yield from is_cancelled_flow(call, write, handle.config.limits))
    if is_repeat and not is_cancelled and can_send_again(call.contract, clock.wall_ms() - write.started.timestamp_ms):
        root.note_continued(write.task_id)
        result, outcome = yield from handle.resend_flow(call, write.started)
        if outcome.status is not StepStatus.SUCCEEDED:
            root.open_calls().index.writes.forget_repeat(write)  # its next try must use this key too
            return result
        if is_uncommitted or not (yield from is_gone_flow(call, Write(call.contract, write.started, outcome))):
            write.renew(outcome)
            if invocation is not None:
                invocation.not_made(call, handle, None)
            return result
    why = f"{called_as(call.contract)} was not run, because {_INTERRUPTED} has made such a call"
    if is_cancelled and not (write.is_news or write.is_retried):  # an answered turn has heard of it
        root.open_calls().index.writes.replace((write,), ())  # the model may insist
        why += ", which has since been cancelled. If the user wants a new one, make it again"
        _stop(new, Rejected(why, which="duplicate"), invocation)
    if is_uncommitted and not is_cancelled and not can_send_again(call.contract, 0):
        root.open_calls().index.writes.replace((write,), ())  # the model may insist
        why = f"{_INTERRUPTED} has made it without a commit. Anything that it did elsewhere remains"
        advice = "If it only writes to the database, make it again"
        _stop(new, Rejected(f"{why}. {advice}", which="duplicate"), invocation)
    if not is_repeat:
        advice = f"Only a call with its very arguments completes it, and any other may double it. {_ASK_USER}"
        _stop(new, EarlierCallUnknown(f"{why}, of which a part may be in effect. {advice}"), invocation)
    root.open_calls().index.writes.forget_repeat(write, is_told=True)
    _stop(new, EarlierCallUnknown(f"{why}, whose effect cannot be found any more. {_ASK_USER}"), invocation)


def _answer_whole_tool(
    root: RunContext, new: NewCall, write: LostWrite, invocation: ToolInvocation, doubt: str
) -> None:
    """Stop a tool whose code has finished in the interrupted turn, and give the model what it returned then."""
    returned = write.started.attributes.get(MAKER_RESULT)
    is_unseen = write.is_news or write.is_overtaking
    if not (returned and is_unseen and write.maker == new.maker):
        return
    if _take_steps(root.open_calls().index.writes, write, new.run):
        _note_replay(root, write, invocation)
        invocation.doubt_if_repeat = doubt
        invocation.answer_from_record(_decode_result(returned))
        invocation.require_going_on(new.identity)


def _note_replay(root: RunContext, write: LostWrite, invocation: ToolInvocation | None) -> None:
    if not write.is_overtaking:  # an undo of this turn must leave the other request's work
        root.note_continued(write.task_id)
    if invocation is not None:
        invocation.skipped += 1
        invocation.has_replayed = True


def _question(
    new: NewCall, maker: str, found: Finding, result: object, invocation: ToolInvocation | None, doubt: str = ""
) -> NoReturn:
    why = f"{called_as(new.call.contract)} was not run, because {maker}"
    if found.verdict is Verdict.WAIT:
        _stop(new, EarlierCallUnknown(f"{why} may have made that call. {_ASK_USER}"), invocation)
    condition = "the user wants a further one" + (", or a later call has reverted that" if found.fate else "")
    why += f" has already made such a call; {doubt}" if doubt else " has already made such a call"
    message = f"{why}. If {condition}, make it again. Its result:"
    _stop(new, EarlierCallDone(message, None if result is MISSING else result), invocation)


def _stop(new: NewCall, error: AmendsError, invocation: ToolInvocation | None) -> NoReturn:
    if invocation is not None:
        invocation.questioned[new.identity] = error
    raise error

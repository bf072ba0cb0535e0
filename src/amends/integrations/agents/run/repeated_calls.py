"""Answers a call that repeats one of another workflow: of an interrupted turn, or of another agent of the task.

The call gets the earlier result, or its model is questioned: it hears of the earlier call, and may make its own again.
A lost call whose effect may be gone is sent again under its first key. A new key could book twice, because `verify` may
only be lagging. A committed transaction has no key, so its model is told if others have changed its rows since.
"""

from __future__ import annotations

from collections.abc import Generator
from functools import partial
from typing import Any, NoReturn

from amends.common.wording import questions
from amends.integrations._changed_rows import find_changed
from amends.integrations.agents.conversation.differences import shorten_list
from amends.integrations.agents.conversation.models_calls import (
    group_by_call,
    may_quote_result,
    quote_call,
)
from amends.integrations.agents.conversation.task_calls import is_of_same_call, read_maker_result
from amends.integrations.agents.declarations import called_as
from amends.integrations.agents.invocation import RESULT_NOT_KEPT, ToolInvocation
from amends.integrations.agents.repeats.own_calls import check_value, read_written
from amends.integrations.agents.repeats.reworded import EarlierCallDone, EarlierCallLost, EarlierCallUnknown
from amends.integrations.agents.run.context import RunContext
from amends.integrations.agents.task_writes import (
    Finding,
    ListedWrite,
    LostWrite,
    Member,
    NewCall,
    RunWrite,
    TaskWrites,
)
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
from amends.schemas.rules.repeats import Fate, Likeness, Verdict, Write, can_send_again, list_built_on, may_overlap
from amends.tools.arguments.expressions import MISSING
from amends.tools.errors import AlreadyDone, AmendsError, Rejected


def answer_other_agents(new: NewCall, write: RunWrite, found: Finding, invocation: ToolInvocation) -> Result:
    """Return the result of another agent's call, or raise what the model must hear of it."""
    call = new.call
    result = write.value if write.key and not write.is_summary else MISSING
    is_missing = result is MISSING and write.has_succeeded
    if is_missing and write.outcome is not None and not write.outcome.payload_digest:
        result = call.result(write.outcome.output_payload)
    if found.verdict is not Verdict.REPLAY:
        _question(new, found, result, invocation)
    invocation.is_repeat = True
    message = f"{call.contract.tool_name} has already succeeded with these arguments in workflow {write.maker!r}"
    if call.contract.duplicates == REFUSE:
        raise AlreadyDone(message)
    if result is MISSING:
        raise Rejected(message, which=RESULT_NOT_KEPT)
    invocation.doubt_if_repeat = questions.BY_OTHER_AGENT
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
    is_gone: bool | None = False
    if is_repeat and not write.is_doubted and call.verify is not None:
        lost = root.open_calls().index.writes.list_of(LostWrite)
        # Another request's call may have named the effect in order to cancel it.
        related = [each for each in lost if each.is_overtaking == write.is_overtaking]
        if write.started.step_id in list_built_on(related):
            is_gone = yield from is_cancelled_flow(call, write, handle.config.limits)
        else:
            is_gone = yield from is_gone_flow(call, write)
    if is_gone and not write.is_overtaking:  # a re-send would make the other request's work a part of this one's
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
        _question(new, found, MISSING, invocation)
    doubt = ""
    if found.likeness is not Likeness.SIMILAR:
        doubt = questions.GONE if is_gone else (yield from _check_rows(root, write))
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
    done = {read_label(each.started) for each in root.open_calls().index.writes.list_of(LostWrite)}
    is_other_item = label and label not in done and found.likeness is Likeness.SIMILAR
    instead = "" if write.is_overtaking else read_label(write.started)  # the user has seen that turn's answer
    root.notice.done_instead[label] = instead if is_other_item else label
    if invocation is not None and not may_quote_result(write.started, invocation.toolbox):
        result = MISSING
    elif returned := read_maker_result(write.started):
        result = decode_payload(returned.encode())
    elif is_run_again(call.contract.tool_name):  # a count of rows means nothing to a model
        result = MISSING
    _question(new, found, result, invocation, doubt)


def check_overwrite(
    root: RunContext, new: NewCall, invocation: ToolInvocation, bytes_max: int
) -> Generator[Effect, Any]:
    """Question a Retry that sets a value again, if someone else has entered another one since."""
    writes = root.open_calls().index.writes
    equal = [it for it in writes.list_of(LostWrite) if it.started.call_digest == new.digest and it.is_retried]
    write = next((it for it in equal if it.stays and it.reader and read_written(it)), None)
    if write is None or write.is_overwritten or not new.sets_value:
        return
    related = [it for it in writes.list_of(ListedWrite) if may_overlap(it.started.touches, new.touches)]
    images = [*map(read_written, related), *(it.started.captured for it in related)]
    if (yield from check_value(new.call, images, bytes_max)) is False:
        write.is_overwritten = True
        root.notice.done_instead[invocation.find_label(new.call)] = None
        _stop(new, EarlierCallDone(_write(questions.OVERWRITTEN, new, [write], invocation), ""), invocation)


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
    returned = read_maker_result(first.started)
    has_rows = any(is_run_again(each.started.tool_name) for each in steps)
    for each in steps:
        each.may_be_incomplete |= has_rows or not returned
    error = (questions.REPEAT_FAILED_ON_ROWS if has_rows else questions.REPEAT_FAILED).format(
        invocation.describe_error()
    )
    if returned:
        _note_replay(root, first, invocation)
        invocation.doubt = error
        invocation.replace_error(decode_payload(returned.encode()))
    else:  # the tool was cut off, perhaps between two transactions
        root.note_continued(first.task_id)
        invocation.refusal = EarlierCallUnknown(questions.CUT_OFF.format(tool=invocation.call.name, doubt=error))


def _take_steps(writes: TaskWrites, write: LostWrite, run: Member) -> list[LostWrite]:
    """Return the steps of the tool call that has made `write`, and note them as repeated, if all are in effect."""
    equal = (it for it in writes.list_of(LostWrite) if it.maker == write.maker)
    steps = [it for it in equal if is_of_same_call(it.started, write.started)]
    if not all(each.stays and writes.find_fate(each, run) is Fate.IN_EFFECT for each in steps):
        return []
    for each in steps:
        writes.note_repeated(each)
    return steps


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
        return questions.ROWS_CHANGED.format(answer.value) if answer.value else ""
    if not isinstance(answer.error, Exception):
        raise answer.error
    return questions.ROWS_UNCHECKED  # as with an installation of an older release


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
    writes = root.open_calls().index.writes
    is_taken_back = is_cancelled and not (write.is_news or write.is_retried)  # an answered turn has heard of it
    has_lost_rows = is_uncommitted and not is_cancelled and not can_send_again(call.contract, 0)
    if is_taken_back or has_lost_rows:
        writes.replace((write,), ())  # the model may insist
        text = questions.CANCELLED if is_taken_back else questions.NOT_COMMITTED
        _stop(new, EarlierCallLost(_write(text, new, [write], invocation), which="duplicate"), invocation)
    if is_repeat:
        writes.forget_repeat(write, is_told=True)
    text = questions.LAPSED if is_repeat else questions.HALF_DONE
    _stop(new, EarlierCallUnknown(_write(text, new, [write], invocation)), invocation)


def _answer_whole_tool(
    root: RunContext, new: NewCall, write: LostWrite, invocation: ToolInvocation, doubt: str
) -> None:
    """Stop a tool whose code has finished in the interrupted turn, and give the model what it returned then."""
    returned = read_maker_result(write.started)
    is_unseen = write.is_news or write.is_overtaking
    if not (returned and is_unseen and write.maker == new.maker):
        return
    if _take_steps(root.open_calls().index.writes, write, new.run):
        _note_replay(root, write, invocation)
        invocation.doubt_if_repeat = doubt
        invocation.answer_from_record(decode_payload(returned.encode()))
        invocation.require_going_on(new.identity)


def _note_replay(root: RunContext, write: LostWrite, invocation: ToolInvocation | None) -> None:
    if not write.is_overtaking:  # an undo of this turn must leave the other request's work
        root.note_continued(write.task_id)
    if invocation is not None:
        invocation.skipped += 1
        invocation.has_replayed = True


def _question(
    new: NewCall, found: Finding, result: object, invocation: ToolInvocation | None, doubt: str = ""
) -> NoReturn:
    earlier = [found.write, *found.others]
    if found.verdict is Verdict.WAIT:
        _stop(new, EarlierCallUnknown(_write(questions.UNANSWERED, new, earlier, invocation)), invocation)
    if found.likeness is Likeness.SIMILAR:
        text = questions.SIMILAR
    elif doubt:
        text = questions.DOUBTED
    else:
        text = questions.MAY_BE_REVERTED if found.fate else questions.EQUAL
    if result is not MISSING:
        text += questions.FIRST_RESULT if len(group_by_call(earlier)) > 1 else questions.EARLIER_RESULT
    message = _write(text, new, earlier, invocation, doubt)
    _stop(new, EarlierCallDone(message, "" if result is MISSING else result), invocation)


def _write(
    text: str, new: NewCall, earlier: list[ListedWrite], invocation: ToolInvocation | None, doubt: str = ""
) -> str:
    """Fill in a question. Without an invocation, its reader is the application's code."""
    first = earlier[0]
    who = questions.OTHER_AGENT
    if isinstance(first, LostWrite):
        who = questions.OVERTAKING if first.is_overtaking else questions.INTERRUPTED
    if invocation is None:
        return text.format(tool=called_as(new.call.contract), who=who, earlier=read_label(first.started), doubt=doubt)
    names = [quote_call(steps[-1].started, invocation.toolbox) for steps in group_by_call(earlier)]
    named = "; ".join([names[0], *shorten_list(names[1:])])
    return text.format(tool=invocation.call.name, who=who, earlier=named, doubt=doubt)


def _stop(new: NewCall, error: AmendsError, invocation: ToolInvocation | None) -> NoReturn:
    if invocation is not None:
        invocation.questioned[new.identity] = error
    raise error

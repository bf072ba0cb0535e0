"""Carries out the `chat` and `sub_agent` columns of `schemas.rules.repeat_table`.

The call repeats one of another workflow: of an interrupted turn, or of another agent of the task. It gets the earlier
result, is sent again under its first key, or its model hears of the earlier call. A committed transaction has no key,
so its model is told if others have changed its rows since.
"""

from __future__ import annotations

from collections.abc import Callable, Generator
from functools import partial
from typing import Any, NamedTuple, NoReturn

from amends.common.wording import questions
from amends.integrations._changed_rows import find_changed
from amends.integrations.agents.call.unmade_calls import note_not_made
from amends.integrations.agents.conversation.differences import shorten_list
from amends.integrations.agents.conversation.models_calls import (
    group_by_call,
    may_quote_result,
    quote_call,
)
from amends.integrations.agents.conversation.task_calls import is_of_same_call, read_maker_result
from amends.integrations.agents.repeats.own_calls import check_value, read_written
from amends.integrations.agents.repeats.reworded import EarlierCallDone, EarlierCallLost, EarlierCallUnknown
from amends.integrations.agents.state.invocation import RESULT_NOT_KEPT, ToolInvocation
from amends.integrations.agents.tools.toolbox import called_as
from amends.integrations.agents.writes.listed_writes import ListedWrite, LostWrite, Member, NewCall, RunWrite
from amends.integrations.agents.writes.task_writes import Finding, TaskWrites
from amends.producers.extension import WorkflowHandle, clock
from amends.producers.extension.model import (
    AskPreflight,
    Call,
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
from amends.schemas._record import replace
from amends.schemas.attributes.calls import LABEL
from amends.schemas.attributes.jobs import UNCOMMITTED
from amends.schemas.contract import REFUSE
from amends.schemas.facts import StepStatus
from amends.schemas.payload.codec import decode_payload
from amends.schemas.rules.jobs import is_run_again
from amends.schemas.rules.labels import fill_label
from amends.schemas.rules.repeat_table import REPLAY, VERIFY, decide
from amends.schemas.rules.repeats import Fate, Likeness, Write, can_send_again, list_built_on, may_overlap
from amends.tools.arguments.expressions import MISSING
from amends.tools.errors import AlreadyDone, AmendsError, Rejected


class Turn(NamedTuple):
    """What the answer to a lost call needs of the turn that repeats it.

    Attributes:
        note_continued: Makes the task with this id a part of the turn, so that an undo covers both.
        done_instead: See `Notice`.
    """

    writes: TaskWrites
    run: Member
    note_continued: Callable[[str], None]
    done_instead: dict[str, str | None]


def answer_other_agents(new: NewCall, write: RunWrite, found: Finding, invocation: ToolInvocation) -> Result:
    """Return the result of another agent's call, or raise what the model must hear of it."""
    call = new.call
    result = write.value if write.key and not write.is_summary else MISSING
    is_missing = result is MISSING and write.has_succeeded
    if is_missing and write.outcome is not None and not write.outcome.payload_digest:
        result = call.result(write.outcome.output_payload)
    if found.decision is not REPLAY:
        _question(new, found, result, invocation)
    invocation.repeats.is_repeat = True
    message = f"{call.contract.tool_name} has already succeeded with these arguments in workflow {write.maker!r}"
    if call.contract.duplicates == REFUSE:
        raise AlreadyDone(message)
    if result is MISSING:
        raise Rejected(message, which=RESULT_NOT_KEPT)
    invocation.repeats.doubt_if_repeat = questions.BY_OTHER_AGENT
    return Returned(result)


def answer_lost(
    turn: Turn,
    handle: WorkflowHandle,
    new: NewCall,
    write: LostWrite,
    found: Finding,
    invocation: ToolInvocation | None,
    proceed: Callable[[Call], CallFlow],
) -> CallFlow:
    """Ask `verify` about an interrupted turn's call where that matters, then ask the table again, and act on it."""
    call = new.call
    earlier = found.earlier
    is_gone = found.decision is VERIFY and (yield from _is_gone_flow(turn.writes, handle, call, write))
    if is_gone and not write.is_overtaking:  # a re-send would make the other request's work a part of this one's
        write.is_doubted = True
    is_equal = earlier.likeness is Likeness.EQUAL
    is_uncommitted = write.is_doubted and UNCOMMITTED in write.started.attributes
    earlier = replace(
        earlier,
        is_verified=True,
        is_doubted=write.is_doubted,
        is_cancelled=is_equal and is_uncommitted and (yield from is_cancelled_flow(call, write, handle.config.limits)),
        has_lost_rows=is_uncommitted and not can_send_again(call.contract, 0),
        can_resend=is_equal and can_send_again(call.contract, clock.wall_ms() - write.started.timestamp_ms),
    )
    found = found._replace(earlier=earlier, decision=decide(earlier, "chat"))
    payload = write.started.output_payload
    match found.decision.action:
        case "new":
            return (yield from proceed(call))
        case "resend":
            result = yield from _resend(turn, handle, call, write, invocation)
            return result or _refuse(turn.writes, new, write, found, invocation)
        case "replay" if call.result(payload) is not MISSING:
            _note_replay(turn, write, invocation)
            if can_fetch(call, payload, clock.wall_ms() - write.started.timestamp_ms):
                return (yield from fetch_flow(call, handle.config, write.started, payload))
            return Returned(call.result(payload, is_for_caller=True))
        case "question" if write.is_doubted:
            turn.writes.replace((write,), ())  # its effect is gone, so the model may insist
            text = questions.CANCELLED if earlier.is_cancelled else questions.NOT_COMMITTED
            _stop(new, EarlierCallLost(_write(text, new, [write], invocation), which="duplicate"), invocation)
        case "question" | "replay":
            doubt = ""
            if earlier.likeness is not Likeness.SIMILAR:
                doubt = questions.GONE if is_gone else (yield from _check_rows(turn.writes, write))
                _note_met(turn, new, write, invocation, doubt)
            _note_done_instead(turn, call, write, earlier.likeness)
            _question(new, found, _find_quotable_result(call, write, invocation), invocation, doubt)
    _refuse(turn.writes, new, write, found, invocation)


def _is_gone_flow(
    writes: TaskWrites, handle: WorkflowHandle, call: Call, write: LostWrite
) -> Generator[Effect, Any, bool | None]:
    # Another request's call may have named the effect in order to cancel it.
    related = [each for each in writes.list_of(LostWrite) if each.is_overtaking == write.is_overtaking]
    if write.started.step_id in list_built_on(related):
        return is_cancelled_flow(call, write, handle.config.limits)
    return is_gone_flow(call, write)


def _resend(
    turn: Turn, handle: WorkflowHandle, call: Call, write: LostWrite, invocation: ToolInvocation | None
) -> Generator[Effect, Any, Result | None]:
    """Send a doubted call again under its key. Return None if `verify` misses its effect even then."""
    turn.note_continued(write.task_id)
    result, outcome = yield from handle.resend_flow(call, write.started)
    if outcome.status is not StepStatus.SUCCEEDED:
        turn.writes.forget_repeat(write)  # its next try must use this key too
        return result
    is_uncommitted = UNCOMMITTED in write.started.attributes
    if not is_uncommitted and (yield from is_gone_flow(call, Write(call.contract, write.started, outcome))):
        return None
    write.renew(outcome)
    if invocation is not None:
        note_not_made(invocation, call, handle, None)
    return result


def _refuse(
    writes: TaskWrites, new: NewCall, write: LostWrite, found: Finding, invocation: ToolInvocation | None
) -> NoReturn:
    if not write.is_doubted:
        _question(new, found, MISSING, invocation)
    text = questions.HALF_DONE
    if found.earlier.likeness is Likeness.EQUAL:
        writes.forget_repeat(write, is_told=True)
        text = questions.LAPSED
    _stop(new, EarlierCallUnknown(_write(text, new, [write], invocation)), invocation)


def _note_met(turn: Turn, new: NewCall, write: LostWrite, invocation: ToolInvocation | None, doubt: str) -> None:
    """Note that the model has repeated a lost call. If the tool's code had finished, answer in its place."""
    write.may_be_incomplete = bool(doubt)
    if write.is_news:  # the model takes that call for its own
        turn.note_continued(write.task_id)
    if invocation is not None:
        _answer_whole_tool(turn, new, write, invocation, doubt)
    is_same_tool_call = write.maker and write.maker == new.maker
    if is_same_tool_call and not write.is_news:  # one question stands for all its steps
        _take_steps(turn.writes, write, new.run)


def _note_done_instead(turn: Turn, call: Call, write: LostWrite, likeness: Likeness) -> None:
    """Note for the user's notice which earlier call stands in place of a questioned one."""
    label = fill_label(call.contract.attributes.get(LABEL, ""), call.arguments)
    label = label or (call.attributes or {}).get(LABEL, "")
    done = {read_label(each.started) for each in turn.writes.list_of(LostWrite)}
    is_other_item = label and label not in done and likeness is Likeness.SIMILAR
    instead = "" if write.is_overtaking else read_label(write.started)  # the user has seen that turn's answer
    turn.done_instead[label] = instead if is_other_item else label


def _find_quotable_result(call: Call, write: LostWrite, invocation: ToolInvocation | None) -> object:
    if invocation is not None and not may_quote_result(write.started, invocation.toolbox):
        return MISSING
    if returned := read_maker_result(write.started):
        return decode_payload(returned.encode())
    if is_run_again(call.contract.tool_name):  # a count of rows means nothing to a model
        return MISSING
    return call.result(write.started.output_payload)


def check_overwrite(turn: Turn, new: NewCall, invocation: ToolInvocation, bytes_max: int) -> Generator[Effect, Any]:
    """Question a Retry that sets a value again, if someone else has entered another one since."""
    writes = turn.writes
    equal = [it for it in writes.list_of(LostWrite) if it.started.call_digest == new.digest and it.is_retried]
    write = next((it for it in equal if it.stays and it.reader and read_written(it)), None)
    if write is None or write.is_overwritten or not new.sets_value:
        return
    related = [it for it in writes.list_of(ListedWrite) if may_overlap(it.started.touches, new.touches)]
    images = [*map(read_written, related), *(it.started.captured for it in related)]
    if (yield from check_value(new.call, images, bytes_max)) is False:
        write.is_overwritten = True
        turn.done_instead[invocation.find_label(new.call)] = None
        _stop(new, EarlierCallDone(_write(questions.OVERWRITTEN, new, [write], invocation), ""), invocation)


def answer_failed_repeat(turn: Turn, invocation: ToolInvocation) -> None:
    """Tell the model of an interrupted turn's equal call, if its tool has failed before any step.

    A repeated transaction is noticed at its commit, and an INSERT under the same primary key does not get that far.
    The row in its way may also be a colleague's, so the model gets the error too, and the user is warned.
    """
    maker = invocation.name_call()
    lost = [it for it in turn.writes.list_of(LostWrite) if it.maker == maker and it.is_news]
    first = next((each for each in lost if not turn.writes.is_met(each)), None)
    if first is None or not (steps := _take_steps(turn.writes, first, turn.run)):
        return
    returned = read_maker_result(first.started)
    has_rows = any(is_run_again(each.started.tool_name) for each in steps)
    for each in steps:
        each.may_be_incomplete |= has_rows or not returned
    error = (questions.REPEAT_FAILED_ON_ROWS if has_rows else questions.REPEAT_FAILED).format(
        invocation.describe_error()
    )
    if returned:
        _note_replay(turn, first, invocation)
        invocation.repeats.doubt = error
        invocation.outcome.replace(decode_payload(returned.encode()))
    else:  # the tool was cut off, perhaps between two transactions
        turn.note_continued(first.task_id)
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


def _check_rows(writes: TaskWrites, write: LostWrite) -> Generator[Effect, Any, str]:
    """Return what the model must know of the rows of a tool's earlier transactions, or "" if they are as it left them.

    They are not written again, because a colleague may have deleted them on purpose, or a worker has consumed them.
    """
    find = find_changed.get()
    if find is None or not is_run_again(write.contract.tool_name):
        return ""
    lost = writes.list_of(LostWrite)
    steps = (each.started for each in lost if (each.task_id, each.maker) == (write.task_id, write.maker))
    tags = [decode_payload(each.input_payload or b"{}").get("tag") for each in steps if is_run_again(each.tool_name)]
    answer: Result = yield AskPreflight(partial(find, list(filter(None, tags))))
    if isinstance(answer, Returned):
        return questions.ROWS_CHANGED.format(answer.value) if answer.value else ""
    if not isinstance(answer.error, Exception):
        raise answer.error
    return questions.ROWS_UNCHECKED  # as with an installation of an older release


def _answer_whole_tool(turn: Turn, new: NewCall, write: LostWrite, invocation: ToolInvocation, doubt: str) -> None:
    """Stop a tool whose code has finished in the interrupted turn, and give the model what it returned then."""
    returned = read_maker_result(write.started)
    is_unseen = write.is_news or write.is_overtaking
    if not (returned and is_unseen and write.maker == new.maker):
        return
    if _take_steps(turn.writes, write, new.run):
        _note_replay(turn, write, invocation)
        invocation.repeats.doubt_if_repeat = doubt
        invocation.outcome.recorded = decode_payload(returned.encode())
        invocation.require_going_on(new.identity)


def _note_replay(turn: Turn, write: LostWrite, invocation: ToolInvocation | None) -> None:
    if not write.is_overtaking:  # an undo of this turn must leave the other request's work
        turn.note_continued(write.task_id)
    if invocation is not None:
        invocation.repeats.skipped += 1
        invocation.repeats.has_replayed = True


def _question(
    new: NewCall, found: Finding, result: object, invocation: ToolInvocation | None, doubt: str = ""
) -> NoReturn:
    """Tell the model of the earlier call. Only after a QUESTION may it insist."""
    earlier = [found.write, *found.others]
    if found.decision.action in ("refuse", "wait"):
        message = _write(found.decision.why or questions.UNANSWERED, new, earlier, invocation)
        _stop(new, EarlierCallUnknown(message), invocation)
    if found.decision.why:
        text = found.decision.why
    elif found.earlier.likeness is Likeness.SIMILAR:
        text = questions.SIMILAR
    elif doubt:
        text = questions.DOUBTED
    else:
        text = questions.MAY_BE_REVERTED if found.earlier.fate else questions.EQUAL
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
        invocation.repeats.questioned[new.identity] = error
    raise error

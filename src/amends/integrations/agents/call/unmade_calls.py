"""Records a call that amends did not make, because it rejected the call or answered it from the record."""

from __future__ import annotations

import logging

from amends.integrations._interception import ReadRefused
from amends.integrations.agents.approvals.requests import HeldStep
from amends.integrations.agents.base.ending import REPEAT, CallRecord
from amends.integrations.agents.call.failures import note_not_run
from amends.integrations.agents.conversation.note_writer import save_notes
from amends.integrations.agents.conversation.notices import NoticeItem
from amends.integrations.agents.repeats.journal import build_note
from amends.integrations.agents.repeats.reworded import EarlierCallDone, EarlierCallUnknown, ToolAnswered
from amends.integrations.agents.state.invocation import ToolInvocation, is_already_done
from amends.integrations.agents.tools.toolbox import called_as, declared_effect
from amends.producers.extension import WorkflowHandle, clock
from amends.producers.extension.model import Call
from amends.schemas.contract import Effect
from amends.schemas.payload.codec import decode_payload, encode_payload
from amends.schemas.rules.approvals import ApprovalState
from amends.schemas.rules.jobs import is_run_again
from amends.tools.errors import AlreadyRunning, AmendsError, GateRejected, NotApproved, OutcomeUnknown, Rejected

logger = logging.getLogger(__name__)


def note_not_made(invocation: ToolInvocation, call: Call, handle: WorkflowHandle, error: AmendsError | None) -> None:
    """Note a call that amends rejected with `error`, or answered from the record."""
    repeats = invocation.repeats
    if isinstance(error, ToolAnswered):
        repeats.skipped = len(invocation.steps.records) + 1
        error = None
    if repeats.is_repeat:
        invocation.refusal = error
        repeats.doubt = repeats.doubt_if_repeat
        _note_other_agents_call(invocation, call, handle)
    elif error is None:
        _add_record(invocation, call, handle, None)
    elif isinstance(error, NotApproved) and error.rejected:
        invocation.refusal = error
        note_not_run(invocation, invocation.find_label(call), error.message)
    elif isinstance(error, NotApproved):
        _hold(invocation, call, handle, error)
    else:
        _note_rejection(invocation, call, handle, error)


def _note_rejection(invocation: ToolInvocation, call: Call, handle: WorkflowHandle, error: AmendsError) -> None:
    """Stop the run, unless the error concerns only this call."""
    if isinstance(error, AlreadyRunning) and error.step in invocation.calls.journal.inherited:
        error = OutcomeUnknown(error.message, step=error.step)  # its process has probably died
    is_taken_over = isinstance(error, AlreadyRunning) and not error.step  # it concerns the workflow, not one call
    if is_taken_over or isinstance(error, GateRejected):
        invocation.calls.stop(error)
    elif isinstance(error.__cause__, ReadRefused):  # no refusal, because the tool gets its client's own answer
        _add_record(invocation, call, handle, Rejected(str(error.__cause__)))
    elif isinstance(error, AlreadyRunning):
        invocation.refusal = error
        note_skipped(invocation, called_as(call.contract))
    elif isinstance(error, Rejected | OutcomeUnknown):
        invocation.refusal = error
        _add_record(invocation, call, handle, error)
    else:
        invocation.calls.stop(error)


def _hold(invocation: ToolInvocation, call: Call, handle: WorkflowHandle, error: NotApproved) -> None:
    """Let the call wait for an operator, or stop the run if its grant was not accepted."""
    status = handle.status
    assert status is not None
    published = next((each for each in status.approvals if each.step_id == error.step), None)
    # The flow renews an expired request, but may then still see the old grant.
    is_renewed = published and (published.state == ApprovalState.REQUESTED or published.until_ms <= clock.wall_ms())
    if error._is_undecided or is_renewed:
        step = HeldStep(handle.config.workflow_id, status.workflow_offset, error.step)
        request = step.describe(call.contract.tool_name, decode_payload(encode_payload(dict(call.arguments))))
        invocation.hold({step: request}, has_waited=call.approval_within_ms != 0)
    else:
        invocation.calls.stop(error)


def _add_record(invocation: ToolInvocation, call: Call, handle: WorkflowHandle, error: AmendsError | None) -> None:
    """Count the call as an attempt, although it has no event."""
    journal = invocation.calls.journal
    repeats = invocation.repeats
    tool = called_as(call.contract)
    digest = handle.digest(call)
    retried = repeats.reworded.get(digest)
    if isinstance(error, EarlierCallUnknown) and retried:  # it is still only one failure
        invocation.steps.records.append(retried)
        return
    if isinstance(error, EarlierCallDone):
        _note_question(invocation, call, digest)
        digest = retried._digest if retried else digest
    repeats.doubt = repeats.doubt_if_repeat if error is None else ""
    is_done = error is None or is_already_done(error)
    if is_done and call.tool_call_id and journal.is_repeat(digest, invocation.call.id or call.tool_call_id):
        note_skipped(invocation, tool)
    took_effect = None if isinstance(error, OutcomeUnknown) else is_done
    step_id = "" if took_effect is False else getattr(error, "step", "") or journal.find_step(digest)
    why = "" if error is None or is_done else error.message
    record = CallRecord(
        tool,
        is_done,
        took_effect,
        why,
        declared_effect(call.contract),
        digest,
        step_id,
        _turn=invocation.call.turn,
        _call_id=invocation.call.id or "",
        _is_request=call.own_key is not None,
        _label=invocation.find_label(call),
    )
    invocation.steps.records.append(journal.add(record))
    if took_effect is False:  # a chat raises nothing, so a broken capture would be known only to the model
        logger.warning("workflow %r did not make a call: %s", handle.config.workflow_id, why)
        if not record._is_request:  # without a note, a resumed run would not know of the failure
            save_notes(handle, lambda: [build_note(record)])


def _note_other_agents_call(invocation: ToolInvocation, call: Call, handle: WorkflowHandle) -> None:
    """Count a call that was answered with the result of another agent's equal call."""
    tool = called_as(call.contract)
    asked = invocation.call
    note_skipped(invocation, tool)
    step_id = f"{REPEAT}{call.contract.tool_name}/{handle.digest(call)}"
    record = CallRecord(tool, True, True, "", Effect.NONE, step_id, step_id, _turn=asked.turn, _call_id=asked.id or "")
    invocation.calls.journal.add(record)
    save_notes(handle, lambda: [build_note(record)])


def note_skipped(invocation: ToolInvocation, tool: str) -> None:
    """Report a repeat that was not made. The model may have meant it, so it must not go unnoticed."""
    invocation.repeats.skipped += 1
    invocation.calls.journal.not_repeated.append(tool)
    logger.warning(
        "workflow %r did not run %s again, because its task has made an equal call. If equal calls should run, "
        'declare duplicates="allow". If the model can take a call back, name that tool as the undo\'s agent_tool.',
        invocation.calls.workflow.id,
        tool,
    )


def _note_question(invocation: ToolInvocation, call: Call, digest: str) -> None:
    """Report a questioned call, which may have been meant as a further one, until the model insists."""
    journal = invocation.calls.journal
    tool = called_as(call.contract)
    # A transaction has a new tag each time, and a request may have a new reference.
    is_intercepted = call.own_key is not None or is_run_again(call.contract.tool_name)
    key = (
        f"{invocation.name_call()} {call.contract.tool_name}"
        if is_intercepted and invocation.calls.asks_user
        else digest
    )
    if key not in journal.reworded:
        journal.not_repeated.append(tool)
    journal.reworded[key] = NoticeItem("not_done", tool, invocation.find_label(call))

"""Records what it means that a tool has failed, or that its steps have."""

from __future__ import annotations

from amends.integrations.agents.base.adapter import Verdict
from amends.integrations.agents.base.ending import CallRecord
from amends.integrations.agents.state.invocation import NO_RESULT, Outcome, ToolInvocation
from amends.schemas.attributes.calls import LABEL


def note_failure(invocation: ToolInvocation) -> None:
    """Count the call as failed if the model gets an error for it although all its steps succeeded."""
    records = invocation.steps.records
    give_up(invocation)
    if invocation.refusal is not None:
        return
    if not records and (label := invocation.describe_label().get(LABEL)):
        # A tool whose SQL has failed has no step, but its label shows that it was to change something.
        note_not_run(invocation, label)
    if all(each.succeeded for each in records):
        for record in records:
            record.succeeded = False
            record.error = "the tool reported an error after this step"


def note_not_run(invocation: ToolInvocation, label: str, error: str = "") -> None:
    """Note that the call has failed without a step."""
    call = invocation.call
    journal = invocation.calls.journal
    record = CallRecord(call.name, False, False, error, _turn=call.turn, _label=label)
    journal.not_run[call.name] = journal.all_not_run[invocation.name_call()] = record


def give_up(invocation: ToolInvocation) -> None:
    """Note that nobody waits for the steps that are still running, as after a framework's timeout."""
    for attempt in tuple(invocation.steps.running):
        invocation.calls.journal.give_up(attempt)


def handle_errors(records: list[CallRecord], outcome: Outcome) -> list[str]:
    """Excuse the failed requests of a tool that has returned a result all the same, and return their steps.

    Also return the steps that answered with an error in words, if only an operator can find out what they did. They
    are still failures, but a run that recovers from them does not wait for that operator.
    """
    left = [each._step_id for each in records if each._is_left]
    if outcome.verdict is not Verdict.OK or outcome.result is NO_RESULT:
        return left
    failed = [each for each in records if each._is_request and not each.succeeded]
    has_no_effect = all(each.took_effect is False for each in records)  # or else it may have had a fallback
    for record in failed:
        record._is_handled = True
        record._is_refused = has_no_effect
    return left + [record._step_id for record in failed]

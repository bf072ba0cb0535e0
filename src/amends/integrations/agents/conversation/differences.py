"""Where the outside world differs from a stored conversation, and the note that tells its model so. No I/O.

A conversation shows calls that have been undone since, and after an edit it lacks calls that are in effect. The note
names both. It may be stored with the conversation and shown to its user, so it never quotes an error. The only
reason that it gives is one that the application has written for the model.

amends sees which results the conversation has in LangGraph, Pydantic AI, OpenAI Agents, ADK, Strands and the AI SDK.
Elsewhere, all calls of an interrupted turn count as lost. A provider that reuses call ids can hide a lost call.
"""

from __future__ import annotations

import json
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress

from amends.common.wording import notes, questions
from amends.integrations.agents.tools.toolbox import Toolbox
from amends.producers.extension.model import ROLLBACK_PHASES, decoded_contract, is_rollback_over, read_label
from amends.schemas._record import Record
from amends.schemas.attributes.calls import MADE_BY
from amends.schemas.attributes.chats import REFUSED_LATER, ROLLED_BACK_AT
from amends.schemas.attributes.jobs import REVOKED
from amends.schemas.attributes.undo_requests import OBJECTION, UNDONE_BY
from amends.schemas.commands import Phase, StatusRecord, ToldStep
from amends.schemas.contract import TRANSACTION_RESIDUE, Effect, stays_after_undo
from amends.schemas.facts import StepEvent
from amends.schemas.payload.codec import UnreadablePayload, decode_payload
from amends.schemas.rules.jobs import Attempt, is_run_again, judge_attempt

ARGUMENTS_CHARACTERS_MAX = 300
CALLS_MAX = 20


class Shown(Record):
    """What an adapter knows of the stored conversation, whose last task is the run's previous one.

    Attributes:
        call_ids: The calls whose results it shows, if it is a branch and may end in the middle of that task.
        is_whole: Whether that branch is known to have all of that task, whose calls it need not show.
    """

    call_ids: frozenset[str] | None = None
    is_whole: bool = False

    def has_call(self, recorded_id: str) -> bool:
        """Return whether a branch shows the tool call that has made a step."""
        return read_models_id(recorded_id) in (self.call_ids or ())

    def has_step(self, step: StepEvent, task_id: str) -> bool:
        """Like `has_call`, also for a step of a sub-agent. Its workflow is named after the call that has run it."""
        if step.workflow_id == task_id:
            return self.has_call(step.call_id)
        return self.has_call(step.workflow_id.removeprefix(f"{task_id}/").partition("/")[0])


def read_models_id(recorded_id: str) -> str:
    """Return the id of the model's call that has made a step, given that step's `call_id`."""
    return recorded_id.partition("#")[0]


def is_unreported(task: StatusRecord, last_reported: StatusRecord) -> bool:
    """Return whether a task was rolled back too late for the note that `last_reported` got.

    A task waits for the rollback of a failed one, and is told of it. A requested rollback can come at any time.
    """
    is_requested = REVOKED in task.attributes or UNDONE_BY in task.attributes
    since_ms = last_reported.started_at_ms if is_requested else last_reported.timestamp_ms
    rolled_back_at_ms = int(task.attributes.get(ROLLED_BACK_AT, task.timestamp_ms))
    return task.phase in ROLLBACK_PHASES and bool(task.steps) and rolled_back_at_ms > since_ms


def list_refused_later(tasks: Iterable[StatusRecord], last_reported: StatusRecord) -> list[str]:
    """Return the tools whose accepted calls have been refused since `last_reported` got its note."""
    changed = (task for task in tasks if task.timestamp_ms > last_reported.started_at_ms)
    return [tool for task in changed for tool in task.attributes.get(REFUSED_LATER, "").split()]


def is_clean_failure(task: StatusRecord) -> bool:
    """Return whether a task has failed by itself and was undone entirely, so that its next try has nothing to learn."""
    return judge_attempt(task) is Attempt.UNDONE and task.attributes.keys().isdisjoint((UNDONE_BY, OBJECTION))


def describe_rollback(
    task: StatusRecord, calls: Mapping[str, StepEvent], toolbox: Toolbox, *, is_previous: bool
) -> str:
    """Say what has become of each call of a task that was rolled back. `calls` has their STARTED, by step id."""
    lines = [notes.introduce_rollback(task.attributes.get(OBJECTION), is_previous, UNDONE_BY in task.attributes)]
    if not is_rollback_over(task):
        lines[0] += notes.UNDOING
        for call in calls.values():
            if call.side_effect_classification is not Effect.NONE:
                fate = notes.LASTING if is_lasting(call) else notes.BEING_UNDONE
                lines.append(notes.list_call(_name_call(call, toolbox), fate, quote_arguments(call, toolbox)))
    elif not task.steps:
        lines[0] += notes.NO_CHANGE
    else:
        lines += [_describe_step(it, calls.get(it.step_id), toolbox) for it in reversed(task.steps)]
        if any(step.is_open for step in task.steps):
            lines.append(notes.OPERATOR)
    return "\n".join(dict.fromkeys(lines))  # a tool's code may have made several steps


def _describe_step(step: ToldStep, call: StepEvent | None, toolbox: Toolbox) -> str:
    """Leave out what is written for an operator: what an open step waits for, and the caveat of every transaction."""
    fate = notes.NOT_UNDONE if step.is_open else step.fate
    if call and is_lasting(call) and fate.startswith("undone"):
        fate = notes.LASTING
    residue = step.residue.replace(TRANSACTION_RESIDUE, "").strip("; ")
    name = _name_call(call, toolbox) if call else name_tool(step.tool_name, toolbox)
    return notes.list_call(name, fate, quote_arguments(call, toolbox), residue, read_models_id(step.call_id))


def is_lasting(call: StepEvent) -> bool:
    """Return whether a call's undo leaves its effect in place, as that of an email does."""
    contract = decoded_contract(call.contract)
    return contract is not None and stays_after_undo(contract)


def describe_foreign_rollbacks(tasks: list[StatusRecord], toolbox: Toolbox) -> str:
    """Name only the tools of another agent's tasks. It may use the same thread id for other people."""
    tools = dict.fromkeys(name_tool(step.tool_name, toolbox) for task in tasks for step in reversed(task.steps))
    return notes.describe_other_agent(tools, all(task.phase is Phase.COMPENSATED for task in tasks))


def describe_standing(calls: list[StepEvent], toolbox: Toolbox) -> str:
    """List the calls that were not undone although the conversation does not show them."""
    lines = [f"- {_name_call(it, toolbox)}{quote_arguments(it, toolbox)}" for it in calls]
    return "\n".join([notes.OTHER_VERSION, *shorten_list(lines)]) if calls else ""


def _name_call(call: StepEvent, toolbox: Toolbox) -> str:
    """Name the model's tool that has made a step. If the model has no such tool, return the step's label."""
    if MADE_BY in call.attributes:
        return f"{call.attributes[MADE_BY].split()[0]} ({read_label(call)})"
    name = toolbox.name_for_model(call.tool_name)
    return name if toolbox.has(name) else read_label(call)


def name_tool(recorded_name: str, toolbox: Toolbox) -> str:
    """Return the name by which the model knows the tool of a step."""
    return questions.TRANSACTION if is_run_again(recorded_name) else toolbox.name_for_model(recorded_name)


def quote_arguments(call: StepEvent | None, toolbox: Toolbox) -> str:
    """Return a space and the arguments that a model has given, or "". Those from a run's context may be secret."""
    given = {}
    if call is not None:
        with suppress(UnreadablePayload):
            recorded = decode_payload(call.input_payload or b"{}")
            given = {name: recorded[name] for name in toolbox.list_parameters(call.tool_name, recorded)}
    return f" {quote(json.dumps(given, ensure_ascii=False, default=str))}" if given else ""


def quote(text: str) -> str:
    """Return the start of a call's arguments or result. A model's client cannot send half an emoji, so it is spelt."""
    return text[:ARGUMENTS_CHARACTERS_MAX].encode(errors="backslashreplace").decode()


def shorten_list(calls: Sequence[str]) -> list[str]:
    """Return the last calls, and how many are left out."""
    left_out = len(calls) - CALLS_MAX
    return [questions.LEFT_OUT.format(left_out), *calls[left_out:]] if left_out > 0 else list(calls)

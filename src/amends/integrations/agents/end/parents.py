"""Gives the notice and the calls of an inner agent that has ended to the run around it."""

from __future__ import annotations

import hashlib

from amends.integrations._modes import Mode
from amends.integrations.agents.base.ending import CallRecord
from amends.integrations.agents.conversation.notes import Note
from amends.integrations.agents.end.credits import find_credits
from amends.integrations.agents.state.context import InRun, RunContext
from amends.integrations.agents.state.needed_calls import list_made
from amends.producers import recorder
from amends.producers.extension import mark_as_run
from amends.schemas.attributes.contracts import CALLED_AS
from amends.schemas.contract import ALLOW, Contract, Effect
from amends.schemas.keys import CREDIT_PREFIX
from amends.tools.errors import AmendsError
from amends.tools.runner import outside_current_step


def report_to_parent(run: RunContext, outer: RunContext, *, has_succeeded: bool) -> None:
    """Tell the outer run what an inner one has done. If that has failed, only its calls without a result matter."""
    outer.notice.include(run.notice)
    turn = None if run.outer_call is None else run.outer_call.call.turn
    every = list_made(run.calls.journal) + run.children.made
    made = [each._replace(turn=turn) for each in every if has_succeeded or not each.record.succeeded]
    outer.children.made += made
    unsure = {each.started.workflow_id for each in made if not each.record.succeeded}
    if run.notice.workflow_id in unsure and run.is_child and run.root.settings.is_chat:
        run.root.names.save(Note(unsure_child=run.notice.workflow_id))


async def hand_over(run: RunContext, outer: RunContext, mode: Mode) -> None:
    """Give the calls of a run that has succeeded to its running parent, and record those that count there."""
    run.calls.index.hand_over(is_parent_running=True)
    outermost = run.settings.outermost
    if outermost is None:  # the calls of an agent with its own `protect` do not count for a parent
        return
    has_rule = outermost.succeeded is not None or outermost.keep_open is not None
    toolbox = run.toolbox
    calls = run.calls.journal.calls()
    parent_calls = outer.calls.journal.calls()
    if credits := find_credits(calls, parent_calls, toolbox.required(), toolbox.alternatives(), has_rule=has_rule):
        await mode.blocking(_record_credits, run, outer, credits)


def _record_credits(run: RunContext, outer: RunContext, credits: list[CallRecord]) -> None:
    """Record each of a sub-agent's successful calls in its parent, as a step without an effect. Blocks."""
    child = hashlib.sha256(run.workflow.id.encode()).hexdigest()[:16]
    turn = None if run.outer_call is None else run.outer_call.call.turn
    with InRun(outer):
        for number, call in enumerate(credits):
            id = f"{CREDIT_PREFIX}{child}/{number}"
            # Under the tool's own name, it could pass for a call of an undo's `agent_tool`.
            name = f"{call.tool}.by_sub_agent"
            contract = Contract(name, Effect.NONE, duplicates=ALLOW, attributes={CALLED_AS: call.tool})
            step = recorder.step(name, {}, contract=contract, tool_call_id=id, reuse=True)
            try:
                with outside_current_step(), mark_as_run(step):
                    step.succeed()
            except AmendsError as error:
                outer.calls.stop(error)
            else:
                record = CallRecord(call.tool, True, True, _effect=Effect.NONE, _step_id=id, _turn=turn)
                outer.calls.journal.add(record)._payloads = call._payloads

"""Reads recorded steps as the calls that a model has made, so that it recognises them. No I/O.

A declared tool has one step with its arguments. A tool whose code makes transactions, requests or other calls has a
step for each of those. Its own arguments are not on the ledger, so its label names it.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable

from amends.integrations.agents.conversation.differences import name_tool, quote_arguments
from amends.integrations.agents.conversation.task_calls import is_of_same_call
from amends.integrations.agents.tools.toolbox import Toolbox
from amends.producers.extension.model import read_label
from amends.schemas.attributes.calls import MADE_BY
from amends.schemas.facts import StepEvent
from amends.schemas.rules.repeats import Write


def group_by_call[Step: Write](writes: Iterable[Step]) -> list[list[Step]]:
    """Return the steps of each of the model's calls, in their order."""
    calls = []
    by_maker: dict[str, list[list[Step]]] = defaultdict(list)
    for write in writes:
        equal = by_maker[write.started.attributes.get(MADE_BY, write.started.step_id)]
        steps = next((each for each in equal if is_of_same_call(each[0].started, write.started)), [])
        if not steps:
            equal.append(steps)
            calls.append(steps)
        steps.append(write)
    return calls


def quote_call(step: StepEvent, toolbox: Toolbox) -> str:
    """Return the model's tool, with the arguments of the call that has made a step, or else with its label."""
    tool = _name_models_tool(step, toolbox)
    if MADE_BY not in step.attributes and (arguments := quote_arguments(step, toolbox)):
        return tool + arguments
    label = read_label(step)
    return tool if label in (tool, step.tool_name) else f"{tool} ({label})"


def may_quote_result(step: StepEvent, toolbox: Toolbox) -> bool:
    """Return whether the model has the tool that has made a step. What a sub-agent's tool returns may be private."""
    return toolbox.has(_name_models_tool(step, toolbox))


def _name_models_tool(step: StepEvent, toolbox: Toolbox) -> str:
    return step.attributes.get(MADE_BY, "").partition(" ")[0] or name_tool(step.tool_name, toolbox)

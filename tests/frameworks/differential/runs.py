"""Runs a scenario with and without `protect`, and describes each difference."""

from __future__ import annotations

import asyncio
import copy
import re
from contextlib import aclosing
from dataclasses import dataclass
from itertools import zip_longest

from tests.frameworks.differential import tools
from tests.frameworks.differential.normalisation import normalise
from tests.frameworks.differential.scripts import Scenario
from tests.frameworks.driver import Blueprint, Script, load_driver

from amends.schemas.facts import StepEvent, StepStatus
from amends.testing import Sandbox

_CONTEXT = 120  # characters around a difference


@dataclass(frozen=True)
class Observed:
    """What the model, the caller and the outside world saw of one run."""

    requests: list[str]
    answer: str | None
    error: str | None
    effects: list[str]
    reads: list[str]


@dataclass(frozen=True)
class Comparison:
    """`has_finished` is false if the framework cannot run the whole scenario even without amends."""

    differences: list[str]
    has_finished: bool


class _RecordingScript(Script):
    def __init__(self, framework, scenario):
        super().__init__(*copy.deepcopy(scenario.responses), scenario.answer)
        self._framework, self.received = framework, []

    def respond(self, request):
        self.received.append(normalise(self._framework, request))
        return super().respond(request)


def compare(framework: str, scenario: Scenario) -> Comparison:
    plain = _observe(framework, scenario)
    with Sandbox(contracts=tools.CONTRACTS) as sandbox:
        protected = _observe(framework, scenario, sandbox)
    differences = [
        *_compare("the model's request", plain.requests, protected.requests),
        *_compare("the read", plain.reads, protected.reads),
    ]
    # If the framework raises or gives up even without amends, the protected run is rolled back, as it should be.
    has_answered = plain.answer == scenario.answer
    if has_answered or plain.error is not None:
        differences += _compare("the caller's error", [plain.error], [protected.error])
    if has_answered:
        differences += _compare("the final answer", [plain.answer], [protected.answer])
        differences += _compare("the effect", plain.effects, protected.effects)
        differences += _check_ledger(sandbox, scenario, len(plain.effects))
    valid_calls = sum("value" in call.arguments for call in scenario.calls)
    return Comparison(differences, has_answered and len(plain.effects) + len(plain.reads) == valid_calls)


def _observe(framework, scenario, sandbox=None):
    """Run the scenario. Without a sandbox, the agent is not protected and its tools have no decorators."""
    driver, script = load_driver(framework), _RecordingScript(framework, scenario)
    build_tool = tools.build_plain_tool if sandbox is None else tools.build_declared_tool
    tools.EFFECTS.clear()
    tools.READS.clear()
    agent = driver.build(Blueprint(script, [build_tool(name) for name in scenario.tool_names]))
    if sandbox is not None:
        agent = driver.protect(agent, contracts=tools.CONTRACTS)
    answer = error = None
    try:
        answer = _run(driver, agent, scenario.entry)
    except Exception as raised:
        error = f"{type(raised).__name__}: {raised}"
    if sandbox is not None:
        sandbox.settle()
    # The calls of one response may run in any order.
    return Observed(script.received, answer, error, sorted(tools.EFFECTS), sorted(tools.READS))


def _run(driver, agent, entry):
    async def read_stream():
        async with aclosing(driver.stream(agent, "Go.", "chat")) as events:
            return "".join([text async for text in events if text is not None])

    if entry == "stream" and "streams" not in driver.lacks:
        return asyncio.run(read_stream())
    if entry == "run_sync" and "sync" not in driver.lacks:
        return driver.run_sync(agent, "Go.", "chat").text
    return asyncio.run(driver.run(agent, "Go.", "chat")).text


def _compare(what, plain, protected):
    """Return the first difference, because each request repeats the one before it."""
    for number, (one, other) in enumerate(zip_longest(plain, protected), 1):
        if one != other:
            equal = next(n for n, (a, b) in enumerate(zip_longest(str(one), f"{other} ")) if a != b)
            start = max(0, equal - _CONTEXT)
            without, with_it = (ascii(str(each)[start : start + 3 * _CONTEXT]) for each in (one, other))
            return [f"{what} {number} differs\n  without protect: {without}\n  with protect:    {with_it}"]
    return []


def _check_ledger(sandbox, scenario, effects):
    """Check that the run was protected at all, and that it gave an operator nothing to do.

    If a tool without a contract fails, amends cannot know that it only reads, so that call may have an incident.
    """
    failing = [call for call in scenario.calls if call.arguments["result"] in tools.RESULTS_OF_READS]
    excused = {call.tool for call in failing if call.tool.startswith("unclassified")}
    steps = [event for event in sandbox.events() if isinstance(event, StepEvent)]
    excused_steps = {event.step_id for event in steps if event.tool_name in excused}
    succeeded = [event for event in steps if event.status is StepStatus.SUCCEEDED]
    recorded = {event.step_id for event in succeeded if not re.search("read_|^wrapper_", event.tool_name)}
    found = {
        "workflows": [str(sandbox.phase(id)) for id in sandbox.workflows()],
        "recorded effects": len(recorded),
        "incidents": [each.kind for each in sandbox.incidents() if each.step_id not in excused_steps],
    }
    expected = {"workflows": ["SUCCEEDED"], "recorded effects": effects, "incidents": []}
    return [] if found == expected else [f"the ledger has {found}, and not {expected}"]

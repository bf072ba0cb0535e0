"""Generates scripts in which no side effect fails and none is repeated. A seed gives the same script everywhere."""

from __future__ import annotations

import random
import reprlib
from dataclasses import dataclass

from tests.frameworks.differential import tools
from tests.frameworks.driver import Call

# Several of them look like the ids that amends derives from `a`.
_ODD_IDS = ["a#1", "a#wrapper", "a#again", "a#done", "a/0", "a~2", "call~1", " ", "é 😀", 'a\n"b\\', "x" * 700]
ID_STYLES = ("unique", "unique", "odd", "odd", "constant", "position", "empty")
ANSWERS = ("Booked.", "Gebucht: Zürich 😀", "Error: is only how this answer begins.", '{"booked": true}')


@dataclass(frozen=True)
class Scenario:
    """A script, and how to run it. `entry` is the driver's method: `run`, `run_sync` or `stream`."""

    seed: int
    entry: str
    id_style: str
    responses: list[list[Call]]
    answer: str

    @property
    def calls(self):
        return [call for response in self.responses for call in response]

    @property
    def tool_names(self):
        return sorted({call.tool for call in self.calls})

    def __str__(self):
        lines = [f"seed {self.seed}: {self.entry}, {self.id_style} ids"]
        for number, response in enumerate(self.responses, 1):
            for call in response:
                arguments = ", ".join(f"{name}={reprlib.repr(value)}" for name, value in call.arguments.items())
                lines.append(f"  response {number}: {call.tool}({arguments}) with the id {reprlib.repr(call.id)}")
        return "\n".join(lines)


def generate(seed: int) -> Scenario:
    chance = random.Random(seed)
    entry, id_style = chance.choice(("run", "run_sync", "stream")), chance.choice(ID_STYLES)
    odd_ids = ["a", *chance.sample(_ODD_IDS, len(_ODD_IDS))]
    # There are few tools, so that some are called again. Not every blocking entry point can run an async tool.
    names = [_choose_tool(chance, may_be_async=entry != "run_sync") for _ in range(4)]
    responses, number, last_read = [], 0, None
    for _ in range(chance.randint(2, 4)):
        response, size = [], chance.choice((1, 1, 2, 3))
        for position in range(size):
            name = chance.choice(names)
            arguments = _choose_arguments(chance, name, number)
            if size == 1 and last_read and chance.random() < 0.5:
                (name, arguments), last_read = last_read, None
            elif size == 1 and tools.is_read(name) and chance.random() < 0.5:  # beside a write, it would be a race
                arguments["result"] = tools.STATE
                last_read = name, arguments
            ids = {"unique": f"call_{number}", "constant": "call_0", "position": f"call_{position}", "empty": ""}
            response.append(Call(name, arguments, ids.get(id_style, odd_ids[number])))
            number += 1
        responses.append(response)
    if any("value" not in call.arguments for response in responses for call in response):  # else the model gives up
        name = tools.name_tool("decorated", next(iter(tools.ARGUMENTS)), False)
        arguments = {**_choose_arguments(chance, name, number), "value": tools.ARGUMENTS[name.split("_")[1]][1][0]}
        responses.append([Call(name, arguments, f"call_{number}")])
    return Scenario(seed, entry, id_style, responses, chance.choice(ANSWERS))


def _choose_tool(chance, *, may_be_async):
    kind = chance.choice((*tools.WRITING_KINDS, "decorated", "named", *tools.READING_KINDS))
    return tools.name_tool(kind, chance.choice(list(tools.ARGUMENTS)), chance.random() < 0.4 and may_be_async)


def _choose_arguments(chance, name, number):
    results = tools.RESULTS_OF_READS if tools.is_read(name) and chance.random() < 0.5 else tools.RESULTS
    arguments = {"number": number, "result": chance.choice(list(results))}
    if chance.random() < 0.95:  # a call without it is invalid, which is no failure if the model goes on
        arguments["value"] = chance.choice(tools.ARGUMENTS[name.split("_")[1]][1])
    return arguments | ({"note": "given"} if chance.random() < 0.3 else {})

"""Times one agent with a bare, a decorated and a protected tool, in turns. Runs as a process and prints JSON."""

from __future__ import annotations

import itertools
import json
import statistics
import sys
import time
from collections.abc import Callable
from typing import Any

from langchain.agents import create_agent
from langchain.agents.middleware import wrap_tool_call
from langchain_core.messages import ToolMessage

from amends.integrations.langchain import protect
from amends.producers import workflow
from amends.tools import compensable, contract
from bench.protect.model import ScriptedModel, Turn
from bench.report import Figures
from bench.tools import LANE
from bench.workload.service import RESULT

CALLS = 10
WARM_ROUNDS = 2
SIDES = ("bare", "decorated", "protected")


def plain(number: int) -> dict[str, object]:
    """Return 1 KB."""
    return {"id": f"r-{number}", "data": RESULT}


@compensable("decorated")
def decorated(number: int) -> dict[str, object]:
    """Return 1 KB."""
    return plain(number)


by_name = contract("plain", effect="compensable")


@decorated.undo(arguments={"id": "output.id"}, idempotency="natural", commutes=True, lane=LANE)
def undo_decorated(id: str) -> None:
    """Never runs, because every workflow succeeds."""


@by_name.undo(arguments={"id": "output.id"}, idempotency="natural", commutes=True, lane=LANE)
def undo_plain(id: str) -> None:
    """Never runs, because every workflow succeeds."""


def timed_agent(tool: Any, samples_ms: list[float]) -> Any:
    """Return an agent that calls `tool` `CALLS` times in each run, and appends each call's duration to `samples_ms`."""
    numbers = itertools.cycle(range(CALLS + 1))

    def decide(_: ToolMessage | None) -> Turn:
        number = next(numbers)
        return (tool.__name__, {"number": number}) if number < CALLS else "Done."

    @wrap_tool_call
    def stopwatch(request: Any, handler: Callable[[Any], Any]) -> Any:
        began = time.perf_counter()
        result = handler(request)
        samples_ms.append((time.perf_counter() - began) * 1_000)
        if result.status == "error":
            raise RuntimeError(result.text)
        return result

    return create_agent(ScriptedModel(decide=decide), [tool], middleware=[stopwatch])


def measure(seconds: float) -> Figures:
    """Return each side's median call and run, and the ratios. The order of the sides changes in every round."""
    calls_ms: dict[str, list[float]] = {side: [] for side in SIDES}
    runs_ms: dict[str, list[float]] = {side: [] for side in SIDES}
    agents = {
        "bare": timed_agent(plain, calls_ms["bare"]),
        "decorated": timed_agent(decorated, calls_ms["decorated"]),
        "protected": protect(timed_agent(plain, calls_ms["protected"]), contracts=[by_name]),
    }
    orders = itertools.cycle(itertools.permutations(SIDES))
    workflows = itertools.count()

    def one_round() -> None:
        for side in next(orders):
            began = time.perf_counter()
            if side == "decorated":
                with workflow(f"decorated-{next(workflows)}"):
                    agents[side].invoke({"messages": "Go."})
            else:
                agents[side].invoke({"messages": "Go."})
            runs_ms[side].append((time.perf_counter() - began) * 1_000)

    for _ in range(WARM_ROUNDS):
        one_round()
    for samples in (*calls_ms.values(), *runs_ms.values()):
        samples.clear()
    until = time.monotonic() + seconds
    while not runs_ms["bare"] or time.monotonic() < until:
        one_round()
    call = {side: statistics.median(calls_ms[side]) for side in SIDES}
    run = {side: statistics.median(runs_ms[side]) for side in SIDES}
    return {
        "samples": len(calls_ms["protected"]),
        "call_p50_ms": call,
        "run_p50_ms": run,
        "call_ratio": (call["protected"] - call["bare"]) / (call["decorated"] - call["bare"]),
        "run_ratio": run["protected"] / run["decorated"],
    }


if __name__ == "__main__":
    print(json.dumps(measure(float(sys.argv[1]))))

"""The load generator. At its end, it prints a JSON list with the `Attempt` of each workflow."""

from __future__ import annotations

import argparse
import asyncio
import json
import random
import time

import uvloop

from amends.common.monitoring.gc_tuning import tune_garbage_collector
from amends.integrations import answering
from amends.integrations.tool_loop import protect
from amends.producers import Outcome, Succeeded, workflow
from amends.tools import AmendsError
from bench.agent import Load
from bench.overload.books import JOB, Attempt
from bench.overload.tools import reserve


class PlannedError(Exception):
    """What a failing workflow raises after its last step."""


class RecordedLoad(Load):
    """Runs plain workflows, or chat turns that each have a new thread. It never retries one."""

    def __init__(self, name: str, *, is_chat: bool) -> None:
        super().__init__(name, JOB)
        self.attempts: list[Attempt] = []
        self._tools = protect({"reserve": reserve}, chat=True)
        self._run = self._run_turn if is_chat else self._run_workflow

    async def one(self, number: int) -> None:
        id, began = f"{self.name}-{number}", time.monotonic()
        try:
            outcome = await self._run(id, JOB.fails(number))
        except (AmendsError, PlannedError) as error:
            self.attempts.append(Attempt(id, began, time.monotonic(), type(error).__name__))
            await asyncio.sleep(0.1)  # a closed loop would otherwise spin on immediate refusals
        else:
            self.attempts.append(Attempt(id, began, time.monotonic(), is_confirmed=isinstance(outcome, Succeeded)))

    async def _run_workflow(self, id: str, fails: bool) -> Outcome | None:
        async with workflow(id, agent="bench") as scope:
            for seat in range(JOB.steps):
                await reserve(id, seat)
            if fails:
                raise PlannedError
        return scope.outcome

    async def _run_turn(self, id: str, fails: bool) -> Outcome | None:
        with answering(id):
            async with self._tools.task(thread=id) as task:
                for seat in range(JOB.steps):
                    await task.call_tools_async([("reserve", {"workflow": id, "seat": seat}, str(seat))])
                if fails:
                    raise PlannedError
                task.finish("They are reserved.")
        return task.run.outcome


async def run(name: str, load: str, seconds: float, chat: bool) -> None:
    recorded = RecordedLoad(name, is_chat=chat)
    tune_garbage_collector()  # as the performance page advises for an agent with many workflows
    print("offering", flush=True)
    until = time.monotonic() + seconds
    if load.endswith("/s"):
        await recorded.open_loop(float(load.removesuffix("/s")), until, random.Random(1))
    else:
        await recorded.closed_loop(int(load), until)
    print(json.dumps(recorded.attempts), flush=True)


if __name__ == "__main__":
    parser = argparse.ArgumentParser()
    parser.add_argument("name")
    parser.add_argument("load", help="a number of workflows in flight, or a rate such as 200/s")
    parser.add_argument("seconds", type=float)
    parser.add_argument("--chat", action="store_true")
    with asyncio.Runner(loop_factory=uvloop.new_event_loop) as runner:
        runner.run(run(**vars(parser.parse_args())))

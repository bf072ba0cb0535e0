"""An agent process for chaos runs: `python -m tests.chaos.agents SEED NAME AGENTS`.

Each agent is an asyncio task that runs workflows until SIGTERM and prints when each starts and how it ends.

The seed and the workflow id determine which services an agent calls, in which order, and how it ends. It may succeed,
be refused, raise, be cancelled (so that its lease expires), or swallow its calls' errors and report success anyway.
Some agents first roll back to a savepoint and continue. Some end with an irreversible call. Some hand a child workflow
to an agent in another process, whose outcome is independent of theirs.
"""

from __future__ import annotations

import asyncio
import random
import signal
import sys
from dataclasses import dataclass
from enum import StrEnum

from tests.chaos.handover import CHILD, hand_over, parent_of, serve_handovers
from tests.chaos.tools import TOOLS, Refused, Unavailable, final, last

from amends.producers import workflow
from amends.tools.errors import AmendsError

LEASE = "4s"
SAVEPOINT = "begun"
SUCCEEDED = "Succeeded"


class Ending(StrEnum):
    """How an agent ends if no fault hits it."""

    WELL = "succeeds"
    REFUSED = "is refused at its last call"
    BREAKS = "breaks"
    CANCELLED = "is cancelled"
    CLAIMS = "claims success whatever happened"


ENDINGS = {Ending.WELL: 40, Ending.REFUSED: 25, Ending.BREAKS: 10, Ending.CANCELLED: 10, Ending.CLAIMS: 15}


class ChildFailed(Exception):  # noqa: N818 - named after the condition
    """The child workflow did not complete its task."""


class AgentBug(Exception):  # noqa: N818 - named after the condition
    """A simulated bug in the agent."""


@dataclass(frozen=True, slots=True)
class AgentPlan:
    """What an agent is going to do."""

    kinds: tuple[str, ...]
    ending: Ending
    timeout_ms: int | None
    undone_from: int | None = None  # the agent takes a savepoint before this call, and later rolls back to it
    is_final: bool = False  # the agent makes an irreversible call
    child_before: int | None = None  # the agent hands a child to another process before this call


def plan_of(seed: int, name: str) -> AgentPlan:
    rng = random.Random(f"{seed} {name}")
    kinds: list[str] = rng.sample(("keyed", "natural", "plain"), rng.choice((1, 2, 2, 3, 3)))
    if rng.random() < 0.2:
        kinds.insert(rng.randint(0, len(kinds)), "blind")
    ending = rng.choices(tuple(ENDINGS), tuple(ENDINGS.values()))[0]
    timeout_ms = rng.choice((None, None, None, 400))
    undone_from = rng.randrange(len(kinds)) if rng.random() < 0.2 else None
    is_final = rng.random() < 0.15
    if rng.random() < 0.25:
        kinds.insert(rng.randint(0, len(kinds)), "record")
    child_before = rng.randrange(len(kinds)) if rng.random() < 0.2 and parent_of(name) is None else None
    return AgentPlan(tuple(kinds), ending, timeout_ms, undone_from, is_final, child_before)


async def act(name: str, plan: AgentPlan, rng: random.Random, scope: workflow, own: str) -> None:
    """Make the calls, inside the scope, in the process `own`."""
    built_on = ""
    for number, kind in enumerate(plan.kinds):
        if number == plan.undone_from:
            await scope.savepoint_async(SAVEPOINT)
        if number == plan.child_before:
            await run_child(name + CHILD, plan, rng, scope, own)
        tool = TOOLS[kind]
        call = tool.options(timeout=None if plan.timeout_ms is None else f"{plan.timeout_ms}ms")
        try:
            built_on = await call(name, built_on)
        except (OSError, Unavailable):  # a TimeoutError is an OSError
            if plan.ending is not Ending.CLAIMS:
                raise
        await asyncio.sleep(rng.uniform(0, 0.5))
    if plan.undone_from is not None:
        await scope.undo_to_async(SAVEPOINT, reason="it changed its mind", within="20s")
    if plan.is_final:
        await final(name)
    if plan.ending is Ending.BREAKS:
        raise AgentBug(name)
    if plan.ending is Ending.CANCELLED:
        raise asyncio.CancelledError
    await last(name, plan.ending is Ending.REFUSED)


async def run_child(child: str, plan: AgentPlan, rng: random.Random, scope: workflow, own: str) -> None:
    """Run a child in another process. Raises ChildFailed or OSError, unless the plan swallows errors."""
    try:
        agent_report = await hand_over(child, await scope.reference_async(), own, rng)
        if agent_report != SUCCEEDED:
            raise ChildFailed(agent_report)
    except (OSError, ChildFailed):
        if plan.ending is not Ending.CLAIMS:
            raise


async def run(seed: int, name: str, own: str, reference: str | None = None) -> str:
    """Run one workflow in the process `own`, as a child if there is a reference.

    Return the outcome that the agent saw.
    """
    rng = random.Random(f"{seed} {name} pace")
    try:
        async with workflow(name, agent="chaos", lease=LEASE, parent=reference) as scope:
            await act(name, plan_of(seed, name), rng, scope, own)
        return type(scope.outcome).__name__
    except asyncio.CancelledError:
        return "cancelled"
    except (Refused, AgentBug, ChildFailed, Unavailable, OSError) as failed:
        return f"failed {type(failed).__name__}"
    except AmendsError as error:
        return f"told {type(error).__name__}"


async def run_and_report(seed: int, name: str, own: str, reference: str | None = None) -> str:
    """Call `run`, and print the workflow's start and outcome."""
    print(f"{name} begins", flush=True)
    agent_report = await run(seed, name, own, reference)
    print(f"{name} {agent_report}", flush=True)
    return agent_report


async def agent(seed: int, name: str, own: str, stop: asyncio.Event) -> None:
    count = 0
    while not stop.is_set():
        count += 1
        workflow_id = f"{name}-{count}"
        await run_and_report(seed, workflow_id, own)
        await asyncio.sleep(random.Random(f"{seed} {workflow_id} rest").uniform(0.2, 2.0))


async def main(seed: int, name: str, agents: int) -> None:
    stop = asyncio.Event()
    asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, stop.set)
    async with serve_handovers(name, lambda child, reference: run_and_report(seed, child, name, reference)):
        await asyncio.gather(*(agent(seed, f"{name}-{number}", name, stop) for number in range(agents)))


if __name__ == "__main__":
    asyncio.run(main(int(sys.argv[1]), sys.argv[2], int(sys.argv[3])))

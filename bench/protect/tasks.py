"""Runs scripted tasks with and without `protect`, and counts leftover effects and model calls."""

from __future__ import annotations

import json
from collections.abc import Generator, Mapping
from contextlib import suppress
from dataclasses import dataclass, field, replace
from typing import Any

from langchain.agents import create_agent
from langchain_core.messages import ToolMessage

from amends.integrations.langchain import protect
from amends.testing import AgentKilled, Sandbox
from amends.tools import Absent, NotUndone, Present, Step, contract
from bench.protect.model import ScriptedModel, Turn, show_errors
from bench.protect.world import ALWAYS, Disruption, Refused, World, tool_name
from bench.report import Figures

SIDES = ("plain", "cancelling", "protected")
ATTEMPTS = 2
REQUEST = {"messages": "Book my trip to Rome."}
Script = Generator[Turn, ToolMessage]


@dataclass(frozen=True, slots=True)
class Task:
    """`needs` lists what the trip needs, in order. Each need names the kinds of booking that meet it."""

    name: str
    disruptions: Mapping[str, tuple[Disruption, int]] = field(default_factory=dict[str, tuple[Disruption, int]])
    needs: tuple[tuple[str, ...], ...] = (("flight",), ("hotel",), ("car", "taxi"))


NO_RIDE: Mapping[str, tuple[Disruption, int]] = {"car": ("refused", ALWAYS), "taxi": ("refused", ALWAYS)}
TASKS = (
    Task("Nothing goes wrong"),
    Task("The hotel refuses once", {"hotel": ("refused", 1)}),
    Task("The hotel's request is lost", {"hotel": ("lost request", 1)}),
    Task("The hotel's answer is lost", {"hotel": ("lost answer", 1)}),
    Task("No car, but a taxi", {"car": ("refused", ALWAYS)}),
    Task("No car and no taxi", NO_RIDE),
    Task("The flight's answer is lost; no hotel", {"flight": ("lost answer", 1), "hotel": ("refused", ALWAYS)}),
    Task("No car or taxi; cancelling fails twice", {**NO_RIDE, "cancel": ("refused", 2)}),
    Task("The agent is killed in the hotel call", {"hotel": ("killed", 1)}),
    Task("An email is sent; no car or taxi", NO_RIDE, (("flight",), ("mail",), ("car", "taxi"))),
)


def script(task: Task, *, cancels: bool) -> Script:
    """Try each way to meet a need twice. If none works, cancel the known bookings if `cancels`, and apologise."""
    booked = []
    for need in task.needs:
        for kind in (kind for kind in need for _ in range(ATTEMPTS)):
            result = yield tool_name(kind), {"city": "Rome"}
            if result.status != "error":
                if cancels and kind != "mail":
                    booked.append(json.loads(result.text)["id"])
                break
        else:
            for booking in reversed(booked):
                for _ in range(ATTEMPTS):
                    if (yield "cancel", {"booking": booking}).status != "error":
                        break
            yield "Sorry, I could not book the trip."
            return
    yield "The trip is booked."


def contracts(world: World) -> list[Any]:
    bookings = contract(
        "book_*", effect="compensable", refused_by=(Refused,), key_argument="reference", idempotency="neither"
    )

    @bookings.undo(arguments={"booking": "output.id"}, idempotency="natural", commutes=True)
    def cancel(booking: str) -> NotUndone | None:
        try:
            world.cancel(booking)
        except Refused as refused:
            return NotUndone(str(refused))
        return None

    @bookings.probe(settles_in="500ms")
    def find(step: Step) -> Present | Absent:
        found = world.find(step.key)
        return Absent() if found is None else Present(output={"id": found}, evidence=step.key)

    return [bookings, contract("send_mail", effect="irreversible")]


def run_task(task: Task, side: str) -> Figures:
    """Return whether the trip was booked, the effects that no booked trip needs, and the number of model calls."""
    kills = [kind for kind, (disruption, _) in task.disruptions.items() if disruption == "killed"]
    if side == "protected" and kills:  # the sandbox kills instead, so that nothing more reaches the ledger
        task = replace(task, disruptions={kind: how for kind, how in task.disruptions.items() if kind not in kills})
    world = World(task.disruptions)
    turns = script(task, cancels=side == "cancelling")
    model = ScriptedModel(decide=lambda result: next(turns) if result is None else turns.send(result))
    tools = [world.tool(kind) for need in task.needs for kind in need]
    agent = create_agent(model, [*tools, *([world.cancel] if side == "cancelling" else [])], middleware=[show_errors])
    if side == "protected":
        alternatives = {tool_name(first): [tool_name(kind) for kind in rest] for first, *rest in task.needs if rest}
        protected = protect(
            agent, contracts=contracts(world), retries=1, alternatives=alternatives, on_rollback="return"
        )
        with Sandbox() as sandbox:
            for kind in kills:
                sandbox.kill_in(tool_name(kind))
            with suppress(AgentKilled):
                protected.invoke(REQUEST)
            sandbox.settle()
    else:
        with suppress(AgentKilled):
            agent.invoke(REQUEST)
    in_effect = world.list_in_effect()
    booked = all(any(kind in in_effect for kind in need) for need in task.needs)
    return {"booked": booked, "leftover": len(in_effect) - (len(task.needs) if booked else 0), "calls": model.calls}


def measure() -> Figures:
    return {task.name: {side: run_task(task, side) for side in SIDES} for task in TASKS}

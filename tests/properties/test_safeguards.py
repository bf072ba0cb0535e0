"""Random workflows that combine the safeguards with covers, children, savepoints, faults and operators."""

from __future__ import annotations

import random
from contextlib import suppress
from typing import Any

import pytest

from amends.processors.planning.compensation_plan import plan
from amends.processors.state_machine.partition import Partition
from amends.producers import workflow
from amends.schemas.policy import Policy
from amends.testing import Sandbox
from amends.tools import AmendsError, NotUndone, compensable, irreversible, reversible

DECISIONS = ("retry", "mark-undone", "accept-loss", "undo-anyway", "mark-absent")


class World:
    """A service with one tool for each safeguard. The undos of the tools in `broken` are rejected."""

    def __init__(self, rng: random.Random) -> None:
        self.rng, self.broken, self.refunds = rng, set[str](), list[str]()
        self.titles, self.orders, self.made = dict[str, str](), dict[str, str](), ["folder-000000"]

        @compensable("x.folder")
        def folder(name: str, inside: str) -> dict[str, Any]:
            return self.make("folder")

        @folder.undo(
            arguments={"id": "output.id"},
            idempotency="natural",
            commutes=True,
            deletes_data=True,
            covers=["x.put", "x.title"],
            agent_tool="x.drop",
        )
        def unfolder(id: str) -> NotUndone | None:
            return self.answer("folder")

        @compensable("x.put")
        def put(name: str, inside: str, source: str) -> dict[str, Any]:
            return self.make("file")

        @put.undo(arguments={"id": "output.id"}, deletes_data=True)
        def remove(id: str) -> NotUndone | None:
            return self.answer("put")

        @irreversible("x.drop")
        def drop(id: str) -> None: ...

        @compensable("x.trash", destroys_data=True)
        def trash(name: str, inside: str) -> dict[str, Any]:
            return self.make("trash")

        @trash.undo(arguments={"id": "output.id"})
        def untrash(id: str) -> NotUndone | None:
            return self.answer("trash")

        @reversible("x.title", resources=["input.inside"])
        def title(name: str, inside: str) -> None:
            self.titles[inside] = name

        @title.capture
        def read(inside: str) -> str:
            return self.titles.get(inside, "")

        @title.restore(arguments={"inside": "input.inside", "name": "captured"}, deletes_data=rng.random() < 0.5)
        def retitle(inside: str, name: str) -> NotUndone | None:
            return self.answer("title") or self.titles.update({inside: name})

        @compensable("x.order", existed_when=rng.choice(["", "output.created == `false`"]))
        def order(name: str, cart: str) -> dict[str, Any]:
            is_new = cart not in self.orders
            return {"id": self.orders.setdefault(cart, f"order-{len(self.orders):06}"), "created": is_new}

        @order.undo(arguments={"id": "output.id"})
        def refund(id: str) -> NotUndone | None:
            return self.answer("order") or self.refunds.append(id)

        self.tools = [
            (folder, lambda name: folder(name, self.any())),
            (put, lambda name: put(name, self.any(), self.any())),
            (put, lambda name: put(name, self.any(), self.any())),
            (drop, lambda name: drop(self.any())),
            (trash, lambda name: trash(name, self.any())),
            (title, lambda name: title(name, self.any())),
            (title, lambda name: title(name, self.any())),
            (order, lambda name: order(name, rng.choice("ab"))),
        ]

    def make(self, kind: str) -> dict[str, Any]:
        self.made.append(f"{kind}-{len(self.made):06}")
        return {"id": self.made[-1]}

    def any(self) -> str:
        return self.rng.choice(self.made[-3:])

    def answer(self, tool: str) -> NotUndone | None:
        return NotUndone("rejected", retryable=False) if tool in self.broken else None


def act(sandbox: Sandbox, world: World, scope: Any, depth: int = 0) -> None:
    rng = world.rng
    scope.savepoint("point")
    for _ in range(rng.randint(2, 4 if depth else 8)):
        name, chance = f"n{rng.random():.6f}", rng.random()
        if chance < 0.08 and depth < 2:
            with workflow(name) as child:
                act(sandbox, world, child, depth + 1)
        elif chance < 0.14:
            scope.undo_to("point")
        elif chance < 0.2:
            world.titles[world.any()] = "another writer's"
        else:
            tool, call = rng.choice(world.tools)
            if chance > 0.9:
                rng.choice([sandbox.lose_answer, sandbox.lose_request])(tool)
            with suppress(TimeoutError):
                call(name)
            sandbox.clear_faults()


def check_restores(sandbox: Sandbox) -> None:
    """A processor that is restored before every event has the same state and plans as one that never stops."""
    processor = sandbox._parts.processor
    config = processor._partition._config
    live, stored = Partition(0, config), dict[bytes, bytes | None]()
    for record in processor.records():
        stored.update(live.changes())
        restored = Partition(0, config)
        for key, value in stored.items():
            restored.restore(key, value)
        restored.restored(live.applied_to)
        found = []
        for partition in (live, restored):
            partition.apply_record(record)
            held = partition.workflow(record.event.workflow_id)
            assert held is not None
            made = plan(held, record.offset, record.appended_at_ms)
            found.append((held.header, held.steps, made.commands, made.children))
        assert found[0] == found[1]
        live.outputs(record.appended_at_ms)


@pytest.mark.parametrize("seed", range(20))
def test_every_rollback_ends_or_has_an_incident_and_refunds_nothing_twice(seed: int) -> None:
    rng = random.Random(seed)
    world = World(rng)
    world.broken = {tool for tool in ("folder", "put", "trash", "title", "order") if rng.random() < 0.2}
    policy = Policy(around_waiting=rng.choice(["go_on", "go_on", "halt"]), parallel_undos=rng.random() < 0.8)
    with Sandbox() as sandbox:
        with suppress(AmendsError), sandbox.failing_workflow(policy=policy) as scope:
            act(sandbox, world, scope)
        assert len(set(world.refunds)) == len(world.refunds) or len(sandbox.workflows()) > 1
        world.broken.clear()
        for _ in range(400):
            if not (incidents := sandbox.incidents()):
                break
            with suppress(ValueError):  # the decision does not apply to this incident
                sandbox.decide(rng.choice(incidents), rng.choice(DECISIONS))
        assert sandbox.phase() in ("COMPENSATED", "CLOSED_WITH_LOSS")
        check_restores(sandbox)

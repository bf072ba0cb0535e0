"""Agents and tasks that act on the same things without seeing each other's calls."""

import asyncio
from contextlib import suppress

import pytest
from tests.support.fake_framework import Agent, Ask

from amends.integrations import EarlierTaskOpen, RolledBack
from amends.integrations.agents.conversation import earlier_tasks
from amends.integrations.tool_loop import protect
from amends.testing import Sandbox
from amends.tools import contract


@pytest.fixture
def box():
    with Sandbox() as sandbox:
        yield sandbox


class Shop:
    """Charges cards. Each of its sub-agents makes one charge, and then succeeds unless it is told to crash."""

    def __init__(self, *, is_separate, agent_tool=""):
        self.charges, self.made, self.is_separate = {}, 0, is_separate
        charges = contract("charge", effect="compensable")

        @charges.undo(arguments={"id": "output.id"}, agent_tool=agent_tool)
        def refund(id: int) -> None:
            del self.charges[id]

        self.contracts = [charges, contract("delegate", effect="none"), contract("wait", effect="none")]
        self.agent = Agent(self.charge, self.delegate, contracts=self.contracts)

    def charge(self, cents: int) -> dict:
        self.made += 1
        self.charges[self.made] = cents
        return {"id": self.made}

    async def delegate(self, amounts: list[int], crashes: bool = False) -> None:
        together = asyncio.Barrier(len(amounts))

        async def wait() -> None:
            await together.wait()

        async def run(cents: int, crashes: bool) -> None:
            inner = Agent(self.charge, wait, contracts=self.contracts)
            if not self.is_separate:
                inner.protection = self.agent.protection.for_child()
            with suppress(ZeroDivisionError):
                asks = Ask("charge", {"cents": cents}), Ask("wait")
                await inner.ainvoke(*asks, *[lambda: 1 / 0] * crashes)

        await asyncio.gather(*(run(cents, crashes and not number) for number, cents in enumerate(amounts)))


def delegate(*amounts, **options):
    return Ask("delegate", {"amounts": list(amounts), **options})


@pytest.mark.parametrize(
    ("is_separate", "asks"),
    [
        (False, [delegate(5, 5)]),
        (True, [delegate(5), delegate(5)]),
        (True, [delegate(5), Ask("charge", {"cents": 5})]),
        (True, [Ask("charge", {"cents": 5}), delegate(5)]),
    ],
    ids=["concurrent", "separate", "parent_last", "parent_first"],
)
def test_an_equal_charge_by_two_agents_is_reported_and_both_are_undone(box, caplog, is_separate, asks):
    shop = Shop(is_separate=is_separate)
    with pytest.raises(ZeroDivisionError):
        asyncio.run(shop.agent.ainvoke(*asks, lambda: 1 / 0))
    box.settle()
    assert (shop.made, shop.charges, box.incidents()) == (2, {}, [])
    assert caplog.text.count("have both called charge") == 1


@pytest.mark.parametrize("is_separate", [False, True])
def test_different_charges_and_one_that_was_undone_are_not_reported(box, caplog, is_separate):
    shop = Shop(is_separate=is_separate)
    asyncio.run(shop.agent.ainvoke(delegate(5, 5, 7, crashes=True)))
    assert (sorted(shop.charges.values()), "have both called" in caplog.text) == ([5, 7], False)


@pytest.mark.parametrize("kind", ["plain", "with an agent_tool", "separate"])
def test_an_equal_charge_by_concurrent_sub_agents_is_reported_after_one_of_them_was_paused(box, caplog, kind):
    shop = Shop(is_separate=False, agent_tool="refund" if kind == "with an agent_tool" else "")

    async def delegate(is_resumed: bool) -> None:
        together = asyncio.Barrier(2)

        async def wait() -> None:
            await together.wait()

        async def run(name: str) -> None:
            inner = Agent(shop.charge, wait, contracts=shop.contracts)
            if kind != "separate":
                inner.protection = agent.protection.for_child()
            asks = [] if is_resumed else [Ask("charge", {"cents": 5}), Ask("wait")]
            if name == "paused" and not is_resumed:
                asks.append(lambda: inner.protection.current().pause("a question"))
            await inner.ainvoke(*asks, workflow_id=name, resuming=is_resumed)

        await asyncio.gather(*map(run, ["paused"] if is_resumed else ["paused", "finished"]))

    agent = Agent(shop.charge, delegate, contracts=shop.contracts)
    first = Ask("delegate", {"is_resumed": False}), lambda: agent.protection.current().pause("a question")
    asyncio.run(agent.ainvoke(*first, workflow_id="task"))
    assert "have both called" not in caplog.text
    asyncio.run(agent.ainvoke(Ask("delegate", {"is_resumed": True}), workflow_id="task", resuming=True))
    assert (shop.made, caplog.text.count("have both called charge")) == (2, 1)


class Desk:
    """Holds seats. Releasing a seat also takes back its upgrade."""

    def __init__(self):
        self.seats = {}
        holds = contract("hold", effect="compensable")

        @holds.undo(arguments={"seat": "input.seat"})
        def release(seat: str) -> None:
            self.seats.pop(seat, None)

        self.tools = protect([self.hold, self.upgrade], contracts=[holds, contract("upgrade", effect="irreversible")])

    def hold(self, seat: str) -> None:
        self.seats[seat] = "held"

    def upgrade(self, place: str) -> None:
        self.seats[place] = "upgraded"

    def run(self, tool, **arguments):
        with self.tools.task(thread="chat") as task:
            task.call_tools([(tool, arguments, "call_2")])
            task.finish("Done.")


@pytest.mark.parametrize("where", ["here", "elsewhere"])
def test_a_new_task_cannot_do_what_a_running_tasks_rollback_would_revert(box, monkeypatch, where):
    desk = Desk()
    with pytest.raises(RolledBack), desk.tools.task(thread="chat") as first:  # noqa: PT012
        first.call_tools([("hold", {"seat": "1A"}, "call_1")])
        if where == "elsewhere":
            monkeypatch.setattr(earlier_tasks, "_running", {})
        desk.run("hold", seat="2B")
        with pytest.raises(EarlierTaskOpen, match="running task"):
            desk.run("hold", seat="1A")
    desk.run("hold", seat="1A")
    box.advance("2m")
    assert sorted(desk.seats) == ["1A", "2B"]


def test_a_call_of_a_task_that_has_succeeded_in_the_meantime_is_not_repeated(box):
    desk = Desk()
    first = desk.tools.task(thread="chat").__enter__()
    first.call_tools([("hold", {"seat": "1A"}, "call_1")])
    with pytest.raises(EarlierTaskOpen, match="Don't send it") as raised, desk.tools.task(thread="chat") as second:  # noqa: PT012
        second.call_tools([("hold", {"seat": "2B"}, "call_2")])
        first.finish("Done.")
        first.__exit__(None, None, None)
        second.call_tools([("hold", {"seat": "1A"}, "call_3")])
    box.advance("2m")
    assert (sorted(desk.seats), raised.value.retry_safe) == (["1A"], False)


@pytest.mark.parametrize(("place", "warnings"), [("1A", 1), ("2B", 0)])
def test_another_tools_call_on_the_target_of_a_paused_tasks_undo_is_reported(box, caplog, place, warnings):
    desk = Desk()
    with desk.tools.task(thread="chat") as first:
        first.call_tools([("hold", {"seat": "1A"}, "call_1")])
        first.pause()
    desk.run("upgrade", place=place)
    assert caplog.text.count("could revert this call too") == warnings


def test_a_call_that_an_older_task_could_repeat_unchecked_is_reported_once(box, caplog):
    desk = Desk()
    desk.run("hold", seat="3C")
    with desk.tools.task(thread="chat") as first:
        first.call_tools([("hold", {"seat": "1A"}, "call_1")])
        first.pause()
    assert "is unfinished" not in caplog.text
    with desk.tools.task(thread="chat") as second:
        second.call_tools(
            [("hold", {"seat": "2A"}, "a"), ("hold", {"seat": "2B"}, "b"), ("upgrade", {"place": "2B"}, "c")]
        )
        second.finish("Done.")
    assert caplog.text.count("is unfinished") == 1
    assert f"hold is called while the thread's task {first.run.workflow_id!r} is unfinished" in caplog.text


def test_the_warning_of_an_unfinished_task_does_not_hide_that_of_a_shared_target(box, caplog):
    desk = Desk()
    with desk.tools.task(thread="chat") as first:
        first.call_tools([("hold", {"seat": "1A"}, "call_1")])
        first.pause()

    def clean(seat: str) -> None:
        pass

    cleans = contract("clean", effect="compensable")
    cleans.undo(arguments={"seat": "input.seat"})(lambda seat: None)
    with protect([clean], contracts=[cleans]).task(thread="chat") as second:
        second.call_tools([("clean", {"seat": "2B"}, "a"), ("clean", {"seat": "1A"}, "b")])
        second.finish("Done.")
    assert (caplog.text.count("is unfinished"), caplog.text.count("could revert this call too")) == (1, 1)

"""An agent that a tool starts is undone with its task, but one that has merely inherited the tool's context is not."""

import asyncio
from contextlib import nullcontext, suppress
from contextvars import copy_context

import pytest

from amends.integrations import RolledBack, answering
from amends.integrations.tool_loop import protect
from amends.producers import workflow
from amends.testing import Sandbox
from amends.tools import contract


class Office:
    """Ada's agent calls `remind`, whose context a scheduler keeps, or `delegate`, which starts Bob's agent."""

    def __init__(self):
        self.booked = []
        self.may_begin = asyncio.Event()
        books = contract("book", effect="compensable")
        books.undo(arguments={"id": "output.id"})(lambda id: self.booked.remove(id))
        self.contracts = [books, contract("remind", effect="none"), contract("delegate", effect="none")]

    async def book(self, item: str) -> dict:
        self.booked.append(item)
        return {"id": item}

    async def remind(self) -> None:
        self.timer_context = copy_context()

    async def delegate(self) -> None:
        self.delegated = asyncio.create_task(self.run_bob_later())

    def task(self, thread):
        return protect([self.book, self.remind, self.delegate], contracts=self.contracts).task(thread=thread)

    async def run_bob(self, thread="bob"):
        async with self.task(thread) as task:
            await task.call_tools_async([("book", {"item": "lunch"}, "1")])
            task.finish("Booked.")

    async def run_bob_later(self):
        await self.may_begin.wait()
        await self.run_bob()

    async def fire_timer(self, job):
        await asyncio.create_task(job, context=self.timer_context.copy())


@pytest.fixture
def box():
    with Sandbox() as sandbox:
        yield sandbox
        assert sandbox.incidents() == []


@pytest.fixture
def office(box):
    return Office()


@pytest.mark.parametrize("has_turn", [False, True])
@pytest.mark.parametrize("fails", [False, True])
async def test_scheduled_agents_run_on_their_own_during_and_after_the_task_that_set_the_timer(
    box, office, fails, has_turn
):
    with suppress(KeyError, RolledBack), answering("message") if has_turn else nullcontext():
        async with office.task("ada") as task:
            await task.call_tools_async([("remind", {}, "1")])
            await office.fire_timer(office.run_bob())
            if fails:
                raise KeyError
            task.finish("Done.")
    await office.fire_timer(office.run_bob())
    box.settle()
    assert office.booked == ["lunch", "lunch"]


async def test_a_scheduled_agent_stays_in_the_workflow_that_its_job_opens(box, office):
    async def job():
        async with workflow("job"):
            await office.run_bob(thread=None)
            assert office.booked == ["lunch"]
            raise KeyError

    async with office.task("ada") as task:
        await task.call_tools_async([("remind", {}, "1")])
        task.finish("Done.")
    with pytest.raises(KeyError):
        await office.fire_timer(job())
    box.settle()
    assert office.booked == []


async def test_an_agent_that_a_tool_has_left_running_is_undone_with_the_task(box, office):
    with suppress(KeyError, RolledBack):
        async with office.task("ada") as task:
            await task.call_tools_async([("delegate", {}, "1")])
            office.may_begin.set()
            await office.delegated
            while_open = list(office.booked)
            raise KeyError
    box.settle()
    assert (while_open, office.booked) == (["lunch"], [])

"""A new task and the earlier tasks of its thread, on every framework.

Each task writes the same itinerary, so a late undo of the first task erases the second one's work.
"""

import asyncio
import signal
import subprocess
import sys
import threading
import uuid
from contextlib import aclosing, suppress

import pytest
from tests.frameworks.driver import selected_frameworks
from tests.frameworks.servers import ROOT
from tests.frameworks.trips import Trip, call, car, caused_by, flight, hotel
from tests.frameworks.world import VARIABLE, World

from amends.integrations import EarlierTaskOpen, RolledBack
from amends.integrations.agents.conversation import earlier_tasks
from amends.schemas.policy import FailedBy, Policy
from amends.testing import AgentKilled
from amends.tools import AmendsError


def plan():
    return call("write_itinerary", text="Rome")


class Chat(Trip):
    """A thread whose first task books a flight, writes the itinerary, and then waits in `search` until released."""

    def __init__(self, driver, **options):
        self.is_waiting, self.released = threading.Event(), threading.Event()

        async def search(city: str) -> str:
            """Describe a city."""
            self.is_waiting.set()
            while not self.released.is_set():  # noqa: ASYNC110 - a framework may give each call its own event loop
                await asyncio.sleep(0.01)
            return "sunny"

        turns = flight(), plan(), call("search", city="Rome")
        super().__init__(driver, *turns, tools=[search], thread=uuid.uuid4().hex, **options)

    async def begin(self, coroutine=None):
        task = asyncio.create_task(coroutine or self.run())
        async with asyncio.timeout(60):
            while not self.is_waiting.is_set():
                assert not task.done(), task.result()
                await asyncio.sleep(0.01)
        return task

    async def cancel(self, coroutine=None):
        task = await self.begin(coroutine)
        task.cancel()
        with suppress(asyncio.CancelledError):
            await task
        await self.ended()

    async def close_stream(self):
        async with aclosing(self.stream()) as stream:
            async for _ in stream:
                if len(self.script.requests) > 2:
                    break
        await self.ended()

    async def ended(self):
        async with asyncio.timeout(60):
            while not self.runs:  # noqa: ASYNC110
                await asyncio.sleep(0.01)

    async def resend(self):
        self.script.turns[:] = [plan(), hotel(), "Planned."]
        return await self.run()


@pytest.fixture
def move(monkeypatch):
    """A function that continues a chat in a new process, which has the framework's storage only if it was `saved`."""

    def to_another_process(chat, *, saved):
        monkeypatch.setattr(earlier_tasks, "_running", {})
        if not saved:
            chat.blueprint.storage.clear()
        chat.rebuild()

    return to_another_process


def assert_only_the_second_task_remains(backend, world):
    backend.advance("2m")
    assert (world.itinerary.read_text(), world.booked()) == ("Rome", ["hotel Rome"])
    assert world.cancelled() == ["flight Rome"]
    assert backend.incidents() == []


@pytest.mark.parametrize("where", ["here", "elsewhere", "elsewhere with nothing saved"])
@pytest.mark.parametrize(("stop", "feature"), [(Chat.cancel, "cancellation"), (Chat.close_stream, "streams")])
def test_a_stopped_task_is_undone_before_the_next_one_acts(driver, needs, backend, world, move, stop, feature, where):
    needs("threads", feature)
    chat = Chat(driver, lease="1h")

    async def stop_and_resend():
        await stop(chat)
        if where != "here":
            move(chat, saved=where == "elsewhere")
        return await chat.resend()

    assert asyncio.run(stop_and_resend()).text == "Planned."
    backend.advance("2h")
    assert_only_the_second_task_remains(backend, world)
    # A task that fails at once is over before the next one begins, and only a saved conversation still names it.
    if where != "elsewhere with nothing saved" or "plain_cancellation" not in driver.lacks:
        assert "did not succeed" in chat.script.requests[-1]


@pytest.mark.parametrize("saved", [True, False])
@pytest.mark.core
def test_a_dead_task_is_undone_before_the_next_one_acts(driver, needs, backend, world, move, saved):
    needs("threads", "cancellation")
    chat = Chat(driver)

    async def kill_and_resend():
        task = await chat.begin()
        backend.runtime.close()  # nothing that the first task writes arrives any more
        task.cancel()
        with suppress(asyncio.CancelledError, AgentKilled):
            await task
        await chat.ended()
        move(chat, saved=saved)
        return await chat.resend()

    assert asyncio.run(kill_and_resend()).text == "Planned."
    assert "silent" in backend.status(chat.runs[0].workflow_id).story
    assert_only_the_second_task_remains(backend, world)


@pytest.mark.core
def test_a_stopped_task_is_found_under_the_users_own_ids(driver, needs, backend, world, move):
    needs("threads", "cancellation")
    chat = Chat(driver, workflow_id=lambda thread, task: f"chat:{thread}:{task}:v1")

    async def stop_and_resend():
        await chat.cancel()
        move(chat, saved=False)
        await chat.resend()

    asyncio.run(stop_and_resend())
    assert_only_the_second_task_remains(backend, world)


def test_a_task_fails_without_effects_while_the_rollback_lasts(driver, needs, backend, world, move):
    needs("threads", "cancellation")
    chat = Chat(driver, report_within="500ms")
    backend.fail_undo("write_itinerary", times=None)

    async def stop_and_resend_twice():
        await chat.cancel()
        for _ in range(2):  # the task that failed must not hide the stopped one
            with pytest.raises(Exception, match="still being rolled back") as raised:
                await chat.resend()
            assert caused_by(raised.value, EarlierTaskOpen)
            move(chat, saved=True)

    asyncio.run(stop_and_resend_twice())
    assert "hotel Rome" not in world.requests()
    backend.clear_faults()
    backend.settle()
    asyncio.run(chat.resend())
    assert_only_the_second_task_remains(backend, world)


def beside(chat, *turns, **options):
    """Return an agent with its own model and storage, for a second task in the thread of `chat`."""
    return Trip(chat.driver, *turns, thread=chat.thread, **options)


@pytest.mark.parametrize("where", ["here", "elsewhere"])
def test_a_running_task_is_left_alone(driver, needs, backend, world, move, where):
    needs("threads")
    chat = Chat(driver)

    async def overlap():
        first = await chat.begin()
        second = beside(chat, hotel(), "Booked.")
        if where == "elsewhere":
            move(second, saved=False)
        await second.run()
        chat.script.turns.append("Planned.")
        chat.released.set()
        return await first

    assert asyncio.run(overlap()).text == "Planned."
    backend.advance("2m")
    assert (world.booked(), world.itinerary.read_text()) == (["flight Rome", "hotel Rome"], "Rome")


@pytest.mark.core
def test_a_task_that_stops_after_the_next_one_began_is_undone_before_its_effects(driver, needs, backend, world):
    needs("threads", "cancellation")
    chat, has_begun = Chat(driver), threading.Event()

    async def search(city: str) -> str:
        """Describe a city."""
        has_begun.set()
        await chat.ended()
        return "sunny"

    async def overlap():
        first = await chat.begin()
        turns = call("search", city="Rome"), plan(), hotel(), "Planned."
        second = asyncio.create_task(beside(chat, *turns, tools=[search]).run())
        await asyncio.to_thread(has_begun.wait, 60)
        first.cancel()
        await asyncio.gather(first, return_exceptions=True)
        await second

    needs("overlapping_tasks")
    asyncio.run(overlap())
    assert_only_the_second_task_remains(backend, world)


def test_a_paused_task_is_left_alone(driver, needs, backend, world):
    needs("threads", "pauses")
    trip = Trip(driver, flight(), car("Avis"), "Booked.", needs_approval=["book_car"])
    paused = asyncio.run(trip.run())
    asyncio.run(beside(trip, hotel(), "Booked.").run())
    asyncio.run(trip.resume(paused))
    backend.advance("2m")
    assert world.booked() == ["car Avis", "flight Rome", "hotel Rome"]


@pytest.fixture
def _stays_open_when_stopped(needs):
    needs("plain_cancellation")


@pytest.mark.usefixtures("_stays_open_when_stopped")
@pytest.mark.core
def test_a_stopped_task_stays_open_if_its_policy_says_so(driver, needs, backend, world):
    needs("threads", "cancellation")
    chat = Chat(driver, policy=Policy(failed_by=frozenset({FailedBy.ERROR})))

    async def stop_and_resend():
        await chat.cancel()
        await chat.resend()

    asyncio.run(stop_and_resend())
    backend.advance("2m")
    assert world.booked() == ["flight Rome", "hotel Rome"]


@pytest.mark.usefixtures("_stays_open_when_stopped")
@pytest.mark.core
def test_a_stopped_task_of_another_thread_is_left_to_its_lease(driver, needs, backend, world):
    needs("threads", "cancellation")
    chat = Chat(driver, lease="1h")
    asyncio.run(chat.cancel())
    asyncio.run(Trip(driver, hotel(), "Booked.", thread=chat.thread[:-1]).run())
    assert world.booked() == ["flight Rome", "hotel Rome"]


@pytest.mark.parametrize("second", [flight, hotel])
def test_a_repeated_workflow_id_is_blamed_on_its_function(driver, backend, world, second):
    trip = Trip(driver, flight(), "Booked.", second(), "Booked.", workflow_id=lambda thread, task: "trip")
    asyncio.run(trip.run())
    with pytest.raises(AmendsError, match=r"`workflow_id` function of protect\(\) returned 'trip'"):
        asyncio.run(trip.run())
    backend.settle()
    assert (world.requests(), world.booked(), backend.incidents()) == (["flight Rome"], ["flight Rome"], [])


def test_a_repeated_workflow_id_still_serves_reads_and_deliberate_replays(driver, needs, backend, world):
    needs("threads")
    turns = flight(), "Booked.", call("search", city="Rome"), "Sunny.", flight(), "Booked before."
    trip = Trip(driver, *turns, workflow_id=lambda thread, task: "trip")
    asyncio.run(trip.run())
    assert asyncio.run(trip.run()).text == "Sunny."
    trip.options["on_existing"] = "resume"
    trip.rebuild()
    assert asyncio.run(trip.run()).text == "Booked before."
    assert world.requests() == ["flight Rome"]


def test_the_repeated_id_of_a_failed_task_is_blamed_on_its_function(driver, backend, world):
    trip = Trip(driver, car("Full"), "Sorry.", hotel(), "Booked.", workflow_id=lambda thread, task: "trip")
    with pytest.raises(RolledBack, match="book_car failed"):
        asyncio.run(trip.run())
    with pytest.raises(AmendsError, match="`workflow_id` function"):
        asyncio.run(trip.run())
    assert world.requests() == ["car Full"]


# The rule is the core's, so one framework is enough for the slow test on real servers.
if "langchain" in selected_frameworks():

    @pytest.mark.kafka
    @pytest.mark.parametrize(("scenario", "code"), [("killed", -signal.SIGKILL), ("cancelled", 0)])
    def test_another_process_finds_the_task_on_kafka(deployment, monkeypatch, scenario, code):
        monkeypatch.setenv(VARIABLE, str(deployment.folder))
        world, thread = World(), uuid.uuid4().hex
        world.reset()
        for each, expected in ((scenario, code), ("resent", 0)):
            command = [sys.executable, "-m", "tests.frameworks.thread_process", "langchain", thread, each]
            environment = deployment.environment
            agent = subprocess.run(command, cwd=ROOT, env=environment, capture_output=True, text=True, timeout=200)
            assert agent.returncode == expected, agent.stderr
        assert (world.booked(), world.cancelled()) == (["hotel Rome"], ["flight Rome"])
        assert world.itinerary.read_text() == "Rome"

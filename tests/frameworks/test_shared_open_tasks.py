"""Tasks that are kept open for their thread's next message, on every framework."""

import asyncio
import logging
import subprocess
import sys
import threading
import uuid
from contextlib import aclosing, suppress

import pytest
from tests.frameworks.driver import Call, selected_frameworks
from tests.frameworks.servers import ROOT
from tests.frameworks.trips import ModelDown, Trip, call, car, caused_by, flight, hotel
from tests.frameworks.world import VARIABLE, World

from amends.integrations import EarlierTaskOpen, RolledBack
from amends.integrations.agents.conversation import earlier_tasks
from amends.producers import look_up, workflow
from amends.schemas.commands import Phase
from amends.testing import AgentKilled

pytestmark = pytest.mark.sampled

QUESTION = "No cars are left. Shall I book a taxi?"


def asks_or_raises(ending):
    return ending.error is not None or ending.text.endswith("?")


def taxi():
    return call("book_taxi", company="Roma")


class Chat(Trip):
    """A conversation whose every message is answered by a new agent that remembers nothing of the others."""

    def __init__(self, driver, forget, **options):
        self.is_waiting, self.released, self.forget = threading.Event(), threading.Event(), forget

        async def search(city: str) -> str:
            """Describe a city."""
            self.is_waiting.set()
            while not self.released.is_set():  # noqa: ASYNC110 - a framework may give each call its own event loop
                await asyncio.sleep(0.01)
            return "sunny"

        defaults = {"keep_open": asks_or_raises, "alternatives": {"book_car": ["book_taxi"]}, "try_alternatives": False}
        super().__init__(driver, tools=[search], thread=uuid.uuid4().hex, **defaults | options)

    async def send(self, *turns):
        self.script.turns[:] = turns
        self.forget()
        self.rebuild()
        return await self.run("Go on.")

    def say(self, *turns):
        return asyncio.run(self.send(*turns))

    def ask(self):
        """Run the first turn, which books a flight and finds no car."""
        assert self.say(flight(), car("Full"), QUESTION).text == QUESTION
        assert self.runs[-1].kept_open
        return self.workflow_id

    async def begin(self, *turns):
        """Start a turn that waits in `search` after `turns`."""
        task = asyncio.create_task(self.send(*turns, call("search", city="Rome")))
        async with asyncio.timeout(60):
            while not self.is_waiting.is_set():
                assert not task.done(), task.result()
                await asyncio.sleep(0.01)
        return task

    async def stop(self, task):
        ended = len(self.runs)
        task.cancel()
        with suppress(asyncio.CancelledError, AgentKilled):
            await task
        async with asyncio.timeout(60):
            while len(self.runs) == ended:  # noqa: ASYNC110
                await asyncio.sleep(0.01)


@pytest.fixture
def new_chat(driver, needs, backend, monkeypatch):
    needs("threads")

    def forget():
        monkeypatch.setattr(earlier_tasks, "_running", {})

    return lambda **options: Chat(driver, forget, **options)


@pytest.fixture
def chat(new_chat):
    return new_chat()


@pytest.fixture
def _only_stored_state(backend, monkeypatch):
    """The next message comes so late that the thread's status records are no longer recent."""
    monkeypatch.setattr("amends.producers.extension.TaskLookup.list_thread", lambda *_: [])


def notes_of(error):
    inner = error.__cause__ or error.__context__
    return " ".join(getattr(error, "__notes__", ())) + ("" if inner is None else notes_of(inner))


@pytest.mark.usefixtures("_only_stored_state")
def test_the_answer_to_a_question_continues_the_task(chat, backend, world):
    id = chat.ask()
    backend.advance("2h")
    assert world.booked() == ["flight Rome"]
    assert look_up(id).pause_reason.startswith("kept open for the next message: book_car failed (no cars left)")
    assert chat.say(taxi(), "Booked.").text == "Booked."
    assert "did not succeed" not in chat.script.requests[-1]
    assert "not finished" not in chat.script.requests[-1]
    assert (backend.workflows(), backend.phase(id)) == ([id], Phase.SUCCEEDED)
    backend.advance("2d")
    assert (world.booked(), backend.incidents()) == (["flight Rome", "taxi Roma"], [])


@pytest.mark.core
def test_without_the_option_a_question_ends_the_task(new_chat, world):
    with pytest.raises(RolledBack):
        new_chat(keep_open=None).ask()
    assert world.cancelled() == ["flight Rome"]


@pytest.mark.core
def test_a_failure_of_the_first_turn_still_fails_the_task(chat, world):
    chat.ask()
    with pytest.raises(RolledBack, match="book_car failed"):
        chat.say(hotel(), "I booked a hotel instead.")
    assert (world.booked(), world.cancelled()) == ([], ["flight Rome", "hotel Rome"])


@pytest.mark.usefixtures("_only_stored_state")
@pytest.mark.core
def test_a_task_lasts_many_turns_and_the_next_one_is_separate(chat, backend, world):
    id = chat.ask()
    for turns in ([hotel(), "And the taxi?"], ["Are you sure?"], [taxi(), "Booked."]):
        backend.advance("20h")
        chat.say(*turns)
        assert chat.workflow_id == id
    with pytest.raises(RolledBack):
        chat.say(flight("Oslo"), car("Full"), "Sorry.")
    assert (world.booked(), world.cancelled()) == (["flight Rome", "hotel Rome", "taxi Roma"], ["flight Oslo"])


def test_an_equal_call_in_a_later_turn_is_answered_from_the_record(chat, world):
    chat.ask()
    chat.say(flight(), taxi(), "Booked.")
    assert world.requests() == ["car Full", "flight Rome", "taxi Roma"]


def test_an_id_that_the_provider_reuses_in_each_turn_names_a_new_call(chat, world):
    for answer in ("Another?", "Another?", "Sent."):
        chat.say([Call("send_postcard", {"city": "Rome"}, "call_0")], answer)
    assert world.booked() == ["postcard Rome"] * 3
    assert len({run.workflow_id for run in chat.runs}) == 1


def test_a_providers_error_propagates_and_the_next_message_continues(chat, backend, world):
    with pytest.raises(Exception, match="503") as raised:
        chat.say(flight(), ModelDown("503"))
    assert caused_by(raised.value, ModelDown)
    assert "is still open" in notes_of(raised.value)
    id = chat.workflow_id
    assert "the run raised" in look_up(id).pause_reason
    chat.say(flight(), hotel(), "Booked.")
    backend.advance("2d")
    assert (backend.workflows(), world.requests()) == ([id], ["flight Rome", "hotel Rome"])
    assert world.cancelled() == []


@pytest.mark.usefixtures("_only_stored_state")
def test_a_providers_error_in_a_later_turn_keeps_the_same_task(chat, backend, world):
    id = chat.ask()
    with pytest.raises(Exception, match="503"):
        chat.say(ModelDown("503"))
    chat.say(taxi(), "Booked.")
    assert (backend.workflows(), world.booked()) == ([id], ["flight Rome", "taxi Roma"])


@pytest.mark.usefixtures("_only_stored_state")
@pytest.mark.parametrize("how", ["expired", "operator", "application"])
def test_after_a_rollback_the_next_message_starts_a_task_whose_model_is_told(chat, backend, world, how):
    id = chat.ask()
    if how == "expired":
        backend.advance("25h")
    elif how == "operator":
        backend.roll_back(id)
    else:
        assert chat.agent.protection.roll_back(id, "the user said to forget it").report.complete
    assert world.cancelled() == ["flight Rome"]
    chat.say(flight(), "Booked.")
    assert "did not succeed" in chat.script.requests[-1]
    assert "book_flight" in str(look_up(id).story)
    assert (chat.workflow_id != id, world.booked()) == (True, ["flight Rome"])


@pytest.mark.core
def test_a_pause_that_expires_as_the_next_message_arrives_starts_a_new_task(chat, backend, world, monkeypatch):
    id, ledger = chat.ask(), type(backend.runtime.ledger)
    write, expired = ledger.write, []

    def expire_first(self, event, *more, **options):
        if not expired:
            expired.append(True)
            backend.advance(f"{24 * 3600 + 10}s")
        return write(self, event, *more, **options)

    monkeypatch.setattr(ledger, "write", expire_first)
    chat.say(flight(), "Booked.")
    assert "did not succeed" in chat.script.requests[-1]
    assert (chat.workflow_id != id, world.booked(), world.cancelled()) == (True, ["flight Rome"], ["flight Rome"])
    assert backend.incidents() == []


@pytest.mark.core
def test_the_application_can_accept_an_open_task(new_chat, backend, world):
    chat = new_chat(requires=["book_hotel"])
    id = chat.ask()
    chat.agent.protection.accept(id)
    assert backend.phase(id) is Phase.SUCCEEDED
    chat.say(hotel(), "Booked.")
    backend.advance("2d")
    assert (chat.workflow_id != id, world.booked(), backend.incidents()) == (True, ["flight Rome", "hotel Rome"], [])


@pytest.mark.core
def test_an_expired_task_cannot_be_accepted(chat, backend):
    id = chat.ask()
    backend.advance("25h")
    with pytest.raises(RolledBack):
        chat.agent.protection.accept(id)
    assert chat.agent.protection.roll_back(id).report.complete


def test_a_second_message_is_refused_while_the_first_continues_the_task(framework, chat, backend, world):
    if framework == "llama_index":
        pytest.skip("llama_index lacks overlapping tasks: a Context runs one at a time")
    id = chat.ask()

    async def overlap():
        first = await chat.begin(taxi())
        with pytest.raises(Exception, match="still answering another message") as raised:
            await chat.send(hotel(), "Booked.")
        assert caused_by(raised.value, EarlierTaskOpen)
        with pytest.raises(EarlierTaskOpen):
            await asyncio.to_thread(chat.agent.protection.roll_back, id)
        chat.script.turns[:] = ["A hotel too?"]
        chat.released.set()
        await first

    asyncio.run(overlap())
    assert world.booked() == ["flight Rome", "taxi Roma"]
    chat.say(hotel(), "Booked.")
    backend.advance("2d")
    assert (chat.workflow_id, world.booked()) == (id, ["flight Rome", "hotel Rome", "taxi Roma"])


@pytest.mark.parametrize("how", ["cancelled", "killed"])
@pytest.mark.core
def test_a_continued_task_that_is_stopped_is_undone_whole_before_the_next(chat, needs, backend, world, how):
    needs("cancellation")
    id = chat.ask()

    async def stop_and_resend():
        task = await chat.begin(taxi())
        if how == "killed":
            backend.runtime.close()
        await chat.stop(task)
        await chat.send(flight(), "Booked.")

    asyncio.run(stop_and_resend())
    assert "did not succeed" in chat.script.requests[-1]
    backend.advance("2d")
    assert (chat.workflow_id != id, world.booked()) == (True, ["flight Rome"])
    assert world.cancelled() == ["flight Rome", "taxi Roma"]


@pytest.mark.usefixtures("_only_stored_state")
def test_an_approval_in_a_later_turn_pauses_and_resumes_the_same_task(new_chat, needs, backend, world):
    needs("pauses")
    chat = new_chat(needs_approval=["book_taxi"])
    id = chat.ask()
    paused = chat.say(taxi(), "A hotel too?")
    assert (chat.runs[-1].paused, chat.runs[-1].kept_open) == (True, False)
    asyncio.run(chat.resume(paused))
    assert chat.runs[-1].kept_open
    chat.say(hotel(), "Booked.")
    assert (backend.workflows(), world.booked()) == ([id], ["flight Rome", "hotel Rome", "taxi Roma"])


@pytest.mark.usefixtures("_only_stored_state")
def test_streams_keep_and_continue_a_task_although_the_reader_stops_at_the_answer(chat, needs, backend, world):
    needs("streams")

    async def read(*turns):
        chat.script.turns[:] = turns
        chat.forget()
        chat.rebuild()
        async with aclosing(chat.stream()) as stream:
            return await anext(text async for text in stream if text)

    assert asyncio.run(read(flight(), car("Full"), QUESTION)) == QUESTION
    assert asyncio.run(read(taxi(), "Booked.")) == "Booked."
    backend.advance("2d")
    assert (len(backend.workflows()), world.booked()) == (1, ["flight Rome", "taxi Roma"])


def test_a_stream_that_is_closed_early_keeps_nothing_open(new_chat, needs, backend, world):
    needs("streams")
    chat = new_chat(keep_open=lambda ending: True)
    chat.script.turns[:] = flight(), call("search", city="Rome")

    async def close_early():
        async with aclosing(chat.stream()) as stream:
            async for _ in stream:
                if len(chat.script.requests) > 1:
                    break
        async with asyncio.timeout(60):
            while not chat.runs:  # noqa: ASYNC110
                await asyncio.sleep(0.01)

    asyncio.run(close_early())
    backend.advance("5m")
    assert world.cancelled() == ["flight Rome"]


def test_blocking_runs_keep_and_continue_a_task(chat, needs, backend, world):
    needs("sync")
    chat.script.turns[:] = flight(), car("Full"), QUESTION, taxi(), "Booked."
    chat.run_sync()
    chat.run_sync()
    assert (len(backend.workflows()), world.booked()) == (1, ["flight Rome", "taxi Roma"])


@pytest.mark.parametrize(
    ("rule", "kind"), [(lambda ending: 1 / 0, ZeroDivisionError), (lambda ending: ending.unrecovered, TypeError)]
)
def test_a_broken_rule_raises_and_loses_nothing(new_chat, backend, world, rule, kind):
    chat = new_chat(keep_open=rule)
    with pytest.raises(kind) as raised:
        chat.ask()
    assert "is still open" in notes_of(raised.value)
    chat.options["keep_open"] = asks_or_raises
    chat.say(taxi(), "Booked.")
    assert (len(backend.workflows()), world.booked()) == (1, ["flight Rome", "taxi Roma"])


@pytest.mark.core
def test_the_rule_is_not_asked_about_a_task_that_is_being_rolled_back(new_chat, backend, world):
    asked = []
    chat = new_chat(keep_open=lambda ending: asked.append(ending) or True)

    async def roll_back_meanwhile():
        task = await chat.begin(flight())
        await asyncio.to_thread(backend.roll_back, backend.workflows()[0])
        chat.script.turns[:] = [QUESTION]
        chat.released.set()
        await task

    with pytest.raises(RolledBack):
        asyncio.run(roll_back_meanwhile())
    assert (asked, world.cancelled()) == ([], ["flight Rome"])


def test_a_child_is_never_kept_open(driver, backend, world):
    child = Trip(driver, flight(), car("Full"), QUESTION, keep_open=lambda ending: True)
    with workflow("parent"), pytest.raises(RolledBack):
        asyncio.run(child.run())
    assert world.cancelled() == ["flight Rome"]


def test_a_task_that_no_message_could_find_ends_and_says_why(driver, backend, world, caplog):
    own_ids = {"workflow_id": lambda thread, task: uuid.uuid4().hex} if "threads" not in driver.lacks else {}
    trip = Trip(driver, flight(), car("Full"), QUESTION, keep_open=asks_or_raises, **own_ids)
    with caplog.at_level(logging.WARNING), pytest.raises(RolledBack, match="could not be kept open"):
        asyncio.run(trip.run())
    assert "cannot be kept open" in caplog.text
    assert world.cancelled() == ["flight Rome"]


# The rule is the core's, so one framework is enough for the slow test on real servers.
if "langchain" in selected_frameworks():

    @pytest.mark.kafka
    def test_another_process_continues_the_task_on_kafka(deployment, monkeypatch, tmp_path):
        monkeypatch.setenv(VARIABLE, str(deployment.folder))
        world, ids = World(), []
        world.reset()
        for turn in ("question", "answer"):
            command = [sys.executable, "-m", "tests.frameworks.turn_process", str(tmp_path / "state"), turn]
            environment = deployment.environment
            agent = subprocess.run(command, cwd=ROOT, env=environment, capture_output=True, text=True, timeout=200)
            assert agent.returncode == 0, agent.stderr
            ids.append(agent.stdout.split())
        assert ids == [[ids[0][0], "LeftOpen"], [ids[0][0], "Succeeded"]]
        assert (world.requests(), world.cancelled()) == (["car Full", "flight Rome", "taxi Roma"], [])

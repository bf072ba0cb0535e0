"""A chat in Google's Agent Development Kit: its server, its users, rewinds, retries and closed streams."""

import asyncio
import sys
from contextlib import suppress
from pathlib import Path

import pytest

pytest.importorskip("google.adk")

from google.adk.agents import LlmAgent, SequentialAgent
from google.adk.apps import App, ResumabilityConfig
from google.adk.runners import Runner
from google.adk.sessions import InMemorySessionService
from google.adk.tools.agent_tool import AgentTool
from google.adk.tools.function_tool import FunctionTool
from tests.frameworks import travel
from tests.frameworks.driver import Script
from tests.frameworks.drivers.google_adk import DRIVER, ScriptedModel, request, show_error
from tests.frameworks.guide_pages import write_served_example
from tests.frameworks.servers import read_events
from tests.frameworks.trips import ModelDown, call, car, fails_with, flight, hotel
from tests.frameworks.world import VARIABLE, World

from amends.common.wording.notes import NOTE_MARK
from amends.integrations import NotProtected, RolledBack, answering
from amends.integrations.google_adk import _sessions, protect


def new_agent(script, name="travel", tools=travel.TOOLS, **fields):
    model = ScriptedModel(script=script)
    return LlmAgent(name=name, model=model, tools=list(tools), on_tool_error_callback=show_error, **fields)


def find_notice(events):
    return "".join(event.custom_metadata.get("amends_notice", "") for event in events)


class Chat:
    """A protected app, with a runner that is built afterwards."""

    def __init__(self, agent):
        self.runs = []
        app = App(name="travel", root_agent=agent, resumability_config=ResumabilityConfig(is_resumable=True))
        app = protect(app, contracts=travel.CONTRACTS, chat=True, on_end=self.runs.append)
        self.runner = Runner(app=app, session_service=InMemorySessionService(), auto_create_session=True)

    async def read(self, **changes):
        return [event async for event in self.runner.run_async(**request("Go.", "main") | changes)]

    def send(self, **changes):
        return asyncio.run(self.read(**changes))

    def load_events(self):
        session = self.runner.session_service.get_session(app_name="travel", user_id="ada", session_id="main")
        return asyncio.run(session).events

    def rewind(self, events):
        before = events[0].invocation_id
        asyncio.run(self.runner.rewind_async(user_id="ada", session_id="main", rewind_before_invocation_id=before))

    def retry(self):
        return self.send(new_message=None, invocation_id=self.load_events()[-1].invocation_id)


@pytest.mark.kafka
def test_adk_api_server_runs_a_protected_app(deployment, tmp_path, monkeypatch):
    monkeypatch.setenv(VARIABLE, str(deployment.folder))
    World().reset()
    write_served_example("google_adk", tmp_path, "travel/agent.py")
    message = {"role": "user", "parts": [{"text": "Book."}]}
    body = {"appName": "travel", "userId": "ada", "sessionId": "main", "newMessage": message}
    with deployment.serving([Path(sys.executable).with_name("adk"), "api_server", "--no-reload"], tmp_path) as post:
        post("/apps/travel/users/ada/sessions", {"sessionId": "main"})
        answered = read_events(post("/run_sse", body))
        failed = read_events(post("/run_sse", body))
    assert answered[-2]["customMetadata"] == {"amends_notice": "book_flight was asked for again, and was not repeated."}
    assert answered[-1]["content"]["parts"] == [{"text": "Booked!"}]
    assert "were done by then: travel.hotel" in failed[-2]["customMetadata"]["amends_notice"]
    assert failed[-1]["error"].startswith("ModelDown")
    assert (World().booked(), World().cancelled()) == (["flight Rome", "hotel Rome"], [])


def test_an_app_is_protected_once_and_its_sub_agents_are_children(backend, world):
    hotels = new_agent(Script(hotel(), ModelDown()), "hotels")
    script = Script(flight(), call("hotels", request="Go."), "No hotel.")
    chat = Chat(new_agent(script, tools=[travel.book_flight, AgentTool(hotels)]))
    chat.send()
    assert (world.booked(), world.cancelled(), len(chat.runs)) == (["flight Rome"], ["hotel Rome"], 1)
    with pytest.raises(NotProtected, match="already protected"):
        protect(chat.runner)


def test_the_notice_is_not_taken_for_the_answer(backend):
    events = Chat(new_agent(Script(car("Full"), "Booked!"))).send()
    assert find_notice(events) == "book_car was not done."
    assert [event.content.parts[0].text for event in events if event.is_final_response() and event.content] == [
        "Booked!"
    ]
    assert not any(event.is_final_response() for event in events if event.author == "amends")
    assert [event.content.parts[0].text for event in events if event.author == "amends"] == [""]


@pytest.mark.parametrize(("tool", "arguments"), [("book_flight", {"city": "Rome"}), ("write_itinerary", {"text": "x"})])
def test_a_repeated_call_keeps_the_shape_of_its_result(backend, tool, arguments):
    results = []
    script = Script(call(tool, **arguments), call(tool, **arguments), "Done.")
    chat = Chat(new_agent(script, after_tool_callback=lambda tool_response, **_: results.append(tool_response)))
    first, again = (reply.response for event in chat.send() for reply in event.get_function_responses())
    assert results[0] == results[1]
    assert "was not run again" in script.requests[-1]
    assert again == {**first, "amends_note": again["amends_note"]}


def test_only_the_user_whose_turn_has_failed_gets_the_note_after_their_own_words(backend, world):
    script = Script(flight(), "Booked.", hotel(), ModelDown())
    chat = Chat(new_agent(script))
    chat.send(user_id="bob")
    with fails_with(ModelDown):
        chat.send()
    script.turns[:] = ["Yes.", "No."]
    chat.send(user_id="bob")
    assert NOTE_MARK not in script.requests[-1]
    chat.send()
    words, note = [event for event in chat.load_events() if event.author == "user"][-1].content.parts
    assert (words.text, note.text.startswith(NOTE_MARK), world.booked()) == ("Go.", True, ["flight Rome"])


def test_a_task_that_was_paused_under_the_sessions_id_alone_is_resumed(backend, world, monkeypatch):
    script = Script(flight(), hotel(), ModelDown())
    chat = Chat(
        new_agent(script, tools=[travel.book_flight, FunctionTool(travel.book_hotel, require_confirmation=True)])
    )
    with monkeypatch.context() as earlier_release:
        earlier_release.setattr(_sessions.History, "name_thread", lambda self, app, user, session: session)
        earlier_release.setattr(_sessions, "_PER_USER", "unknown")
        paused = asyncio.run(DRIVER.run(chat.runner, "Go.", "main"))
    with fails_with(ModelDown):
        asyncio.run(DRIVER.resume(chat.runner, paused.pause, "main", approve=True))
    script.turns[:] = ["Sorry."]
    chat.send()
    assert (world.cancelled(), "book_flight: undone" in script.requests[-1]) == (["flight Rome", "hotel Rome"], True)


@pytest.mark.parametrize("is_first", [True, False])
def test_a_rewind_undoes_nothing_and_the_model_is_told_once(backend, world, is_first):
    script = Script(*([] if is_first else [hotel(), "Booked."]), flight(), "Booked.", "It stands.", "Bye.")
    chat = Chat(new_agent(script))
    if not is_first:
        chat.send()
    chat.rewind(chat.send())
    assert find_notice(chat.send()).endswith("were not undone: book_flight.")
    chat.send()
    assert (script.requests[-1].count(NOTE_MARK), "travel.hotel" in script.requests[-1]) == (1, False)
    assert "flight Rome" in world.booked()


def test_an_answer_without_effects_is_regenerated_under_its_messages_id(backend):
    chat = Chat(new_agent(Script("Hello.", "Hi.")))
    with answering("m1"):
        chat.rewind(chat.send())
    with answering("m1"):
        assert "Hi." in str(chat.send())


@pytest.mark.parametrize(
    "combine", [lambda agent: agent, lambda agent: SequentialAgent(name="all", sub_agents=[agent])]
)
def test_retry_begins_an_undone_invocation_again(backend, world, combine):
    script = Script(flight(), ModelDown())
    chat = Chat(combine(new_agent(script)))
    with fails_with(ModelDown):
        chat.send(state_delta={"seat": "window"})
    script.turns[:] = [flight(), ModelDown()]
    with fails_with(ModelDown):
        chat.retry()
    script.turns[:] = [flight(), "Booked."]
    chat.retry()
    assert "book_flight" not in script.requests[-2]
    assert "Go." in script.requests[-2]
    assert (world.booked(), chat.runs[-1].notice) == (["flight Rome"], "")
    assert [each for each in chat.load_events() if each.content and each.author == "user"][-1].actions.state_delta


def test_retry_is_refused_if_it_would_hide_a_later_turn(backend, world):
    script = Script(flight(), ModelDown())
    chat = Chat(new_agent(script))
    with fails_with(ModelDown):
        chat.send()
    script.turns[:] = ["Hello."]
    chat.send()
    with pytest.raises(RolledBack):
        chat.send(new_message=None, invocation_id=chat.load_events()[0].invocation_id)
    assert world.booked() == []


def test_a_run_without_a_message_is_told_what_was_undone(backend):
    script = Script(flight(), ModelDown())
    chat = Chat(new_agent(script))
    with fails_with(ModelDown):
        chat.send()
    script.turns[:] = ["Sorry."]
    chat.send(new_message=None)
    assert "book_flight: undone" in script.requests[-1]


@pytest.mark.parametrize("has_next_agent", [False, True])
def test_a_closed_stream_keeps_a_stored_answer_unless_an_agent_follows(backend, world, has_next_agent):
    is_waiting = asyncio.Event()

    async def wait(callback_context):
        is_waiting.set()
        await asyncio.Event().wait()

    agent = new_agent(Script(flight(), "Booked."), after_agent_callback=None if has_next_agent else wait)
    second = new_agent(Script(), "hotels", before_agent_callback=wait)
    chat = Chat(SequentialAgent(name="trip", sub_agents=[agent, second]) if has_next_agent else agent)

    async def leave():
        reading = asyncio.create_task(chat.read())
        await is_waiting.wait()
        reading.cancel()
        with suppress(asyncio.CancelledError):
            await reading
        while not chat.runs:  # noqa: ASYNC110
            await asyncio.sleep(0.01)

    asyncio.run(asyncio.wait_for(leave(), 60))
    backend.advance("1h")
    assert (world.booked(), len(chat.runs)) == ([] if has_next_agent else ["flight Rome"], 1)

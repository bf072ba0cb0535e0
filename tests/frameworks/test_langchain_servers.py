"""A protected graph under `langgraph dev` and AG-UI, whose clients receive the notice."""

import asyncio
import json
import os
import re
import subprocess
import sys
from contextlib import nullcontext
from pathlib import Path

import pytest

pytest.importorskip("langchain")

from tests.frameworks import travel
from tests.frameworks.driver import Blueprint, Script
from tests.frameworks.drivers.langchain import DRIVER, asking, in_thread
from tests.frameworks.environments import LANGGRAPH_SERVER
from tests.frameworks.guide_pages import write_served_example
from tests.frameworks.servers import ROOT, read_events, running_amends
from tests.frameworks.trips import ModelDown, car, flight, hotel
from tests.frameworks.world import VARIABLE, World

from amends.integrations import answering
from amends.integrations.langchain import protect

NO_CAR = "book_car was not done."
NO_HOTEL = "This request did not finish. These steps of it were undone: travel.hotel."


def new_graph(*turns, chat=True):
    return protect(DRIVER.build(Blueprint(Script(*turns), travel.TOOLS)), contracts=travel.CONTRACTS, chat=chat)


@pytest.mark.kafka
@pytest.mark.skipif(LANGGRAPH_SERVER not in os.environ, reason="`langgraph dev` has an environment of its own")
def test_langgraph_dev_runs_a_protected_graph(deployment, tmp_path, monkeypatch):
    monkeypatch.setenv(VARIABLE, str(deployment.folder))
    World().reset()
    write_served_example("langchain", tmp_path, "desk.py")
    (tmp_path / "langgraph.json").write_text(json.dumps({"dependencies": ["."], "graphs": {"desk": "./desk.py:graph"}}))
    command = [Path(os.environ[LANGGRAPH_SERVER]).with_name("langgraph"), "dev", "--no-browser", "--no-reload"]
    with deployment.serving(
        command, tmp_path, LANGGRAPH_CLI_NO_ANALYTICS="1", LANGGRAPH_NO_VERSION_CHECK="true"
    ) as post:
        path = f"/threads/{json.loads(post('/threads', {}))['thread_id']}/runs/stream"
        body = {"assistant_id": "desk", "input": asking("Book."), "stream_mode": ["values", "custom"]}
        answered = read_events(post(path, body))
        failed = read_events(post(path, body))
    assert {"amends_notice": "book_flight was asked for again, and was not repeated."} in answered
    assert answered[-1]["messages"][-1]["content"] == "Booked!"
    assert (failed[-2], failed[-1]["error"]) == ({"amends_notice": NO_HOTEL}, "ModelDown")
    assert (World().booked(), World().cancelled()) == (["flight Rome"], ["hotel Rome"])


@pytest.mark.kafka
@pytest.mark.skipif(LANGGRAPH_SERVER not in os.environ, reason="`langgraph dev` has an environment of its own")
def test_the_chat_guide_prints_what_its_page_shows(deployment, tmp_path):
    page = (ROOT / "docs/guide/chat.md").read_text()
    for name, text in re.findall(r"Save this as `([\w.]+)`.*?```[\w ]+\n(.*?)```", page, re.DOTALL):
        (tmp_path / name).write_text(text)
    servers = (deployment.kafka["bootstrap_servers"], deployment.environment["AMENDS_COMPENSATOR__REDIS_URL"])
    command = [Path(os.environ[LANGGRAPH_SERVER]).with_name("langgraph"), "dev", "--no-browser", "--no-reload"]
    with (
        running_amends(*servers, tmp_path, lane="hotel", handlers=["hotel"], cwd=tmp_path) as amends,
        amends.serving(command, tmp_path, LANGGRAPH_CLI_NO_ANALYTICS="1", LANGGRAPH_NO_VERSION_CHECK="true") as post,
    ):
        printed = subprocess.check_output([sys.executable, "client.py", post.url], cwd=tmp_path, text=True)
    assert [printed] == re.findall(r"```text\n(.*?)```", page, re.DOTALL)


@pytest.mark.filterwarnings("ignore::langgraph.warnings.LangGraphDeprecationWarning")  # AG-UI's own calls
def test_an_ag_ui_client_gets_each_notice(backend, world):
    ag_ui = pytest.importorskip("ag_ui_langgraph")
    from ag_ui.core import RunAgentInput

    script = Script(flight(), car("Full"), "Booked!", hotel(), ModelDown())
    graph = protect(DRIVER.build(Blueprint(script, travel.TOOLS)), contracts=travel.CONTRACTS, chat=True)
    agent = ag_ui.LangGraphAgent(name="desk", graph=graph)

    async def send(id, earlier, text="Book."):
        messages = [*earlier, {"id": id, "role": "user", "content": text}]
        request = RunAgentInput(
            thread_id="chat", run_id=id, messages=messages, state={}, tools=[], context=[], forwarded_props={}
        )
        events = [event async for event in agent.clone().run(request)]
        notices = [event.value for event in events if event.type == "CUSTOM" and event.name == "amends_notice"]
        shown = [event.messages for event in events if event.type == "MESSAGES_SNAPSHOT"]
        return notices, events[-1].type, shown

    notices, ending, shown = asyncio.run(send("m1", []))
    assert (notices, ending, shown[-1][-1].content) == ([NO_CAR], "RUN_FINISHED", "Booked!")
    assert asyncio.run(send("m2", shown[-1]))[:2] == ([NO_HOTEL], "RUN_ERROR")
    script.turns[:] = [hotel(), "Booked.", "It is booked."]
    assert asyncio.run(send("m2", shown[-1]))[1] == "RUN_FINISHED"  # Retry
    notices, ending, _ = asyncio.run(send("m2", shown[-1], "Book a car."))  # Edit
    assert notices[0].endswith("These steps of another version of this conversation were not undone: travel.hotel.")
    assert "were not undone" in script.requests[-1]
    assert (ending, world.booked()) == ("RUN_FINISHED", ["flight Rome", "hotel Rome"])


@pytest.mark.parametrize(
    ("options", "item"),
    [
        ({"stream_mode": "custom"}, {"amends_notice": NO_CAR}),
        ({"stream_mode": ["custom"], "subgraphs": True}, ((), "custom", {"amends_notice": NO_CAR})),
        ({"stream_mode": "custom", "version": "v2"}, {"type": "custom", "ns": (), "data": {"amends_notice": NO_CAR}}),
    ],
)
def test_the_notice_has_the_form_of_any_custom_item(backend, options, item):
    async def read():
        return [
            each async for each in new_graph(car("Full"), "Booked!").astream(asking("Go."), in_thread("1"), **options)
        ]

    assert asyncio.run(read()) == [item]


@pytest.mark.parametrize("case", ["nothing fails", "no chat", "answering"])
def test_any_other_stream_has_no_notice(backend, case):
    graph = new_graph(car("Avis" if case == "nothing fails" else "Full"), car("Hertz"), "Done.", chat=case != "no chat")

    async def read():
        with answering("m1") if case == "answering" else nullcontext():
            return [each async for each in graph.astream(asking("Go."), in_thread("1"), stream_mode="custom")]

    assert asyncio.run(read()) == []

"""Builds each application around a generated model, with amends or without it."""

import importlib
import runpy
import sys
from contextlib import ExitStack, nullcontext
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import patch

import pytest
from agents.testing import ModelStep, ScriptedModel, assistant_message, function_call
from langchain_core.messages import AIMessage

from amends.integrations import langchain

HERE = Path(__file__).parent
EXAMPLE = HERE.parents[1] / "examples" / "chat_service"


def build_support(model):
    def respond(messages):
        history = []
        for message in messages:
            calls = [("call", call["id"], "") for call in getattr(message, "tool_calls", ())]
            if message.type == "tool":
                history.append(("result", message.tool_call_id, message.text))
            else:
                history += calls or [("text", "", message.text)]
        response = model.respond(history)
        if isinstance(response, str):
            return AIMessage(response)
        return AIMessage("", tool_calls=[{"name": name, "args": args, "id": id} for name, args, id in response])

    importlib.import_module("support_model").respond = respond
    sys.modules.pop("support_graph", None)  # for a checkpointer without chats
    return runpy.run_path(str(EXAMPLE / "service.py"))["app"]


def build_desk(model):
    kinds = {"function_call": "call", "function_call_output": "result"}

    def respond(request):
        history = [
            (kinds.get(item.get("type"), "text"), item.get("call_id"), item.get("output", "")) for item in request.input
        ]
        response = model.respond(history, [each.tool_name for each in request.handoffs])
        if isinstance(response, str):
            return [assistant_message(response)]
        return [function_call(name, args, call_id=id) for name, args, id in response]

    return runpy.run_path(str(HERE / "desk.py"))["build_app"](ScriptedModel([ModelStep.respond(respond)] * 100))


@pytest.fixture
def trips(monkeypatch, tmp_path):
    """The example's database. Its other modules can be imported too."""
    monkeypatch.syspath_prepend(EXAMPLE)
    monkeypatch.setenv("TRIPS_FILE", str(tmp_path / "trips.sqlite"))
    yield importlib.import_module("trips")
    for file in EXAMPLE.glob("*.py"):
        sys.modules.pop(file.stem, None)


@pytest.fixture(params=[build_support, build_desk], ids=["support", "desk"])
def build_app(request, trips):
    def build(model, *, is_protected):
        with ExitStack() as without:
            if not is_protected:
                no_turn = nullcontext(SimpleNamespace(notice=""))
                without.enter_context(patch("amends.integrations.answering", lambda _: no_turn))
                for name in ("langchain", "openai_agents"):
                    without.enter_context(patch(f"amends.integrations.{name}.protect", lambda agent, **_: agent))
            return request.param(model)

    return build


@pytest.fixture
def all_or_nothing(monkeypatch):
    """Gives the example `chat=True`, which the desk has too."""
    protect = langchain.protect
    monkeypatch.setattr(langchain, "protect", lambda agent, **options: protect(agent, **{**options, "chat": True}))

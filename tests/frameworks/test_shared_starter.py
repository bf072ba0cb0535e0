"""`amends init` recognises each framework by a module of tools, and the chat lines that it prints run."""

import ast
import asyncio
import inspect
import subprocess
import sys
from importlib import import_module
from pathlib import Path

import pytest
from tests.frameworks import travel
from tests.frameworks.driver import Blueprint, Script
from tests.frameworks.trips import PROMPT, THREAD, ModelDown, car, fails_with, flight, hotel

from amends.tools import Rejected

DECORATORS = {
    "agent_framework": "from agent_framework import tool",
    "crewai": "from crewai.tools import tool",
    "google_adk": "from google.adk.tools import FunctionTool as tool",
    "langchain": "from langchain_core.tools import tool",
    "llama_index": "from llama_index.core.tools import FunctionTool; tool = FunctionTool.from_defaults",
    "openai_agents": "from agents import function_tool as tool",
    "pydantic_ai": "from pydantic_ai import Tool as tool",
    "strands": "from strands import tool",
    "tool_loop": "from typing import final as tool",  # It leaves the function as it is.
}
TOOL = '''
@tool
def book(city: str) -> None:
    """Book a room."""
'''


def build_variables(framework, driver, script):
    """Return the variables that the lines expect the application to have."""
    helpers = import_module(type(driver).__module__)
    agent = driver.build(Blueprint(script, travel.TOOLS))

    def loop(task):
        while not isinstance(response := script.respond(task.note), str):
            task.call_tools([(each.tool, each.arguments, each.id) for each in response])
        task.finish(response)

    match framework:
        case "agent_framework":
            return {"agent": agent, "session": agent.create_session(session_id=THREAD)}
        case "crewai":
            agent.tasks[0].description = "{message}"
            return {"crew": agent}
        case "google_adk":
            return {"runner": agent, "user": "ada", "message": helpers.request(PROMPT, THREAD)["new_message"]}
        case "langchain":
            return {"graph": agent}
        case "llama_index":
            return {"agent": agent, **driver._conversation(agent, THREAD)}
        case "openai_agents":
            return {"agent": agent, "Runner": helpers.Runner, "session": helpers.session(agent, THREAD)}
        case "pydantic_ai":
            return {"agent": agent, "history": []}
        case "strands":
            return {"agent": agent.new_agent(THREAD)}
    return {"tools": travel.TOOLS, "loop": loop}


@pytest.fixture
def lines(framework, tmp_path):
    """The printed lines, with the travel contracts in place of the project's."""
    (tmp_path / "shop.py").write_text(DECORATORS[framework] + TOOL)
    command = [Path(sys.executable).with_name("amends"), "init", "shop"]
    printed = subprocess.check_output(command, cwd=tmp_path, text=True).partition("step 2 is:")[2]
    return printed.replace("['shop', 'contracts.yaml']", str(travel.CONTRACTS)).replace("...", "loop(task)")


def test_the_printed_lines_protect_a_chat_and_show_each_notice(framework, driver, lines, backend, world):
    script = Script(flight(), car("Full"), "Booked!", hotel(), ModelDown())
    shown = []
    variables = build_variables(framework, driver, script) | {"text": PROMPT, "chat_id": THREAD, "print": shown.append}
    lines = lines.partition("\nUnder ")[0]
    start = lines.index("with amends.answering")
    exec(lines[:start], variables)
    handler = compile(lines[start:], "chat", "exec", ast.PyCF_ALLOW_TOP_LEVEL_AWAIT)

    def send(message_id):
        result = eval(handler, variables | {"message_id": message_id})
        if inspect.iscoroutine(result):
            asyncio.run(result)

    send("m1")
    assert shown.pop() == "book_car was not done."
    with fails_with(Rejected):
        send("m1")
    assert "has arrived before" in shown.pop()
    with fails_with(ModelDown):
        send("m2")
    assert shown.pop().endswith("were done by then: travel.hotel.")
    assert world.booked() == ["flight Rome", "hotel Rome"]

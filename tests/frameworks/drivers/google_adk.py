"""Google's Agent Development Kit, with a model that follows a script."""

import dataclasses
import functools
import os
from contextlib import aclosing
from typing import Any

os.environ.update(OTEL_SDK_DISABLED="true", NO_GCE_CHECK="true", AWS_EC2_METADATA_DISABLED="true")

from google.adk.agents import LlmAgent, SequentialAgent
from google.adk.code_executors import BaseCodeExecutor
from google.adk.code_executors.code_execution_utils import CodeExecutionResult
from google.adk.models.base_llm import BaseLlm
from google.adk.models.llm_response import LlmResponse
from google.adk.runners import Runner
from google.adk.sessions import InMemorySessionService
from google.adk.tools.function_tool import FunctionTool
from google.genai import types
from tests.frameworks.driver import Driver, EarlyEnding, Reply, Script
from tests.frameworks.trips import ModelDown, call

from amends.integrations.google_adk import protect
from amends.tools import contract


class ScriptedModel(BaseLlm):
    model: str = "scripted"
    script: Any

    async def generate_content_async(self, llm_request, stream=False):
        contents = [content.model_dump(exclude_none=True) for content in llm_request.contents]
        turn = self.script.respond([llm_request.config.system_instruction, contents])
        if isinstance(turn, LlmResponse):
            yield turn
            return
        if isinstance(turn, str):
            parts = [types.Part(text=turn)]
        else:
            calls = [types.FunctionCall(id=call.id, name=call.tool, args=dict(call.arguments)) for call in turn]
            parts = [types.Part(function_call=call) for call in calls]
        yield LlmResponse(content=types.Content(role="model", parts=parts))


def show_error(tool, args, tool_context, error):
    return {"error": str(error)}


def new_runner(agent, sessions=None):
    sessions = sessions or InMemorySessionService()
    return Runner(app_name="travel", agent=agent, session_service=sessions, auto_create_session=True)


def request(prompt, thread):
    parts = [types.Part(text=prompt)] if isinstance(prompt, str) else prompt
    return {"user_id": "ada", "session_id": thread, "new_message": types.Content(role="user", parts=parts)}


class GoogleAdkDriver(Driver):
    def build(self, blueprint):
        agent = LlmAgent(
            name=blueprint.name,
            model=ScriptedModel(script=blueprint.script),
            tools=[
                FunctionTool(function, require_confirmation=function.__name__ in blueprint.needs_approval)
                for function in blueprint.tools
            ],
            on_tool_error_callback=show_error,
        )
        return new_runner(agent, blueprint.storage.setdefault("sessions", InMemorySessionService()))

    def build_delegating(self, blueprint, sub_agents):
        protected = [_as_function(name, each) for name, each in sub_agents.items() if hasattr(each, "protection")]
        runner = self.build(dataclasses.replace(blueprint, tools=[*blueprint.tools, *protected]))
        inner = [each.agent for each in sub_agents.values() if not hasattr(each, "protection")]
        return _with_sub_agents(runner, [agent.clone({"mode": "single_turn"}) for agent in inner])

    def delegate(self, name, task):
        return call(name, request=task)

    def build_handing_off(self, blueprint, target):
        return _with_sub_agents(self.build(blueprint), [self.build(target).agent])

    def hand_off(self, name):
        return call("transfer_to_agent", agent_name=name)

    def protect(self, agent, **options):
        for tool in getattr(agent.agent, "tools", ()):
            if hasattr(getattr(tool, "func", None), "runner"):  # A user's own tool that asks an agent needs a contract.
                options["contracts"] = [*options["contracts"], contract(tool.name, effect="none")]
        return protect(agent, **options)

    async def run(self, agent, prompt, thread):
        return _reply([event async for event in agent.run_async(**request(prompt, thread))])

    def run_sync(self, agent, prompt, thread):
        return _reply(list(agent.run(**request(prompt, thread))))

    async def stream(self, agent, prompt, thread):
        async with aclosing(agent.run_async(**request(prompt, thread))) as events:
            async for event in events:
                yield _text(event) if event.is_final_response() else None

    async def resume(self, agent, pause, thread, *, approve):
        answers = [
            types.FunctionResponse(id=call.id, name=call.name, response={"confirmed": approve}) for call in pause
        ]
        return await self.run(agent, [types.Part(function_response=answer) for answer in answers], thread)

    def bypass_hook(self, agent, monkeypatch):
        async def no_plugins(**kwargs):
            return None

        monkeypatch.setattr(agent.plugin_manager, "run_before_tool_callback", no_plugins)

    def early_endings(self):
        def ending(turn, reason, combine=lambda agent: agent):
            return EarlyEnding(functools.partial(_end, turn, combine), reason)

        def then_summarise(agent):
            summary = LlmAgent(name="summary", model=ScriptedModel(script=Script("Done.")))
            return SequentialAgent(name="trip", sub_agents=[agent, summary])

        return {
            "hidden_model_error": ending(ModelDown(), "failed with ModelDown"),
            "truncated": ending(response("I will now", finish_reason="MAX_TOKENS"), "token limit"),
            "filtered": ending(response("I will", finish_reason="SAFETY"), "filtered"),
            "malformed_call": ending(response("book(", finish_reason="MALFORMED_FUNCTION_CALL"), "malformed"),
            "error_code_with_text": ending(response("Sorry.", error_code="OVERLOADED"), "OVERLOADED"),
            "error_code_of_an_earlier_agent": ending(LlmResponse(error_code="BUSY"), "BUSY", then_summarise),
            "hidden_error_of_an_earlier_agent": ending(ModelDown(), "failed with ModelDown", then_summarise),
            "code_errors": EarlyEnding(_at_code_error_limit, "error_retry_attempts", True),
        }


def _with_sub_agents(runner, sub_agents):
    fields = {name: getattr(runner.agent, name) for name in ("name", "model", "tools", "on_tool_error_callback")}
    return new_runner(LlmAgent(**fields, sub_agents=sub_agents), runner.session_service)


def _as_function(name, runner):
    async def ask(request: str) -> str:
        """Ask another agent."""
        return (await DRIVER.run(runner, request, name)).text

    ask.__name__, ask.runner = name, runner
    return ask


class Calculator(BaseCodeExecutor):
    """Prints the sum of the numbers in the code."""

    def execute_code(self, invocation_context, code_execution_input):
        try:
            return CodeExecutionResult(stdout=str(sum(map(int, code_execution_input.code.split("+")))))
        except ValueError:
            return CodeExecutionResult(stderr="ValueError")


def code(text):
    return f"```python\n{text}\n```"


async def _at_code_error_limit(blueprint, protect, *, enough=False):
    blueprint.script.turns[1:1] = [code("one"), code("1")]
    runner = DRIVER.build(blueprint)
    runner.agent.code_executor = Calculator(error_retry_attempts=2 if enough else 1)
    await DRIVER.run(protect(runner), "Go.", "trip")


def response(text, **fields):
    return LlmResponse(content=types.Content(role="model", parts=[types.Part(text=text)]), **fields)


async def _end(turn, combine, blueprint, protect):
    """Run an agent whose model gives the response `turn` after the flight."""
    blueprint.script.turns[1:] = [turn]
    agent = LlmAgent(
        name="travel",
        model=ScriptedModel(script=blueprint.script),
        tools=list(blueprint.tools),
        on_model_error_callback=lambda callback_context, llm_request, error: response("Try again later."),
    )
    async for _ in protect(new_runner(combine(agent))).run_async(**request("Go.", "trip")):
        pass


def _text(event):
    return event.content.parts[0].text if event.content and event.content.parts else None


def _reply(events):
    pending = [call for e in events for call in e.get_function_calls() if call.id in (e.long_running_tool_ids or ())]
    return Reply(pause=pending) if pending else Reply([text for text in map(_text, events) if text][-1])


DRIVER = GoogleAdkDriver()

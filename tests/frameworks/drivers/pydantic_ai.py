"""Drives Pydantic AI."""

import asyncio
import json
from dataclasses import replace
from typing import Any

from pydantic_ai import (
    Agent,
    AgentRunResult,
    AgentRunResultEvent,
    ApprovalRequired,
    DeferredToolRequests,
    DeferredToolResults,
    RunContext,
    Tool,
    UsageLimitExceeded,
    UsageLimits,
)
from pydantic_ai.capabilities import AbstractCapability
from pydantic_ai.messages import ModelMessagesTypeAdapter, ModelResponse, TextPart, ToolCallPart
from pydantic_ai.models.function import DeltaToolCall, FunctionModel
from pydantic_ai.result import FinalResult
from pydantic_ai.toolsets import WrapperToolset
from pydantic_graph import End
from tests.frameworks.driver import Driver, EarlyEnding, Reply
from tests.frameworks.trips import call

from amends.integrations import pydantic_ai as adapter
from amends.integrations.pydantic_ai import protect


def scripted_model(script):
    async def respond(messages, info):
        turn = script.respond([info.instructions, messages])
        if isinstance(turn, str):
            return ModelResponse([TextPart(turn)])
        if isinstance(turn, ModelResponse):
            return turn
        return ModelResponse([ToolCallPart(call.tool, call.arguments, call.id) for call in turn])

    async def stream(messages, info):
        turn = script.respond([info.instructions, messages])
        if isinstance(turn, str):
            yield turn
        else:
            yield {n: DeltaToolCall(c.tool, json.dumps(c.arguments), tool_call_id=c.id) for n, c in enumerate(turn)}

    return FunctionModel(respond, stream_function=stream)


class ShowErrors(AbstractCapability):
    async def on_tool_execute_error(self, ctx, *, call, tool_def, args, error):
        return f"Error: {error}"


def conversation(agent, thread):
    stored = agent.model.storage.get(thread, "[]")
    return {"conversation_id": thread, "message_history": ModelMessagesTypeAdapter.validate_json(stored)}


def reply(agent, thread, result):
    agent.model.storage[thread] = result.all_messages_json()
    if isinstance(result.output, DeferredToolRequests):
        return Reply(pause=[call.tool_call_id for call in result.output.approvals])
    return Reply(text=result.output)


class RecoverRun(AbstractCapability):
    async def on_run_error(self, ctx, *, error):
        return AgentRunResult("Sorry.")


class WrapRun(AbstractCapability):
    async def wrap_run(self, ctx, *, handler):
        try:
            return await handler()
        except UsageLimitExceeded:
            return AgentRunResult("Sorry.")


class RecoverNode(AbstractCapability):
    async def on_node_run_error(self, ctx, *, node, error):
        return End(FinalResult("Sorry."))


class RecoverRequest(AbstractCapability):
    async def on_model_request_error(self, ctx, *, request_context, error):
        return ModelResponse([TextPart("Sorry.")])


class WrapRequest(AbstractCapability):
    async def wrap_model_request(self, ctx, *, request_context, handler):
        try:
            return await handler(request_context)
        except ConnectionError:
            return ModelResponse([TextPart("Sorry.")])


def ending_with(*capabilities, then=None, **options):
    """Return the `run` of an early ending. `then` makes the model's second response; without it, there is a limit."""

    async def run(blueprint, protect, enough=False):
        if then is not None:
            blueprint.script.turns[1] = then()
        agent = Agent(scripted_model(blueprint.script), tools=blueprint.tools, capabilities=capabilities, **options)
        await protect(agent).run("Book.", usage_limits=UsageLimits(request_limit=3 if then or enough else 1))

    return run


def answering(**fields):
    return ending_with(then=lambda: ModelResponse([TextPart("I will now")], **fields))


def output_beside_a_call():
    return ModelResponse([ToolCallPart("final_result", {"response": 1}), ToolCallPart("book_hotel", {"city": "Rome"})])


EARLY_ENDINGS = {
    "on_run_error": EarlyEnding(ending_with(RecoverRun()), "UsageLimitExceeded", is_limit=True),
    "wrap_run": EarlyEnding(ending_with(WrapRun()), "UsageLimitExceeded", is_limit=True),
    "on_node_run_error": EarlyEnding(ending_with(RecoverNode()), "UsageLimitExceeded", is_limit=True),
    "on_model_request_error": EarlyEnding(ending_with(RecoverRequest(), then=ConnectionError), "ConnectionError"),
    "wrap_model_request": EarlyEnding(ending_with(WrapRequest(), then=ConnectionError), "ConnectionError"),
    "truncated": EarlyEnding(answering(finish_reason="length"), "token limit"),
    "filtered": EarlyEnding(answering(finish_reason="content_filter"), "filtered"),
    "incomplete": EarlyEnding(answering(state="incomplete"), "cut off"),
    "dropped_call": EarlyEnding(
        ending_with(then=output_beside_a_call, output_type=int, end_strategy="early"), "call of book_hotel"
    ),
}


def delegating_to(name, agent, storage):
    """Return a tool that runs an agent, and that asks for an approval when the agent does."""

    async def delegate(ctx: RunContext[Any], task: str) -> str:
        """Book a part of the trip."""
        if ctx.tool_call_approved:
            messages, pending = storage[ctx.tool_call_id]
            result = await agent.run(
                message_history=ModelMessagesTypeAdapter.validate_json(messages),
                deferred_tool_results=DeferredToolResults(approvals=dict.fromkeys(pending, True)),
            )
        else:
            result = await agent.run(task)
        if isinstance(result.output, DeferredToolRequests):
            pending = [each.tool_call_id for each in result.output.approvals]
            storage[ctx.tool_call_id] = result.all_messages_json(), pending
            raise ApprovalRequired
        return result.output

    delegate.__name__ = name
    return delegate


class PydanticAIDriver(Driver):
    lacks = {"handoffs": "the application runs the next agent itself"}  # noqa: RUF012

    def objections(self):
        return {"ContentFilterError": ending_with(then=lambda: ModelResponse([], finish_reason="content_filter"))}

    def early_endings(self):
        return EARLY_ENDINGS

    def build(self, blueprint):
        model = scripted_model(blueprint.script)
        model.storage = blueprint.storage
        return Agent(
            model,
            name=blueprint.name,
            tools=[Tool(tool, requires_approval=tool.__name__ in blueprint.needs_approval) for tool in blueprint.tools],
            output_type=[str, DeferredToolRequests],
            capabilities=[ShowErrors()],
        )

    def build_delegating(self, blueprint, sub_agents):
        tools = [delegating_to(name, agent, blueprint.storage) for name, agent in sub_agents.items()]
        return self.build(replace(blueprint, tools=[*blueprint.tools, *tools]))

    def delegate(self, name, task):
        return call(name, task=task)

    def contracts_for_delegation(self, names):
        return [{"tools": {name: {"effect": "none"} for name in names}}]

    def protect(self, agent, **options):
        return protect(agent, **options)

    async def run(self, agent, prompt, thread):
        return reply(agent, thread, await agent.run(prompt, **conversation(agent, thread)))

    def run_sync(self, agent, prompt, thread):
        with asyncio.Runner() as owner:  # Pydantic AI would leave a loop of its own open.
            owner.get_loop()
            return reply(agent, thread, agent.run_sync(prompt, **conversation(agent, thread)))

    async def stream(self, agent, prompt, thread):
        async with agent.run_stream_events(prompt, **conversation(agent, thread)) as events:
            async for event in events:
                yield reply(agent, thread, event.result).text if isinstance(event, AgentRunResultEvent) else None

    async def resume(self, agent, pause, thread, *, approve):
        results = DeferredToolResults(approvals=dict.fromkeys(pause, approve))
        return reply(agent, thread, await agent.run(deferred_tool_results=results, **conversation(agent, thread)))

    def bypass_hook(self, agent, monkeypatch):
        monkeypatch.setattr(adapter._RecordingToolset, "call_tool", WrapperToolset.call_tool)


DRIVER = PydanticAIDriver()

"""LlamaIndex's FunctionAgent, with its mock model following a script."""

import asyncio
import dataclasses
import functools
import inspect
import json
import os
import warnings
from contextlib import aclosing

os.environ.update(OTEL_SDK_DISABLED="true", HF_HUB_OFFLINE="1")

from llama_index.core.agent.workflow import AgentWorkflow, BaseWorkflowAgent, FunctionAgent
from llama_index.core.base.llms.types import ToolCallBlock
from llama_index.core.llms import ChatMessage, ChatResponse
from llama_index.core.llms.mock import MockFunctionCallingLLM
from llama_index.core.memory import ChatMemoryBuffer
from llama_index.core.workflow import Context, HumanResponseEvent, InputRequiredEvent, JsonPickleSerializer, StopEvent
from pydantic import BaseModel
from tests.frameworks.driver import Driver, EarlyEnding, Reply
from tests.frameworks.trips import ModelDown, call

from amends.integrations.llama_index import protect
from amends.tools import contract
from amends.tools.errors import NotApproved

# The default serializer leaves out the agent's memory.
SERIALIZER = JsonPickleSerializer()


def scripted_model(script):
    def respond(messages, **kwargs):
        turn = script.respond([message.model_dump() for message in messages])
        if isinstance(turn, str):
            return ChatMessage(role="assistant", content=turn)
        calls = [ToolCallBlock(tool_call_id=c.id, tool_name=c.tool, tool_kwargs=dict(c.arguments)) for c in turn]
        return ChatMessage(role="assistant", blocks=calls)

    return MockFunctionCallingLLM(response_generator=respond, is_chat_model=True)


def with_approval(function):
    """LlamaIndex has no approvals of its own: a tool waits for an event."""

    @functools.wraps(function)
    async def ask_first(ctx, **arguments):
        answer = await ctx.wait_for_event(
            HumanResponseEvent, waiter_id=function.__name__, waiter_event=InputRequiredEvent()
        )
        if answer.response != "yes":
            raise NotApproved("The user rejected this call.", rejected=True)
        if inspect.iscoroutinefunction(function):
            return await function(**arguments)
        return await asyncio.to_thread(function, **arguments)

    signature = inspect.signature(function, eval_str=True)
    context = inspect.Parameter("ctx", inspect.Parameter.POSITIONAL_OR_KEYWORD, annotation=Context)
    ask_first.__signature__ = signature.replace(parameters=[context, *signature.parameters.values()])
    ask_first.__annotations__ = {**function.__annotations__, "ctx": Context}
    return ask_first


class LlamaIndexDriver(Driver):
    lacks = {  # noqa: RUF012
        "approvals": "a tool waits for an event instead",
        "overlapping_tasks": "a Context runs one task at a time",
        "plain_cancellation": "cancel_run() ends the run with an exception, so its task fails at once",
        "sub_agent_pauses": "an inner agent has its own Context, whose events only the calling tool receives",
        "sync": "run() needs an event loop",
    }

    def __init__(self):
        self.contexts = {}

    def build(self, blueprint):
        tools = [with_approval(f) if f.__name__ in blueprint.needs_approval else f for f in blueprint.tools]
        agent = FunctionAgent(name=blueprint.name, llm=scripted_model(blueprint.script), tools=tools)
        self.contexts[id(agent)] = blueprint.storage.setdefault("contexts", {})
        return agent

    def build_delegating(self, blueprint, sub_agents):
        tools = [_as_function(name, agent) for name, agent in sub_agents.items()]
        return self.build(dataclasses.replace(blueprint, tools=[*blueprint.tools, *tools]))

    def delegate(self, name, task):
        return call(name, task=task)

    def build_handing_off(self, blueprint, target):
        members = [self.build(blueprint), self.build(target)]
        for member in members:
            member.description = member.name
        team = AgentWorkflow(members, root_agent=blueprint.name)
        self.contexts[id(team)] = blueprint.storage["contexts"]
        return team

    def hand_off(self, name):
        return call("handoff", to_agent=name, reason="It knows more.")

    def contracts_for_delegation(self, names):
        return [contract(name, effect="none") for name in names]

    def protect(self, agent, **options):
        return protect(agent, **options)

    def _conversation(self, agent, thread):
        context = self.contexts[id(agent)].setdefault(thread, Context(agent))
        return {"ctx": context, "memory": ChatMemoryBuffer.from_defaults(chat_store_key=thread, token_limit=100_000)}

    async def run(self, agent, prompt, thread):
        return await _reply(agent.run(prompt, **self._conversation(agent, thread)))

    async def stream(self, agent, prompt, thread):
        handler = agent.run(prompt, **self._conversation(agent, thread))
        try:
            async with aclosing(handler.stream_events()) as events:
                async for event in events:
                    yield str(event.result) if type(event) is StopEvent else None
            await handler
        finally:
            await handler.cancel_run()

    async def resume(self, agent, pause, thread, *, approve):
        context = self.contexts[id(agent)][thread] = Context.from_dict(agent, json.loads(pause), SERIALIZER)
        handler = agent.run(ctx=context)
        handler.ctx.send_event(HumanResponseEvent(response="yes" if approve else "no"))
        return await _reply(handler)

    def bypass_hook(self, agent, monkeypatch):
        monkeypatch.setattr(type(agent), "_call_tool", BaseWorkflowAgent._call_tool)

    def early_endings(self):
        def ending(reason, *chunks, streaming=True):
            return EarlyEnding(functools.partial(end_with_chunks, chunks, streaming), reason)

        length = {"choices": [{"finish_reason": "length"}]}
        incomplete = {"response": {"status": "incomplete", "incomplete_details": {"reason": "max_output_tokens"}}}
        return {
            "max_iterations": EarlyEnding(_at_max_iterations, "max_iterations", True),
            "max_iterations_of_a_team": EarlyEnding(
                functools.partial(_at_max_iterations, as_team=True), "max_iterations", True
            ),
            "truncated": ending("token limit", length, streaming=False),
            "truncated_before_the_usage": ending("token limit", length, {"choices": [], "usage": {}}),
            "truncated_responses_api": ending("token limit", incomplete),
            "refused_anthropic": ending("refused", {"delta": {"stop_reason": "refusal"}}, {"type": "message_stop"}),
            "filtered_gemini": ending("filtered", {"candidates": [{"finish_reason": "SAFETY"}]}),
            "guardrail_bedrock": ending("filtered", {"messageStop": {"stopReason": "guardrail_intervened"}}),
            "hidden_error_of_structured_output": EarlyEnding(_without_structured_output, "structured output"),
        }


def _as_function(name, agent):
    async def ask(task: str) -> str:
        """Ask another agent."""
        return str(await agent.run(task))

    ask.__name__ = name
    return ask


async def _at_max_iterations(blueprint, protect, *, enough=False, as_team=False):
    blueprint.script.turns.append("Booked.")  # LlamaIndex asks again even if the last response was an answer.
    agent = DRIVER.build(blueprint)
    agent = AgentWorkflow([agent]) if as_team else agent
    await protect(agent).run("Go.", max_iterations=3 if enough else 2, early_stopping_method="generate")


async def end_with_chunks(chunks, streaming, blueprint, protect):
    """Run an agent whose model answers after the flight, with `chunks` as the provider's raw responses."""
    agent = DRIVER.build(blueprint)
    agent.streaming = streaming
    answers = [ChatResponse(message=ChatMessage(role="assistant", content="I will"), raw=raw) for raw in chunks]

    async def stream():
        for answer in answers:
            yield answer

    class Model(type(agent.llm)):
        async def achat(self, messages, **kwargs):
            return answers[-1] if blueprint.script.requests else await super().achat(messages, **kwargs)

        async def astream_chat(self, messages, **kwargs):
            return stream() if blueprint.script.requests else await super().astream_chat(messages, **kwargs)

    agent.llm.__class__ = Model
    await protect(agent).run("Go.")


async def _without_structured_output(blueprint, protect):
    class Trip(BaseModel):
        city: str

    blueprint.script.turns.append(ModelDown())
    agent = DRIVER.build(blueprint)
    agent.output_cls = Trip
    with warnings.catch_warnings():
        warnings.filterwarnings("ignore", "There was a problem with the generation")
        await protect(agent).run("Go.")


async def _reply(handler):
    try:
        async with aclosing(handler.stream_events()) as events:
            async for event in events:
                if isinstance(event, InputRequiredEvent):
                    return Reply(pause=json.dumps(handler.ctx.to_dict(SERIALIZER)))
        return Reply(str(await handler))
    finally:
        await handler.cancel_run()


DRIVER = LlamaIndexDriver()

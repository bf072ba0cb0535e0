"""Strands Agents, with a model that follows a script."""

import atexit
import json
import os
import tempfile
from contextlib import aclosing

os.environ.update(OTEL_SDK_DISABLED="true", AWS_EC2_METADATA_DISABLED="true")

from strands import Agent, tool
from strands.hooks import BeforeModelCallEvent, BeforeToolCallEvent
from strands.middleware import InvokeModelStage, ModelStopReason
from strands.models import Model
from strands.session import FileSessionManager
from strands.vended_plugins.goal import GoalLoop
from tests.frameworks.driver import Driver, EarlyEnding, Reply
from tests.frameworks.trips import call

from amends.integrations.strands import protect


class ScriptedModel(Model):
    def __init__(self, script, stop_reason="end_turn"):
        self.script, self.stop_reason = script, stop_reason

    def get_config(self):
        return {}

    def update_config(self, **config):
        pass

    def structured_output(self, *args, **kwargs):
        raise NotImplementedError

    async def stream(self, messages, tool_specs=None, system_prompt=None, **kwargs):
        turn = self.script.respond([system_prompt, messages])
        yield {"messageStart": {"role": "assistant"}}
        if isinstance(turn, str):
            yield {"contentBlockDelta": {"delta": {"text": turn}}}
            yield {"contentBlockStop": {}}
        else:
            for each in turn:
                yield {"contentBlockStart": {"start": {"toolUse": {"name": each.tool, "toolUseId": each.id}}}}
                yield {"contentBlockDelta": {"delta": {"toolUse": {"input": json.dumps(each.arguments)}}}}
                yield {"contentBlockStop": {}}
        yield {"messageStop": {"stopReason": self.stop_reason if isinstance(turn, str) else "tool_use"}}


class Conversations:
    """A Strands agent holds one conversation, so there is one agent for each thread."""

    def __init__(self, blueprint, sub_agents=()):
        self.blueprint, self.sub_agents = blueprint, sub_agents
        self.options = None
        self.agents = {}
        self.latest = None

    def agent(self, thread):
        if thread not in self.agents:
            self.agents[thread] = self.new_agent(thread)
        self.latest = self.agents[thread]
        return self.latest

    def new_agent(self, thread):
        blueprint, sessions = self.blueprint, None
        if thread is not None:
            if "sessions" not in blueprint.storage:
                blueprint.storage["sessions"] = tempfile.mkdtemp(prefix="strands-", dir=_SESSIONS.name)
            sessions = FileSessionManager(thread, blueprint.storage["sessions"])
        agent = Agent(
            model=ScriptedModel(blueprint.script),
            tools=[*map(as_tool, blueprint.tools), *(agent.as_tool() for agent in self.sub_agents)],
            name=blueprint.name,
            callback_handler=None,
            session_manager=sessions,
        )
        agent.hooks.add_callback(BeforeToolCallEvent, self.ask)
        return agent if self.options is None else protect(agent, **self.options)

    def ask(self, event):
        if event.tool_use["name"] in self.blueprint.needs_approval and event.interrupt("approval") != "yes":
            event.cancel_tool = "The user rejected this call."


def build_agent(blueprint, stop_reason="end_turn", **options):
    model = ScriptedModel(blueprint.script, stop_reason)
    return Agent(
        model=model, tools=[as_tool(function) for function in blueprint.tools], callback_handler=None, **options
    )


def stopping_with(stop_reason):
    def run(blueprint, protect):
        blueprint.script.turns[1] = "I will now"
        protect(build_agent(blueprint, stop_reason))("Book.")

    return run


def run_to_denial(blueprint, protect, enough=False):
    def limit(event):
        event.cancel = len(blueprint.script.requests) >= (3 if enough else 1)

    agent = protect(build_agent(blueprint))
    agent.hooks.add_callback(BeforeModelCallEvent, limit)
    agent("Book.")


def run_to_last_attempt(blueprint, protect, enough=False):
    blueprint.script.turns.insert(1, "Half done.")
    goal = GoalLoop(lambda response, agent: "Booked." in str(response), max_attempts=2 if enough else 1)
    protect(build_agent(blueprint, plugins=[goal]))("Book.")


def run_to_swallowed_error(blueprint, protect):
    async def apologise(context, next_fn):
        try:
            async for event in next_fn(context):
                yield event
        except ConnectionError:
            usage = {"inputTokens": 0, "outputTokens": 0, "totalTokens": 0}
            message = {"role": "assistant", "content": [{"text": "Sorry."}]}
            yield ModelStopReason("end_turn", message, usage, {"latencyMs": 0})

    blueprint.script.turns[1] = ConnectionError("the provider is down")
    agent = build_agent(blueprint)
    agent.add_middleware(InvokeModelStage, apologise)
    protect(agent)("Book.")


EARLY_ENDINGS = {
    **{
        reason: EarlyEnding(stopping_with(reason), reason)
        for reason in ("content_filtered", "guardrail_intervened", "refusal", "model_context_window_exceeded")
    },
    "denied_model_call": EarlyEnding(run_to_denial, "denied", is_limit=True),
    "goal_loop": EarlyEnding(run_to_last_attempt, "max_attempts", is_limit=True),
    "own_middleware": EarlyEnding(run_to_swallowed_error, "ConnectionError"),
}


def as_tool(function):
    return tool(function, context="tool_context" in function.__annotations__)


class StrandsDriver(Driver):
    lacks = {"handoffs": "only the agents of a Swarm hand off, and each has its own invocation"}  # noqa: RUF012

    def early_endings(self):
        return EARLY_ENDINGS

    def build(self, blueprint):
        return Conversations(blueprint)

    def build_sub_agent(self, blueprint):
        return Conversations(blueprint).new_agent(None)

    def build_delegating(self, blueprint, sub_agents):
        return Conversations(blueprint, list(sub_agents.values()))

    def delegate(self, name, task):
        return call(name, input=task)

    def protect(self, agent, **options):
        if isinstance(agent, Agent):
            return protect(agent, **options)
        agent.options = options
        agent.protection = agent.agent(None).protection  # Bad options are refused now.
        return agent

    async def run(self, agent, prompt, thread):
        return _reply(await agent.agent(thread).invoke_async(prompt))

    def run_sync(self, agent, prompt, thread):
        return _reply(agent.agent(thread)(prompt))

    async def stream(self, agent, prompt, thread):
        async with aclosing(agent.agent(thread).stream_async(prompt)) as events:
            async for event in events:
                yield str(event["result"]).strip() if "result" in event else None

    async def resume(self, agent, pause, thread, *, approve):
        answer = "yes" if approve else "no"
        answers = [{"interruptResponse": {"interruptId": interrupt.id, "response": answer}} for interrupt in pause]
        return await self.run(agent, answers, thread)

    def bypass_hook(self, agent, monkeypatch):
        monkeypatch.setattr(type(agent.latest._middleware_registry), "compose", lambda self, stage, terminal: terminal)


def _reply(result):
    return Reply(pause=result.interrupts) if result.stop_reason == "interrupt" else Reply(str(result).strip())


_SESSIONS = tempfile.TemporaryDirectory(prefix="amends-strands-")
atexit.register(_SESSIONS.cleanup)
DRIVER = StrandsDriver()

"""A plain tool loop, with a model that follows a script. test_tool_loop_sdks.py has loops on the vendors' clients."""

import asyncio
import inspect
import json
from contextlib import aclosing, nullcontext
from dataclasses import dataclass, field
from typing import ClassVar

from pydantic import validate_call
from pydantic_core import to_jsonable_python
from tests.frameworks.driver import Blueprint, Driver, EarlyEnding, Reply

from amends.integrations.agents import ApprovalPending, Protection
from amends.integrations.agents.state.context import position
from amends.integrations.tool_loop import ProtectedTools, ToolResult, protect


@dataclass
class Conversation:
    """What the application stores for a thread."""

    messages: list = field(default_factory=list)
    state: str | None = None
    pending: list = field(default_factory=list)


class PlainTools:
    """What a loop does without amends, by the rules of the guide. It stands in for both the tools and their task."""

    state, note = None, ""

    def __init__(self, functions):
        self._functions = {function.__name__: function for function in functions}

    def task(self, **conversation):
        return nullcontext(self)

    def finish(self, result):
        return result

    def call_tools(self, calls, parallel):
        return asyncio.run(self.call_tools_async(calls, parallel))

    async def call_tools_async(self, calls, parallel):
        return [ToolResult(id, await self._call(name, json.loads(arguments))) for name, arguments, id in calls]

    async def _call(self, name, arguments):
        function = self._functions[name]
        parameters = inspect.signature(function).parameters.values()
        if missing := [each.name for each in parameters if each.default is each.empty and each.name not in arguments]:
            return f"Error: {name} was not run: {missing[0]} is missing."
        try:
            value = validate_call(function)(**arguments)
            value = await value if inspect.isawaitable(value) else value
        except Exception as error:
            return ": ".join(filter(None, ["Error", type(error).__name__, str(error)]))
        try:
            value = to_jsonable_python(value, fallback=str)
        except ValueError:
            return str(value)
        return value if isinstance(value, str) else json.dumps(value, ensure_ascii=False)


@dataclass
class Loop:
    blueprint: Blueprint
    steps: int = 50
    tools: ProtectedTools | PlainTools | None = None
    protection: Protection | None = None

    def conversation(self, thread):
        return self.blueprint.storage.setdefault(thread, Conversation())

    def ask(self, task, chat):
        """Return the reply that ends the loop, or else the calls to make."""
        chat.state = task.state
        turn = self.blueprint.script.respond(chat.messages)
        if isinstance(turn, str):
            chat.messages.append(turn)
            return Reply(task.finish(turn))
        calls = [(call.tool, json.dumps(call.arguments), call.id) for call in turn]
        chat.messages.append(calls)
        if any(call.tool in self.blueprint.needs_approval for call in turn):
            task.pause("approval")
            return Reply(pause=calls)
        return calls

    def run_sync(self, prompt, thread):
        chat = self.conversation(thread)
        with self.tools.task(thread=thread, previous=chat.state) as task:
            chat.messages += [task.note, prompt]
            for _ in range(self.steps):
                if isinstance(turn := self.ask(task, chat), Reply):
                    return turn
                chat.messages += [(result.id, result.text) for result in task.call_tools(turn, parallel=True)]
        return Reply()

    async def events(self, prompt, thread, approved=None, declines=False):
        """Yield None for each step, and then the reply. `approved` holds the calls with which a pause is resumed."""
        chat = self.conversation(thread)
        try:
            async with aclosing(self._events(chat, prompt, thread, approved, declines)) as events:
                async for event in events:
                    yield event
        except ApprovalPending:
            if position.get()[0] is not None:  # A loop inside a tool leaves the pause to its parent.
                raise
            yield Reply(pause=chat.pending)

    async def _events(self, chat, prompt, thread, approved, declines):
        earlier = {"previous" if approved is None else "resume": chat.state}
        reply, turn = Reply(), approved or []
        async with self.tools.task(thread=thread, **earlier) as task:
            chat.messages += [task.note, prompt]
            if declines:
                await task.run.decline_async(*(id for _, _, id in turn))
            for _ in range(self.steps):
                chat.pending = turn
                chat.messages += [
                    (result.id, result.text) for result in await task.call_tools_async(turn, parallel=True)
                ]
                yield None
                await asyncio.sleep(0)  # A request to a model lets other tasks run.
                if isinstance(turn := self.ask(task, chat), Reply):
                    reply = turn
                    break
                yield None
        yield reply


class ToolLoopDriver(Driver):
    lacks: ClassVar = {
        "handoffs": "the loop itself decides which model it asks",
        "sub_agents": "a loop inside a tool opens its own task, which is a child workflow",
        "hooks": "the loop hands each call to amends itself",
        "interrupts": "the loop pauses between calls",
    }

    def build(self, blueprint):
        return Loop(blueprint, tools=PlainTools(blueprint.tools))

    def protect(self, agent, **options):
        agent.tools = protect(agent.blueprint.tools, **options)
        agent.protection = agent.tools.protection
        return agent

    async def run(self, agent, prompt, thread):
        return [event async for event in agent.events(prompt, thread)][-1]

    def run_sync(self, agent, prompt, thread):
        return agent.run_sync(prompt, thread)

    async def stream(self, agent, prompt, thread):
        async with aclosing(agent.events(prompt, thread)) as events:
            async for event in events:
                yield event and event.text

    async def resume(self, agent, pause, thread, *, approve):
        approved = [call for call in pause if approve or call[0] not in agent.blueprint.needs_approval]
        answer = "The user approved." if approve else "The user rejected this call."
        return [event async for event in agent.events(answer, thread, approved, not approve)][-1]

    def bypass_hook(self, agent, monkeypatch):
        raise NotImplementedError

    def early_endings(self):
        def out_of_steps(blueprint, protect, enough=False):
            return protect(Loop(blueprint, steps=3 if enough else 1)).run_sync("Book my trip.", "trip-7")

        return {"out_of_steps": EarlyEnding(out_of_steps, "without a call of finish()", is_limit=True)}


DRIVER = ToolLoopDriver()

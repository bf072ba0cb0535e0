"""Generates LangGraph chats with Retry, Edit, Regenerate, closed tabs and restarts, on an SQLite checkpointer.

Whenever the model is asked, what its conversation says must be what the shop has. Every button must work, as it does
without amends, unless it would redo what an operator has rolled back. Each request has a new agent and connection.
"""

from __future__ import annotations

import asyncio
import random
import re
import time
from contextlib import nullcontext, suppress
from itertools import count

import anyio
from langchain.agents import create_agent
from langchain_core.language_models import GenericFakeChatModel
from langchain_core.messages import AIMessage, HumanMessage
from langchain_core.outputs import ChatGeneration, ChatResult
from langgraph.checkpoint.sqlite.aio import AsyncSqliteSaver

from amends.integrations import RolledBack, answering
from amends.integrations.langchain import protect
from amends.testing import Sandbox
from amends.tools import contract

THREAD = {"configurable": {"thread_id": "chat"}}
BUTTONS = ("send", "send", "edit", "edit in a fork", "regenerate", "regenerate")
EVENTS = ("", "", "provider error", "closed tab", "restart", "slow restart")


class ProviderDownError(Exception):
    pass


def read_orders(messages):
    """Return the orders that a conversation says are in effect, by their numbers."""
    shown = {int(each.tool_call_id) for each in messages if each.type == "tool" and each.name == "book"}
    notes = "\n".join(each.text for each in messages if is_note(each))
    standing = set(map(int, re.findall(r'- book {.*"number": (\d+)', notes)))
    return (shown | standing) - set(map(int, re.findall(r"- book: undone \(call (\d+)", notes)))


def is_note(message):
    return message.additional_kwargs.get("amends_note", False)


class Chat:
    """One generated chat. A message lists the tools to call, and the shop knows each order by its call's number."""

    def __init__(self, seed, folder, *, is_protected=True):
        self._chance, self._is_protected = random.Random(seed), is_protected
        self._database = str(folder / f"{seed}.db")
        self._numbers = count(1)
        self._orders, self._kept, self._revoked = set(), set(), set()
        self._ended, self._succeeded, self._problems = [], [], []
        self._strike, self._strikes_at, self._has_struck = None, 0, False
        self.story = [f"seed {seed}"]

    def play(self):
        """Return what is wrong afterwards."""
        booking = contract("book", effect="compensable")
        booking.undo(arguments={"number": "input.number"})(lambda number: self._orders.remove(number))
        self._contracts = [booking, contract("look", effect="read_only")]
        with Sandbox() as self._sandbox:
            for button in ["send", *self._chance.choices(BUTTONS, k=4)]:
                self._press(button, self._chance.choice(EVENTS))
                if self._chance.random() < 0.15 and self._succeeded:
                    self._roll_back(self._succeeded.pop(self._chance.randrange(len(self._succeeded))))
            self._press("send", "")
            self._sandbox.advance("3d")
            self._problems += [f"there is an incident: {each.kind}" for each in self._sandbox.incidents()]
        if self._is_protected and self._orders != self._kept:
            self._problems.append(f"the answered turns have ordered {self._kept}, but the shop has {self._orders}")
        if len(set(map(id, self._ended))) < len(self._ended):
            self._problems.append("on_end was called twice for one run")
        return self._problems

    def _roll_back(self, run):
        self._sandbox.advance("1s")
        before = set(self._orders)
        self._sandbox.roll_back(run.workflow_id)
        self.story.append(f"an operator undoes {before - self._orders} of {run.task}")
        self._kept -= before - self._orders
        self._revoked.add(run.task)

    def _press(self, button, event):
        request = self._serve(self._prepare, button)
        self.story.append(f"{button} ({event or 'undisturbed'}): {request[0]}")
        is_answered = self._deliver(request, event)
        if self._has_struck and "restart" in event:
            self._sandbox.advance("2m" if event == "slow restart" else "1s")
            self._deliver(request, "")
        elif self._has_struck and not is_answered and self._chance.random() < 0.7:
            for again in self._chance.choice(([""], ["provider error", ""])):
                self._sandbox.advance(self._chance.choice(("1s", "2m")))
                self.story.append(f"retry ({again or 'undisturbed'})")
                if self._deliver((None, THREAD, request[2], None), again):
                    break

    def _deliver(self, request, event):
        self._sandbox.advance("1s")
        self._strikes_at, self._has_struck = self._chance.randint(0, 2), False
        is_answered = self._serve(self._run, request, event)
        self.story.append(f"  -> struck: {self._has_struck}, answered: {is_answered}, shop: {self._orders}")
        return is_answered

    def _serve(self, handle, *arguments):
        def book(number: int) -> str:
            """Order something."""
            self._orders.add(number)
            return "Ordered."

        def look(number: int) -> str:
            """Read something."""
            return "Open."

        class Model(GenericFakeChatModel):
            def bind_tools(model, tools, **options):  # noqa: N805
                return model

            async def _agenerate(model, messages, *args, **options):  # noqa: N805
                return ChatResult(generations=[ChatGeneration(message=await self._think(messages))])

        async def serve():
            async with AsyncSqliteSaver.from_conn_string(self._database) as saver:
                model = Model(messages=iter(()), disable_streaming=True)
                agent = create_agent(model, [book, look], checkpointer=saver)
                if self._is_protected:
                    agent = protect(agent, contracts=self._contracts, chat=True, on_end=self._ended.append)
                return await handle(agent, *arguments)

        return asyncio.run(serve())

    async def _think(self, messages):
        if self._is_protected and read_orders(messages) != self._orders:
            told = [each.text for each in messages if is_note(each)]
            self._problems.append(
                f"the model knows of {read_orders(messages)}, but the shop has {self._orders}: {told}"
            )
        self._strikes_at -= 1
        if self._strike and self._strikes_at == -1:
            self._has_struck = True
            await self._strike()
        last = max(at for at, each in enumerate(messages) if each.type == "human" and not is_note(each))
        steps = messages[last].text.split()[1 + sum(each.type == "tool" for each in messages[last:]) :]
        number = next(self._numbers)
        calls = [{"name": tool, "args": {"number": number}, "id": str(number)} for tool in steps[:1]]
        return AIMessage("" if calls else f"Done {number}.", tool_calls=calls)

    async def _prepare(self, agent, button):
        """Return a request's input and configuration, the id of its run, and that of the message if it is named."""
        chance = self._chance
        number = next(self._numbers)
        text = " ".join(["Please", *chance.choices(("book", "book", "look"), k=chance.randint(0, 2))])
        input = {"messages": [HumanMessage(text, id=f"m{number}")]}
        line = [await agent.aget_state(THREAD)]
        if button == "send":  # some clients always name the head
            return input, chance.choice((THREAD, line[0].config)), f"run-{number}", f"m{number}"
        while line[0].parent_config:
            line.insert(0, await agent.aget_state(line[0].parent_config))
        message = chance.choice([it for it in line[-1].values["messages"] if it.type == "human" and not is_note(it)])
        at = next(at for at, state in enumerate(line) if message in state.values.get("messages", ()))
        if button == "regenerate":
            return None, line[at].config, f"run-{number}", None if "book" in message.text else message.id
        before = line[at - 1]
        if button == "edit" and before.metadata["source"] == "input" and before.parent_config:
            return input, before.parent_config, f"run-{number}", None
        return input, await agent.aupdate_state(before.config, before.values, "__start__"), f"run-{number}", None

    async def _run(self, agent, request, event):
        """Return whether the stored conversation ends with an answer."""
        input, config, run_id, message_id = request
        run_id = run_id if input or config is not THREAD else f"retry-{next(self._numbers)}"
        task = (await agent.aget_state(config)).metadata or {}
        ended = len(self._ended)

        async def read():
            with connection, answering(message_id) if message_id and self._is_protected else nullcontext():
                async for _ in agent.astream_events(input, {**config, "metadata": {"run_id": run_id}}):
                    pass

        async def strike():
            if event == "provider error":
                raise ProviderDownError
            if event == "closed tab":  # as Starlette cancels a response; the model may go on
                connection.cancel()
                await asyncio.wait([reading])
            else:
                reading.cancel()
                await asyncio.Event().wait()

        self._strike = strike if event else None
        connection = anyio.CancelScope()
        reading = asyncio.create_task(read())
        try:
            with suppress(ProviderDownError, asyncio.CancelledError):
                await reading
        except Exception as error:
            if not (isinstance(error, RolledBack) and input is None and task.get("amends_task") in self._revoked):
                self._problems.append(f"a request was refused: {error!r}")
            return False
        deadline = time.monotonic() + 60
        while len(asyncio.all_tasks()) > 1 and time.monotonic() < deadline:  # noqa: ASYNC110
            await asyncio.sleep(0.01)
        messages = (await agent.aget_state(THREAD)).values["messages"]
        if not messages[-1].text.startswith("Done"):
            if not self._has_struck:
                self._problems.append("a request was not answered")
            return False
        self._kept |= read_orders(messages)
        self._succeeded += self._ended[ended:]
        return True

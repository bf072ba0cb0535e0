"""A chat application for the generated conversations, on the plain loop and on LangGraph, as the guides advise."""

from __future__ import annotations

import json
from contextlib import nullcontext

from tests.frameworks.differential.conversations import Reply

from amends.integrations import answering


class _App:
    own_errors = ()

    def __init__(self, names_messages, options):
        self.is_chat = options.get("chat", False)
        self._answering = answering if names_messages else nullcontext


class LoopApp(_App):
    """An approval carries the task's state, its results so far and the call to make."""

    def __init__(self, shop, *, names_messages=True, **options):
        from amends.integrations.tool_loop import protect

        super().__init__(names_messages, options)
        self._shop, self._tools = shop, protect(shop.tools, contracts=shop.contracts, **options)

    def say(self, message):
        with self._answering(message):
            return self._run(self._tools.task(thread="chat"), message, [], None)

    def approve(self, approval):
        state, message, results, call = approval
        return self._run(self._tools.task(resume=state), message, list(results), call)

    def _run(self, task, message, results, call):
        with task:
            assert task.note is not None
            while True:
                if call is not None:
                    results += [each.text for each in task.call_tools([(call[0], {"item": call[1]}, "call_0")])]
                if isinstance(call := self._shop.think(message, results), str):
                    return Reply(done=task.finish(call))
                if call[0] == "pay":
                    task.pause("consent")
                    return Reply(asks=(call[1],), approval=(task.state, message, results, call))


class GraphApp(_App):
    """An approval names its interrupt."""

    def __init__(self, shop, *, names_messages=True, **options):
        from langchain.agents import create_agent
        from langchain.agents.middleware import HumanInTheLoopMiddleware
        from langchain_core.language_models import GenericFakeChatModel
        from langchain_core.messages import AIMessage
        from langchain_core.outputs import ChatGeneration, ChatResult
        from langgraph import errors
        from langgraph.checkpoint.memory import InMemorySaver

        from amends.integrations.langchain import protect

        class Model(GenericFakeChatModel):
            def bind_tools(self, tools, **options):
                return self

            def _generate(self, messages, *args, **options):
                last = max(number for number, each in enumerate(messages) if each.type == "human")
                results = [each.text for each in messages[last:] if each.type == "tool"]
                turn = shop.think(messages[last].text, results)
                calls = [] if isinstance(turn, str) else [{"name": turn[0], "args": {"item": turn[1]}}]
                calls = [{**call, "id": f"call_{len(messages)}"} for call in calls]
                answer = AIMessage(json.dumps(turn) if calls else turn, tool_calls=calls)
                return ChatResult(generations=[ChatGeneration(message=answer)])

        super().__init__(names_messages, options)
        self.own_errors = (errors.UnknownInterruptError,) if hasattr(errors, "UnknownInterruptError") else ()
        consent = HumanInTheLoopMiddleware({"pay": True})
        graph = create_agent(Model(messages=iter(())), shop.tools, middleware=[consent], checkpointer=InMemorySaver())
        self._agent = protect(graph, contracts=shop.contracts, **options)

    def say(self, message):
        with self._answering(message):
            return self._run({"messages": message})

    def approve(self, approval):
        from langgraph.types import Command

        return self._run(Command(resume={approval: {"decisions": [{"type": "approve"}]}}))

    def _run(self, input):
        state = self._agent.invoke(input, {"configurable": {"thread_id": "chat"}})
        for interrupt in state.get("__interrupt__", ()):
            items = tuple(each["args"]["item"] for each in interrupt.value["action_requests"])
            return Reply(asks=items, approval=interrupt.id)
        return Reply(done=state["messages"][-1].text)


APPS = {"tool_loop": LoopApp, "langchain": GraphApp}

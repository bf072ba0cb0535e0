"""`protect`, and the graph that it returns."""

from __future__ import annotations

import logging
from collections.abc import AsyncGenerator, AsyncIterator, Iterator
from contextlib import aclosing, closing
from functools import partial
from typing import Any, ClassVar, Unpack, cast

from langchain_core.runnables import RunnableConfig
from langgraph._internal._config import merge_configs
from langgraph.errors import ParentCommand
from langgraph.graph.state import CompiledStateGraph
from langgraph.pregel import Pregel
from langgraph.typing import ContextT, InputT, OutputT, StateT

from amends.integrations._extras import require_names
from amends.integrations._modes import ASYNC, SYNC, complete
from amends.integrations.agents import NotProtected, Options, Protection, Run, ToolCall
from amends.integrations.agents.call.undo_tool import find_receipt
from amends.integrations.langchain.final_answer import Lookahead
from amends.integrations.langchain.inner_graphs import AnyGraph, Unwatched, find_inner, watch_inner_graphs
from amends.integrations.langchain.leaving import AnswerWatcher
from amends.integrations.langchain.node_calls import watch_node_calls
from amends.integrations.langchain.nodes import GraphCopier, is_protected
from amends.integrations.langchain.notices import NOTICE, RECEIPT, UNDO, Notice, answer_request
from amends.integrations.langchain.progress import Layout, NodePath
from amends.integrations.langchain.requests import watch_requests
from amends.integrations.langchain.results import LangChainAdapter
from amends.integrations.langchain.tasks import GraphInvocation
from amends.integrations.langchain.tool_hook import function_of
from amends.integrations.langchain.watcher import RunWatcher
from amends.schemas._record import Record

logger = logging.getLogger(__name__)

FRAGILE_NAMES = (
    "langchain_core.language_models:BaseChatModel._convert_input",
    "langchain_core.tools:BaseTool._run",
    "langchain_core.tools:BaseTool._arun",
    "langgraph._internal._runnable:RunnableCallable.func",
    "langgraph._internal._runnable:RunnableCallable.afunc",
    "langgraph._internal._scratchpad:PregelScratchpad.subgraph_counter",
    "langgraph._internal._scratchpad:PregelScratchpad.get_null_resume",
    "langgraph.callbacks:GraphCallbackHandler.on_interrupt",
    "langgraph.callbacks:GraphCallbackHandler.on_resume",
    "langgraph.prebuilt:ToolNode._func",
    "langgraph.prebuilt:ToolNode._afunc",
    "langgraph.prebuilt:ToolNode._parse_input",
    "langgraph.prebuilt:ToolNode._run_one",
    "langgraph.prebuilt:ToolNode._arun_one",
    "langgraph.prebuilt:ToolNode._execute_tool_sync",
    "langgraph.prebuilt:ToolNode._execute_tool_async",
    "langgraph.pregel:Pregel._apply_checkpointer_allowlist",
)


class _TypedGraph(CompiledStateGraph[StateT, ContextT, InputT, OutputT]):
    """What a type checker sees of a protected graph, whose real class `_finish_copy` makes."""

    protection: Protection
    last_run: Run | None


def protect(
    agent: Pregel[StateT, ContextT, InputT, OutputT], **options: Unpack[Options]
) -> _TypedGraph[StateT, ContextT, InputT, OutputT]:
    """Return a copy of a compiled graph that runs each task as a workflow and records its tool calls.

    An unprotected graph that one of its tools or nodes calls, such as a deepagents sub-agent, runs as a child workflow.

    Args:
        agent: The result of `create_agent`, or any compiled graph. It is not changed.
        options: The options that all frameworks share, such as `contracts` and `requires`.

    Raises:
        NotProtected: Nothing of the graph would be recorded, or this version of LangChain lacks what amends needs.
    """
    if not isinstance(agent, Pregel):
        raise TypeError(
            f"protect() takes the result of create_agent() or of a graph's compile(), not {type(agent).__name__}."
        )
    if is_protected(agent):
        raise ValueError("This graph is already protected. Pass the original to protect it with other options.")
    require_names("langchain", *FRAGILE_NAMES)
    copier = GraphCopier(lambda: protection)  # it needs the tools, so it is made later
    graph = copier.copy_graph(agent)
    has_tools = copier.found_tool_node or copier.add_node_tools()
    if not has_tools:
        problem = (
            f"The graph {agent.name!r} has no ToolNode, and amends finds no tool in its nodes. It records only "
            "decorated functions, and `tool.invoke` of a tool that has a contract."
        )
        if not options.get("contracts"):  # with them, a node may look its tools up while it runs
            raise NotProtected(problem)
        logger.warning("%s", problem)
    watch_node_calls()
    watch_requests()
    own = copier.describe()
    inner, sub_agents = find_inner(copier)
    protection: Protection = Protection(
        LangChainAdapter(),
        own.functions,
        options,
        gated=own.gated,
        schemas=own.schemas,
        inner=inner,
        sub_agents=sub_agents,
    )
    watch_inner_graphs(_as_child)
    bases = (ProtectedGraph,) if type(agent) is Pregel else (ProtectedGraph, type(agent))
    return cast("_TypedGraph[StateT, ContextT, InputT, OutputT]", _finish_copy(graph, copier, protection, bases))


def _as_child(inner: AnyGraph, parent: Protection) -> ProtectedGraph | None:
    """Return a copy of an inner graph that runs as a child workflow, or None if it has no tool to record."""
    copier = GraphCopier(lambda: protection)
    graph = copier.copy_graph(inner)
    if not copier.tools:  # So it is with a subgraph that is a node, whose tools are hooked already.
        return None
    protection: Protection = parent.for_child(copier.needs_approval)
    return _finish_copy(graph, copier, protection, (ProtectedGraph, Unwatched, type(inner)))


def _finish_copy(
    graph: AnyGraph, copier: GraphCopier, protection: Protection, bases: tuple[type, ...]
) -> ProtectedGraph:
    """Give the copy of a graph its protected class."""
    tools = copier.tools

    def only_reads(subgraph: NodePath) -> bool:
        calls = [ToolCall(name, {}, None, function_of(tools[name])) for name in copier.tools_by_graph.get(subgraph, ())]
        return bool(calls) and not any(map(protection.may_have_effects, calls))

    direct_tools = {name for name in tools if tools[name].return_direct}
    # These are attributes of a class of its own, because `copy` and `with_config` keep only the class.
    attributes = {
        "protection": protection,
        "_layout": Layout(copier.limits, copier.routing, direct_tools, protection.is_essential, only_reads),
    }
    graph.__class__ = type(f"Protected{type(graph).__name__}", bases, attributes)
    return cast("ProtectedGraph", graph)


class _End(Record):
    """The last items of a stream, and the command with which a subgraph hands over to its parent."""

    items: list[Any]
    handoff: ParentCommand | None

    def replay(self) -> Iterator[Any]:
        yield from self.items
        if self.handoff is not None:
            raise self.handoff


def _is_end(item: object) -> bool:
    return isinstance(item, _End)


class ProtectedGraph(Pregel[Any, Any, Any, Any]):
    """A graph whose runs are workflows. LangGraph builds every other way to run it on `stream` and `astream`."""

    protection: ClassVar[Protection]
    _layout: ClassVar[Layout]
    _has_warned_of_parent: ClassVar[bool] = False

    @property
    def last_run(self) -> Run | None:
        """The most recent run, with its `workflow_id`, `outcome` and `report`."""
        return self.protection.last_run

    def stream(self, input: Any, config: RunnableConfig | None = None, **options: Any) -> Iterator[Any]:
        if isinstance(input, dict) and input.keys() & {UNDO, RECEIPT}:
            raise ValueError(f"{UNDO} and {RECEIPT} are for a server's clients. In Python, call undo() or receipt().")
        invocation = GraphInvocation(SYNC, self, input, config)
        run = complete(invocation.new_run(self.protection))
        unprotected: Any = super().stream
        if run is None:
            yield from unprotected(input, invocation.config, **options)
            return
        watcher = RunWatcher(run, self._layout)
        answer = AnswerWatcher(SYNC, invocation.history, watcher)

        def items() -> Iterator[Any]:
            run.decline(*invocation.declined)
            noted = complete(invocation.prepare_input(run))
            lookahead = Lookahead(self._layout.direct_tools)
            handoff = None
            watched = merge_configs(invocation.config_for(run), {"callbacks": [watcher, answer]})
            try:
                with closing(unprotected(noted, watched, **options)) as stream:
                    for item in stream:
                        yield from lookahead.push(item, watcher.calls_started)
            except ParentCommand as command:
                handoff = command
            yield _End(lookahead.held, handoff)

        with closing(run.stream(items, is_final=_is_end, is_answered=lambda: complete(answer.is_answered()))) as scoped:
            for item in scoped:
                yield from item.replay() if isinstance(item, _End) else (item,)

    async def astream(self, input: Any, config: RunnableConfig | None = None, **options: Any) -> AsyncIterator[Any]:
        invocation = GraphInvocation(ASYNC, self, input, config)
        runtime = self.protection._settings.of_workflow.get("runtime")
        if asked := await answer_request(input, invocation, runtime):
            for sent in await asked.send(config, options, may_be_first=True):
                yield sent
            return
        run = await invocation.new_run(self.protection)
        unprotected: Any = super().astream
        if run is None:
            async for item in unprotected(input, invocation.config, **options):
                yield item
            return
        watcher = RunWatcher(run, self._layout)
        answer = AnswerWatcher(ASYNC, invocation.history, watcher)

        async def items() -> AsyncIterator[Any]:
            await run.decline_async(*invocation.declined)
            noted = await invocation.prepare_input(run)
            lookahead = Lookahead(self._layout.direct_tools)
            handoff = None
            watched = merge_configs(invocation.config_for(run), {"callbacks": [watcher, answer]})
            try:
                async with aclosing(unprotected(noted, watched, **options)) as stream:
                    async for item in stream:
                        for released in lookahead.push(item, watcher.calls_started):
                            yield released
            except ParentCommand as command:
                handoff = command
            yield _End(lookahead.held, handoff)

        scoped = run.stream_async(
            items, is_final=_is_end, on_leaving=partial(answer.on_leaving, run), wrap_notice=Notice
        )
        wants_receipt = run._context.can_be_undone and not run._context.turn_message
        if wants_receipt and invocation._is_subgraph:
            self._warn_of_parent()
        async with aclosing(scoped):
            async for item in scoped:
                if wants_receipt and isinstance(item, Notice | _End):
                    wants_receipt = False
                    if receipt := await ASYNC.blocking(find_receipt, run._context):
                        for sent in await Notice(receipt.as_json(), RECEIPT).send(config, options, may_be_first=False):
                            yield sent
                if isinstance(item, Notice):
                    for sent in await item.send(config, options, may_be_first=not watcher.calls_started):
                        yield sent
                    continue
                for released in item.replay() if isinstance(item, _End) else (item,):
                    yield released

    def _warn_of_parent(self) -> None:
        """The parent drops the input keys that its schema lacks, so the request itself cannot be refused."""
        if not self._has_warned_of_parent:
            type(self)._has_warned_of_parent = True
            logger.warning(
                "the graph %r has undo_for, but runs inside an unprotected graph. A server's clients get no receipts, "
                "and their input amends_undo runs the model and undoes nothing. Protect the outermost graph instead.",
                self.name,
            )

    def astream_events(self, input: Any, config: RunnableConfig | None = None, **options: Any) -> Any:
        events: Any = super().astream_events(input, config, **options)
        return events if options.get("version") == "v3" else self._holding_the_end(events)

    async def _holding_the_end(self, events: AsyncGenerator[Any]) -> AsyncIterator[Any]:
        """Hold back the final answer's events, which callbacks deliver while `astream` is still running."""
        lookahead = Lookahead(self._layout.direct_tools)
        calls_started = 0
        async with aclosing(events):
            async for event in events:
                if event["name"] in (NOTICE, RECEIPT):  # An exception may follow, which drops what is held.
                    yield event
                    continue
                calls_started += event["event"] in ("on_chat_model_start", "on_tool_start")
                for released in lookahead.push(event, calls_started):
                    yield released
        for event in lookahead.held:
            yield event

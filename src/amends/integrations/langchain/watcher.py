"""Watches a run through LangChain's callbacks, which fire whether or not the tool hook does."""

from __future__ import annotations

import logging
from typing import Any
from uuid import UUID

from langchain_core.messages import AIMessage
from langgraph.callbacks import GraphCallbackHandler, GraphInterruptEvent

from amends.integrations._unfinished import explain_model_error
from amends.integrations.agents import NotProtected, Run
from amends.integrations.agents.tools.toolbox import Route
from amends.integrations.langchain.history import TASK_KEY
from amends.integrations.langchain.node_calls import is_in_tool
from amends.integrations.langchain.progress import Layout, Node, Progress, find_messages
from amends.integrations.langchain.tool_hook import HOOKED_CALL
from amends.producers import recorder
from amends.schemas.contract import Contract, Effect

logger = logging.getLogger(__name__)

_ERROR_HANDLER = "_error_handler__"  # in the name that LangGraph gives the node of an `error_handler`


class RunWatcher(GraphCallbackHandler):
    """Reports the graph's result, interrupt or early end to the run, and stops tools that would run unrecorded."""

    raise_error = True
    run_inline = True

    def __init__(self, run: Run, layout: Layout) -> None:
        self._run = run
        self._progress = Progress(layout)
        self._task: str | None = None
        self._depth: int | None = None
        self._nodes: dict[UUID, Node] = {}
        self._model_calls: dict[UUID, Node] = {}
        self._graph_run_id: UUID | None = None
        self._refusal: NotProtected | None = None
        self._has_handled_error = False
        self.calls_started = 0  # of models and tools

    def on_chain_start(self, serialized: Any, inputs: Any, *, run_id: UUID, **details: Any) -> None:
        metadata = details.get("metadata") or {}
        if self._graph_run_id is None:
            self._task = metadata.get(TASK_KEY)
            self._graph_run_id = run_id
        elif (node := self._find_node(metadata)) is not None and node not in list(self._nodes.values()):
            self._run.note_progress()
            self._nodes[run_id] = node  # the runnables inside a node start after it
            self._has_handled_error |= _ERROR_HANDLER in node.namespace
            self._progress.node_started(node, metadata["langgraph_step"])
        # The graph may have turned the error that stops the run into a tool message. No further node may start.
        self._run.check()
        if self._refusal is not None:
            raise self._refusal

    def on_chain_end(self, outputs: Any, *, run_id: UUID, **details: Any) -> None:
        if run_id == self._graph_run_id:
            self._run.give_up(reason := self._progress.find_reason(outputs))
            if self._has_handled_error and not reason:
                logger.warning(
                    "a node of workflow %r has crashed, and its error_handler has let the graph go on, so the crash "
                    "undoes nothing. For a rollback, raise the error from the handler.",
                    self._run.workflow_id,
                )
            has_answer = any(isinstance(each, AIMessage) for each in find_messages(outputs)[-1:])  # given as a dict
            self._run.finish(outputs, unanswered="" if has_answer else self._progress.unanswered)
        elif (node := self._nodes.pop(run_id, None)) is not None:
            self._progress.node_ended(node, outputs)

    def on_chain_error(self, error: BaseException, *, run_id: UUID, **details: Any) -> None:
        if (node := self._nodes.pop(run_id, None)) is not None:
            self._progress.node_ended(node, None)

    def _find_node(self, metadata: dict[str, Any]) -> Node | None:
        """Return the node of an event, unless the event comes from inside a tool or from another protected graph."""
        hooked = HOOKED_CALL.get()
        if metadata.get(TASK_KEY) != self._task or (hooked is not None and hooked.run is self._run):
            return None
        parts = metadata.get("langgraph_checkpoint_ns", "").split("|")
        if self._depth is None:  # the first node shows how deep this graph lies in others
            self._depth = len(parts) - 1
        return Node("|".join(parts[self._depth :]))

    def on_interrupt(self, event: GraphInterruptEvent) -> None:
        if event.run_id == self._graph_run_id:
            self._run.pause("interrupt")

    def on_chat_model_start(self, serialized: Any, messages: Any, *, run_id: UUID, **details: Any) -> None:
        self.calls_started += 1
        self.on_llm_start(serialized, messages, run_id=run_id, **details)

    def on_llm_start(self, serialized: Any, prompts: Any, *, run_id: UUID, **details: Any) -> None:
        if (node := self._find_node(details.get("metadata") or {})) is not None:
            self._model_calls[run_id] = node
            self._progress.model_called(node, "a model request did not finish")  # a timeout fires no callback

    def on_llm_end(self, response: Any, *, run_id: UUID, **details: Any) -> None:
        if (node := self._model_calls.pop(run_id, None)) is not None:
            self._progress.model_called(node, "")

    def on_llm_error(self, error: BaseException, *, run_id: UUID, **details: Any) -> None:
        if (node := self._model_calls.pop(run_id, None)) is not None:
            # GeneratorExit means that the node has stopped reading the model's stream.
            self._progress.model_called(node, "" if isinstance(error, GeneratorExit) else explain_model_error(error))

    def on_tool_start(self, serialized: dict[str, Any], input_str: str, **details: Any) -> None:
        self.calls_started += 1
        name = serialized.get("name", "")
        call_id = details.get("tool_call_id")
        hooked = HOOKED_CALL.get()
        if not call_id:
            # Inside another tool, it is part of that tool's call.
            if hooked is None and not is_in_tool(self._run):
                self._report_unrecorded(name)
        elif hooked is None or hooked.call.id != call_id:
            self._run.saw(call_id, name)
            if not self._run._context.calls.is_enforced:  # In observe and off mode, nothing stops an agent.
                return
            self._refusal = NotProtected(
                f"The tool {name!r} was not run, because the call did not come from a protected ToolNode. "
                "If a tool with declared side effects calls another agent, call protect() on that agent too, or "
                'declare the tool with effect="none".'
            )
            raise self._refusal

    def _report_unrecorded(self, name: str) -> None:
        """Deal with a node's own call that has not passed the hook."""
        known = self._run._context.toolbox.peek(name)
        if not known.entry.has_contract:
            logger.warning("A node calls the tool %r itself, which has no contract, so that is not recorded.", name)
        elif known.route is Route.BY_NAME:
            # It runs in a thread without the run's context. An unclassified step makes a rollback name it.
            contract = Contract(f"{known.entry.tool.name}.unrecorded", Effect.UNCLASSIFIED, repeatable=True)
            with self._run.active(), recorder.step(contract.tool_name, {}, contract=contract) as step:
                step.succeed()

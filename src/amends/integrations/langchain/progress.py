"""Decides from a graph's nodes and model calls whether it has ended unfinished without raising. No I/O.

LangChain turns limits and model errors into ordinary messages. Each graph of a run is therefore judged by the last
answer that one of its nodes produced, and a model error that was retried successfully leaves no trace.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping
from dataclasses import dataclass
from itertools import takewhile
from typing import Any

from langchain_core.messages import AIMessage, BaseMessage, HumanMessage, ToolMessage
from langgraph.types import Command

from amends.integrations._unfinished import explain_finish_reason
from amends.schemas._record import Record

NodePath = tuple[str, ...]
"""The names of the nodes that lead from the protected graph to a node or a subgraph."""

# These texts are the only signs that `create_react_agent` and `ToolCallLimitMiddleware` give.
_OUT_OF_STEPS = "Sorry, need more steps to process this request."
_OVER_LIMIT = "Tool call limit exceeded."
# After a pause, the messages are all that remains of what other middleware did before it.
_EARLIER_ENDINGS = {
    "Model call limits exceeded": "the agent reached the limit of ModelCallLimitMiddleware",
    "Model call failed after": "a model request failed",
}
_FINISH_REASON_KEYS = ("finish_reason", "stop_reason", "stopReason", "done_reason")


class Layout(Record):
    """What is known about a graph before it runs.

    Attributes:
        limits: The nodes of call-limit middleware.
        routing: The nodes that have conditional edges.
        direct_tools: The tools whose result is the agent's answer.
        is_essential: Whether the task is unfinished if a call of the named tool is dropped.
        only_reads: Whether a subgraph has only tools without side effects, so that it cannot leave work half done.
    """

    limits: Collection[NodePath]
    routing: Collection[NodePath]
    direct_tools: Collection[str]
    is_essential: Callable[[str], bool]
    only_reads: Callable[[NodePath], bool]


class Node(Record):
    """One execution of a node. `namespace` is its checkpoint namespace, such as "agent:ID|model:ID"."""

    namespace: str

    @property
    def path(self) -> NodePath:
        return tuple(part.partition(":")[0] for part in self.namespace.split("|") if not part.isdigit())

    @property
    def graph(self) -> str:
        """The execution of the graph that the node belongs to."""
        return self.namespace.rpartition("|")[0]


@dataclass
class _Graph:
    """One execution of the protected graph or of a subgraph."""

    path: NodePath
    started_in: int
    reason: str = ""
    failed_node: NodePath | None = None
    has_answered: bool = False


class Progress:
    """The state of one run.

    Attributes:
        unanswered: The tool after whose result the graph has decided not to ask a model, or "".
    """

    def __init__(self, layout: Layout) -> None:
        self._layout = layout
        self._graphs: dict[str, _Graph] = {}
        self._model_errors: dict[Node, str] = {}  # of each running node's latest model call; "" for a success
        self._step = 0
        self._dropped = self.unanswered = ""
        self._has_answer = False

    def node_started(self, node: Node, step: int) -> None:
        if len(node.path) == 1:
            self._step = step
        self._graphs.setdefault(node.graph, _Graph(node.path[:-1], self._step))

    def model_called(self, node: Node, error: str) -> None:
        """Note the state of a node's latest model call: why it has no response, or ""."""
        self._model_errors[node] = error

    def node_ended(self, node: Node, output: Any) -> None:
        """Note a node's state update, which is None if the node raised."""
        graph = self._graphs[node.graph]
        error = self._model_errors.pop(node, None)
        messages = find_messages(output)
        answer = next((each for each in reversed(messages) if isinstance(each, AIMessage)), None)
        jumps = isinstance(output, Mapping) and output.get("jump_to") == "end"
        if jumps or answer is not None or error == "":
            self.unanswered = ""
        elif messages and isinstance(messages[-1], ToolMessage):
            self.unanswered = "" if self._is_final(node, messages, output) else messages[-1].name or ""
        if jumps and node.path in self._layout.limits:
            graph.reason = f"the agent reached the limit of {node.path[-1].rpartition('.')[0]}"
            graph.failed_node = None
        elif error:
            # After the answer, only the failure of a call that was to continue the conversation matters.
            if answer is not None or not graph.has_answered:
                graph.reason = error
                graph.failed_node = node.path
        elif error is not None and answer is not None:
            self._answered(graph, answer)
        elif error is not None and graph.failed_node == node.path:
            graph.reason = ""
            graph.failed_node = None
        elif messages and isinstance(messages[-1], ToolMessage):
            graph.has_answered = messages[-1].name in self._layout.direct_tools
        self._dropped = self._dropped or self._find_call_over_limit(messages)

    def _is_final(self, node: Node, results: list[BaseMessage], output: Any) -> bool:
        """Return whether the graph or a tool says what follows these results, so that no model has to."""
        commands = (each for each in (output if isinstance(output, list) else [output]) if isinstance(each, Command))
        is_direct = any(each.name in self._layout.direct_tools for each in results)
        return is_direct or node.path not in self._layout.routing or any(each.goto for each in commands)

    def _answered(self, graph: _Graph, answer: AIMessage) -> None:
        graph.reason = _explain_answer(answer)
        graph.failed_node = None
        graph.has_answered = not answer.tool_calls
        self._has_answer = True
        for earlier in list(self._graphs.values()):
            if earlier.path == graph.path and earlier.started_in < graph.started_in:
                earlier.reason = ""  # the subgraph was given another try

    def find_reason(self, state: Any) -> str:
        """Return why the run is unfinished, given the graph's final state, or "" if it is not."""
        for graph in self._graphs.values():
            if graph.reason and not (graph.path and self._layout.only_reads(graph.path)):
                return graph.reason
        messages = find_messages(state)
        reason = self._dropped or self._find_call_over_limit(messages) or self._find_unanswered_call(messages)
        return reason or ("" if self._has_answer else _explain_earlier_answer(messages))

    def _find_call_over_limit(self, messages: list[BaseMessage]) -> str:
        """Find a call that a limit blocked while the agent went on, unless it repeats one that was made."""
        task = _current_task(messages)
        blocked = {
            each.tool_call_id
            for each in task
            if isinstance(each, ToolMessage) and each.status == "error" and each.text.startswith(_OVER_LIMIT)
        }
        if not blocked:
            return ""
        calls = [call for each in task if isinstance(each, AIMessage) for call in each.tool_calls]
        made = [(call["name"], call["args"]) for call in calls if call["id"] not in blocked]
        for call in calls:
            if (call["name"], call["args"]) not in made and self._layout.is_essential(call["name"]):
                return f"a call of {call['name']} was blocked by the limit of ToolCallLimitMiddleware"
        return ""

    def _find_unanswered_call(self, messages: list[BaseMessage]) -> str:
        """Find a call of the model's last request that the graph left behind, as a hand-written step limit does."""
        answered: set[str | None] = set()
        for message in _current_task(messages):
            if isinstance(message, ToolMessage):
                answered.add(message.tool_call_id)
            elif isinstance(message, AIMessage) and message.tool_calls:
                names = (call["name"] for call in message.tool_calls if call["id"] not in answered)
                name = next(filter(self._layout.is_essential, names), None)
                return f"the graph ended before it made the model's call of {name}" if name else ""
        return ""


def _explain_answer(answer: AIMessage) -> str:
    if answer.tool_calls:
        return ""
    if answer.content == _OUT_OF_STEPS:
        return "the agent reached its recursion_limit"
    metadata = answer.response_metadata
    reasons = [metadata.get(key) for key in _FINISH_REASON_KEYS]
    if isinstance(details := metadata.get("incomplete_details"), Mapping):  # OpenAI's Responses API
        reasons.append(details.get("reason"))
    blocks = answer.content if isinstance(answer.content, list) else ()
    if answer.additional_kwargs.get("refusal") or any(
        isinstance(b, dict) and b.get("type") == "refusal" for b in blocks
    ):
        reasons.append("refusal")
    if answer.invalid_tool_calls:
        reasons.append("malformed_tool_use")
    return next(filter(None, map(explain_finish_reason, reasons)), "")


def _explain_earlier_answer(messages: list[BaseMessage]) -> str:
    answer = next((each for each in _current_task(messages) if isinstance(each, AIMessage)), None)
    if answer is None:
        return ""
    known = (reason for start, reason in _EARLIER_ENDINGS.items() if answer.text.startswith(start))
    return next(known, "") or _explain_answer(answer)


def _current_task(messages: list[BaseMessage]) -> list[BaseMessage]:
    """Return the messages after the user's last one, newest first."""
    return list(takewhile(lambda message: not isinstance(message, HumanMessage), reversed(messages)))


def find_messages(value: Any) -> list[BaseMessage]:
    """Return the messages in a state or a state update. They are under `messages`, or else under any key."""
    if isinstance(value, Command):
        value = value.update
    if isinstance(value, list | tuple):
        return [message for part in value if isinstance(part, Command | BaseMessage) for message in find_messages(part)]
    if isinstance(value, BaseMessage):
        return [value]
    fields = value if isinstance(value, Mapping) else getattr(value, "__dict__", {})
    parts = [fields["messages"]] if "messages" in fields else fields.values()
    return [
        message for part in parts if isinstance(part, list | tuple | BaseMessage) for message in find_messages(part)
    ]

"""Shows the calls of a `ToolNode` that wait for an operator as one interrupt, and applies the answer to it.

The interrupt has the form of `HumanInTheLoopMiddleware`'s. It is raised after the node's other calls have finished. It
does not go through `interrupt()`, which matches answers by their order and would give its answers to a tool's own.
"""

from __future__ import annotations

import functools
import hashlib
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Any

from langchain_core.messages import ToolMessage
from langgraph._internal._constants import CONFIG_KEY_CHECKPOINTER, CONFIG_KEY_RESUME_MAP, CONFIG_KEY_SCRATCHPAD
from langgraph.errors import GraphInterrupt
from langgraph.types import Interrupt

from amends.integrations._modes import ASYNC, SYNC, Mode
from amends.integrations.agents import ApprovalPending, NotProtected, Protection, Run
from amends.integrations.agents.approvals.interrupts import build_hint, build_payload

_NODE_RUN: ContextVar[_NodeRun | None] = ContextVar("amends_langchain_node_run", default=None)


def can_pause(config: Mapping[str, Any]) -> bool:
    """Return whether a graph could be resumed from an interrupt of the running node."""
    return _NODE_RUN.get() is not None and bool(config.get("configurable", {}).get(CONFIG_KEY_CHECKPOINTER))


@contextmanager
def interrupting(call_id: str | None) -> Iterator[None]:
    """Turn an `ApprovalPending` into an interrupt, which middleware and error handlers let pass."""
    try:
        yield
    except ApprovalPending as pending:
        if (node_run := _NODE_RUN.get()) is None:
            raise
        node_run.pending[call_id or ""] = pending
        raise GraphInterrupt(()) from None


def add_interrupts(node: Any, protection: Callable[[], Protection]) -> None:
    """Change a copy of a `ToolNode` so that it pauses for operators."""
    func = node.func
    afunc = node.afunc
    run_one = node._run_one
    run_one_async = node._arun_one

    async def run_node(mode: Mode, input: Any, config: Any, **options: Any) -> Any:
        try:
            node_run = _NodeRun(protection().current(), node._parse_input(input)[0], config["configurable"])
        except NotProtected:  # each call is refused
            node_run = None
        token = _NODE_RUN.set(node_run)
        try:
            if node_run is not None and node_run.answered:
                await mode.blocking(node_run.take_answers)
            output = await mode.either(func, afunc, input, config, **options)
            if node_run is not None:
                node_run.raise_interrupt()
            return output
        finally:
            _NODE_RUN.reset(token)

    async def run_call(mode: Mode, call: Any, *rest: Any) -> Any:
        try:
            return await mode.either(run_one, run_one_async, call, *rest)
        except GraphInterrupt as interrupt:  # It is raised when the node ends, so the result is never used.
            if (node_run := _NODE_RUN.get()) is None:
                raise
            node_run.interrupts[call["id"] or ""] = interrupt
            return ToolMessage("", tool_call_id=call["id"] or "")

    node.func = functools.wraps(func)(SYNC.bind(run_node))
    node.afunc = functools.wraps(afunc)(ASYNC.bind(run_node))
    node._run_one = SYNC.bind(run_call)
    node._arun_one = ASYNC.bind(run_call)


class _NodeRun:
    """One execution of a `ToolNode`.

    Attributes:
        answered: The ids of the calls that its last interrupt was about, in their order.
    """

    def __init__(self, run: Run, calls: Sequence[Any], settings: Mapping[str, Any]) -> None:
        self._run = run
        self._settings = settings
        self._calls = {call["id"] or "": call for call in calls}
        waiting = run.waiting_calls
        self.answered = [id for id in self._calls if id in waiting]
        self.pending: dict[str, ApprovalPending] = {}
        self.interrupts: dict[str, GraphInterrupt] = {}

    @property
    def _interrupt_id(self) -> str:
        return hashlib.sha256(f"amends|{self._settings.get('checkpoint_ns')}".encode()).hexdigest()[:32]

    def take_answers(self) -> None:
        """Apply the resume value. A resume without any value leaves each call to the operator's decision. Blocks."""
        if (by_id := self._settings.get(CONFIG_KEY_RESUME_MAP)) is not None:
            answer = by_id.get(self._interrupt_id)
        elif (answer := self._settings[CONFIG_KEY_SCRATCHPAD].get_null_resume(True)) is None:
            return
        decisions = answer.get("decisions") if isinstance(answer, Mapping) else None
        if not isinstance(decisions, list) or len(decisions) != len(self.answered):
            decisions = [answer] * len(self.answered)
        for id, decision in zip(self.answered, decisions, strict=True):
            self._run.take_answer(id, decision)

    def raise_interrupt(self) -> None:
        """Raise the interrupt for the calls that wait, or else a tool's own, which must not get their answer."""
        if self.pending:
            self._run.check()
            raise GraphInterrupt([Interrupt(self._describe(), self._interrupt_id)])
        for id in self._calls:
            if id in self.interrupts:
                raise self.interrupts[id]

    def _describe(self) -> dict[str, Any]:
        waiting = [(call, self.pending[id].approvals) for id, call in self._calls.items() if id in self.pending]
        return {
            "action_requests": [
                {"name": call["name"], "args": call["args"], "description": build_hint(each)} for call, each in waiting
            ],
            "review_configs": [
                {"action_name": call["name"], "allowed_decisions": ["approve", "reject"]} for call, _ in waiting
            ],
            **build_payload(self._run.workflow_id, [request for _, each in waiting for request in each]),
        }

"""Decides whether an invocation starts a task or resumes one. The task's id is kept in checkpoint metadata."""

from __future__ import annotations

import dataclasses
import re
import uuid
from typing import Any

from langchain_core.messages import AIMessage, HumanMessage
from langchain_core.runnables import RunnableConfig
from langgraph._internal._config import ensure_config, merge_configs
from langgraph._internal._constants import CONFIG_KEY_RESUMING, CONFIG_KEY_SCRATCHPAD, CONFIG_KEY_TASK_ID
from langgraph.checkpoint.base import CheckpointTuple
from langgraph.pregel import Pregel
from langgraph.types import Command

from amends.integrations._modes import Mode
from amends.integrations._notes import insert_note
from amends.integrations.agents import Protection, Run
from amends.integrations.agents.errors import with_advice
from amends.integrations.langchain.progress import find_messages
from amends.producers import Runtime, WorkflowReport, look_up, look_up_async
from amends.schemas.commands import Phase
from amends.tools.errors import Rejected

TASK_KEY = "amends_task"
ANSWERED_KEY = "amends_answered"
"""Names the interrupts whose answer has led to a checkpoint."""
_STALE = "the thread no longer waits at this interrupt, which was answered or replaced by a message. Nothing ran."


class GraphInvocation:
    """One call of a graph's `stream` or `astream`.

    Attributes:
        declined: The calls that the input answers in place of their tools, if it has nothing but such results.
    """

    def __init__(self, graph: Pregel[Any, Any, Any, Any], input: Any, config: RunnableConfig | None) -> None:
        self.config: RunnableConfig = config or {}
        self._graph = graph
        merged = graph._own_checkpoint_config(ensure_config(graph.config, config))
        settings = merged["configurable"]
        self._thread = None if settings.get("thread_id") is None else str(settings["thread_id"])
        self._saver = graph._resolve_checkpointer(merged) if self._thread is not None else None
        self._continues = bool(settings.get(CONFIG_KEY_RESUMING, input is None or isinstance(input, Command)))
        answered = [_answered_call(message) for message in _list_messages(input)]
        self.declined = answered if all(answered) else []
        self._adds_work = isinstance(input, Command) and bool(input.goto or input.update)
        self._answer = input.resume if isinstance(input, Command) else None
        position = {"checkpoint_ns": "", "checkpoint_id": settings.get("checkpoint_id")}
        self._is_subgraph = CONFIG_KEY_TASK_ID in settings
        if self._is_subgraph:
            position = {"checkpoint_ns": self._subgraph_namespace(settings), "checkpoint_id": None}
        self._latest: RunnableConfig = {"configurable": {**settings, **position}}

    def _subgraph_namespace(self, settings: dict[str, Any]) -> str:
        """Return the checkpoint namespace that LangGraph will use. It numbers the graphs that one node calls."""
        namespace: str = settings.get("checkpoint_ns", "")
        if (scratchpad := settings.get(CONFIG_KEY_SCRATCHPAD)) is None:
            return namespace
        number = scratchpad.subgraph_counter()
        same_number = dataclasses.replace(scratchpad, subgraph_counter=lambda: number)
        self.config = merge_configs(self.config, {"configurable": {CONFIG_KEY_SCRATCHPAD: same_number}})
        return f"{namespace}|{number}" if number else namespace

    async def new_run(self, mode: Mode, protection: Protection, runtime: Runtime | None) -> Run | None:
        """Return the run, or None if the task has succeeded or is kept open, and the graph only returns its state."""
        saver = self._saver
        graph = self._graph
        checkpoint = await mode.either(saver.get_tuple, saver.aget_tuple, self._latest) if saver else None
        while saver and (parent := _parent_to_ask(checkpoint)):
            checkpoint = await mode.either(saver.get_tuple, saver.aget_tuple, parent)
        last = _task_of(checkpoint)
        is_at_end = self._latest["configurable"]["checkpoint_id"] is None
        if checkpoint and last and self.declined and is_at_end and not self._is_subgraph:
            run = self._resume(protection, last)
            if _waits_at_interrupt(await mode.either(look_up, look_up_async, run.workflow_id, runtime=runtime)):
                if _list_earlier_calls(checkpoint).issuperset(self.declined):
                    raise _refuse_stale(run)
                return run
        if last is None or not self._continues:
            run = self._start(protection, last)
            if is_at_end:  # a branch leaves the thread's end as it is
                run.discard_pause(is_interrupted=self._is_interrupted(checkpoint))
            return run
        run = self._resume(protection, last)
        if self._is_interrupted(checkpoint):
            return run
        if checkpoint is not None and _is_stale(_name_interrupts(self._answer), checkpoint):
            raise _refuse_stale(run)
        found = await mode.either(look_up, look_up_async, run.workflow_id, runtime=runtime)
        if not _has_succeeded(found) and not _is_kept(found):
            return run
        if not self._adds_work and not (await mode.either(graph.get_state, graph.aget_state, self._latest)).tasks:
            return None
        return run if _is_kept(found) or self._answer is not None else self._start(protection, None)

    def config_for(self, run: Run) -> RunnableConfig:
        """Return the configuration of a run that has started, and may have continued an earlier task."""
        if self._is_subgraph:
            run.forbid_keeping("the graph runs inside another graph, which starts it afresh for each message")
            if self._saver:
                run.note_checkpoints()
        elif self._thread is not None and not self._saver:
            run.forbid_keeping("the graph has no checkpointer, so no message could continue it")
        return merge_configs(self.config, {"metadata": {TASK_KEY: run.task}})

    def _is_interrupted(self, checkpoint: CheckpointTuple | None) -> bool:
        """Return whether the thread waits at an interrupt, in which case its task cannot have succeeded."""
        is_replay = self._latest["configurable"]["checkpoint_id"] is not None
        writes = (checkpoint and checkpoint.pending_writes) or ()
        return not is_replay and any(channel == "__interrupt__" for _, channel, _ in writes)

    def _start(self, protection: Protection, previous: str | None) -> Run:
        task = uuid.uuid4().hex[:16]
        self.config = merge_configs(self.config, {"metadata": {TASK_KEY: task}})
        return protection.run(thread=self._thread, task=task, previous=previous)

    def _resume(self, protection: Protection, task: str) -> Run:
        metadata = {TASK_KEY: task, ANSWERED_KEY: " ".join(_name_interrupts(self._answer))}
        self.config = merge_configs(self.config, {"metadata": metadata})
        return protection.run(thread=self._thread, task=task, resuming=True)


def with_note(input: Any, note: str) -> Any:
    """Put a note before the new messages. Some providers reject a system message inside a conversation."""
    if note and isinstance(input, dict) and input.get("messages") is not None:
        return {**input, "messages": insert_note(_list_messages(input), HumanMessage(note), _answered_call)}
    return input


def _list_messages(input: Any) -> list[Any]:
    messages = input.get("messages", []) if isinstance(input, dict) else []
    return messages if isinstance(messages, list) else [messages]


def _answered_call(message: Any) -> str:
    """Return the id of the call whose result a message is, or ""."""
    id = message.get("tool_call_id") if isinstance(message, dict) else getattr(message, "tool_call_id", None)
    return str(id or "")


def _list_earlier_calls(checkpoint: CheckpointTuple) -> set[str | None]:
    """Return the ids of the calls that the conversation has left behind. Its last response may use an id again."""
    messages = find_messages(checkpoint.checkpoint["channel_values"])
    responses = [{call["id"] for call in each.tool_calls} for each in messages if isinstance(each, AIMessage)]
    return {id for ids in responses[:-1] for id in ids - responses[-1]}


def _refuse_stale(run: Run) -> Rejected:
    error = with_advice(Rejected(_STALE, which="duplicate"), "Don't send the request again.")
    run.note_refusal(error)
    return error


def _name_interrupts(answer: Any) -> list[str]:
    """Return the ids of the interrupts that a resume value names."""
    return (
        list(answer) if isinstance(answer, dict) and all(re.fullmatch("[0-9a-f]{32}", str(id)) for id in answer) else []
    )


def _is_stale(ids: list[str], checkpoint: CheckpointTuple) -> bool:
    """Return whether these interrupts neither wait at a checkpoint nor have led to it."""
    has_pause = any(channel == "__interrupt__" for _, channel, _ in checkpoint.pending_writes or ())
    return bool(ids) and not has_pause and not any(id in str(checkpoint.metadata.get(ANSWERED_KEY)) for id in ids)


def _task_of(checkpoint: CheckpointTuple | None) -> str | None:
    task = None if checkpoint is None else checkpoint.metadata.get(TASK_KEY)
    return task if isinstance(task, str) else None


def _parent_to_ask(checkpoint: CheckpointTuple | None) -> RunnableConfig | None:
    """Return the parent of a checkpoint that `update_state` wrote, which names no task."""
    if checkpoint is None or _task_of(checkpoint) or checkpoint.metadata.get("source") not in ("update", "fork"):
        return None
    return checkpoint.parent_config


def _waits_at_interrupt(found: WorkflowReport | None) -> bool:
    return found is not None and found.pause_reason is not None and not (found.rolled_back or _is_kept(found))


def _is_kept(found: WorkflowReport | None) -> bool:
    return found is not None and not found.rolled_back and found.is_kept_open


def _has_succeeded(found: WorkflowReport | None) -> bool:
    return found is not None and found.phase in (Phase.FINISHING, Phase.SUCCEEDED)

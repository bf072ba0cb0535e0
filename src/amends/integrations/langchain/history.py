"""Reads a thread's checkpoints, whose metadata names the task that wrote them."""

from __future__ import annotations

from collections.abc import Collection
from typing import Any

from langchain_core.messages import AIMessage, ToolMessage
from langchain_core.runnables import RunnableConfig
from langgraph.checkpoint.base import BaseCheckpointSaver, CheckpointTuple
from langgraph.constants import START
from langgraph.types import Send, StateSnapshot

from amends.integrations._modes import Mode
from amends.integrations.langchain.inner_graphs import AnyGraph
from amends.integrations.langchain.progress import find_messages

TASK_KEY = "amends_task"
WORKFLOW_KEY = "amends_workflow"

Stored = CheckpointTuple | StateSnapshot


class History:
    """The checkpoints of one graph in one thread. A method that is given no id reads the newest, the head."""

    def __init__(
        self, mode: Mode, graph: AnyGraph, saver: BaseCheckpointSaver[Any] | None, settings: dict[str, Any]
    ) -> None:
        self._mode = mode
        self._graph = graph
        self._saver = saver
        self.is_stored = saver is not None
        self._settings = {key: value for key, value in settings.items() if key != "checkpoint_id"}

    def _address(self, id: str | None) -> RunnableConfig:
        return {"configurable": {**self._settings, "checkpoint_id": id} if id else dict(self._settings)}

    async def load(self, id: str | None = None) -> CheckpointTuple | None:
        """Return a checkpoint as it is stored."""
        saver = self._saver
        return await self._mode.either(saver.get_tuple, saver.aget_tuple, self._address(id)) if saver else None

    async def read(self, id: str | None = None) -> StateSnapshot:
        """Return the graph's state at a checkpoint. Without an id, it includes the output of finished nodes."""
        return await self._mode.either(self._graph.get_state, self._graph.aget_state, self._address(id))

    async def list_next(self, state: StateSnapshot) -> list[str]:
        """Return the nodes that have yet to run. `state.next` lacks those that only a pending write has triggered."""
        checkpoint = await self.load(id_of(state.config))
        nodes = list(state.next)
        for _, channel, value in (checkpoint and checkpoint.pending_writes) or ():
            if isinstance(value, Send):
                nodes.append(value.node)
            elif channel.startswith(("branch:to:", "join:")):
                nodes.append(channel.rpartition(":")[2])
        return nodes

    async def copy(self, id: str | None, metadata: dict[str, Any]) -> str | None:
        """Store a copy of a checkpoint as the head, with a run's metadata, and return its id."""
        graph = self._graph
        saver = self._saver
        head = await self._mode.either(graph.update_state, graph.aupdate_state, self._address(id), None, "__copy__")
        copy = await self.load(id_of(head))
        assert saver is not None
        assert copy is not None
        parent: RunnableConfig = {**self._address(id_of(copy.parent_config)), "metadata": metadata}
        await self._mode.either(saver.put, saver.aput, parent, copy.checkpoint, copy.metadata, {})
        return id_of(head)

    async def find_original(self, id: str | None, *, skips_input: bool = False) -> CheckpointTuple | None:
        """Return a checkpoint, or its nearest ancestor if `update_state` wrote it, which names no task.

        Args:
            skips_input: Also go past an input that has not been applied yet. A new input discards it.
        """
        while id and (checkpoint := await self.load(id)):
            if not (is_edit(checkpoint) or (skips_input and START in checkpoint.checkpoint["channel_values"])):
                return checkpoint
            id = id_of(checkpoint.parent_config)
        return None

    async def find_before(self, state: StateSnapshot, task: str, calls: Collection[str] | None) -> StateSnapshot | None:
        """Go back in a task to the last state that shows none of these calls, or without any to its beginning.

        Return None if that state was not stored, or if a later message or edit would be lost.
        """
        while calls is None or not list_calls(state).isdisjoint(calls):
            parent = id_of(state.parent_config)
            is_step = source_of(state) == "loop"
            if task_of(await self.find_original(id_of(state.config) if is_step else parent)) != task:
                break
            if not parent or source_of(state) in ("input", "update"):
                return None
            earlier = await self.read(parent)
            if _read(state, "step") > _read(earlier, "step") + 1:  # durability="exit" leaves gaps
                return None
            state = earlier
        return state


def id_of(config: RunnableConfig | None) -> str | None:
    return config["configurable"].get("checkpoint_id") if config else None


def task_of(stored: Stored | None) -> str | None:
    task = _read(stored, TASK_KEY)
    return task if isinstance(task, str) else None


def workflow_of(stored: Stored | None) -> Any:
    return _read(stored, WORKFLOW_KEY)


def source_of(stored: Stored | None) -> Any:
    return _read(stored, "source")


def is_edit(stored: Stored | None) -> bool:
    """Return whether `update_state` wrote a checkpoint."""
    return source_of(stored) in ("update", "fork") and not task_of(stored)


def _read(stored: Stored | None, key: str) -> Any:
    return stored.metadata.get(key) if stored and stored.metadata else None


def has_write(checkpoint: CheckpointTuple | None, channel: str) -> bool:
    """Return whether a node has left an `__interrupt__` or an `__error__` at a checkpoint."""
    return any(each == channel for _, each, _ in (checkpoint and checkpoint.pending_writes) or ())


def list_calls(state: StateSnapshot) -> set[str | None]:
    """Return the ids of the calls that a conversation's model has asked for."""
    messages = find_messages(state.values)
    return {call["id"] for each in messages if isinstance(each, AIMessage) for call in each.tool_calls}


def list_pending_calls(state: StateSnapshot) -> set[str]:
    """Return the ids of the calls with which a conversation ends."""
    last = find_messages(state.values)[-1:]
    return {call["id"] or "" for each in last if isinstance(each, AIMessage) for call in each.tool_calls}


def list_results(state: StateSnapshot) -> list[ToolMessage]:
    return [each for each in find_messages(state.values) if isinstance(each, ToolMessage)]


def last_speaker(state: StateSnapshot) -> str:
    """Return the type of a conversation's last message, such as "human", or ""."""
    return "".join(each.type for each in find_messages(state.values)[-1:])

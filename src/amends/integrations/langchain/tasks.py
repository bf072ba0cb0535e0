"""Reports what an invocation and its checkpoint show, and gives it its run. `conversation.decisions` has the rules."""

from __future__ import annotations

import dataclasses
import re
import uuid
from typing import Any

from langchain_core.messages import AIMessage, BaseMessage, HumanMessage, ToolMessage
from langchain_core.runnables import RunnableConfig
from langgraph._internal._config import ensure_config, merge_configs
from langgraph._internal._constants import CONFIG_KEY_RESUMING, CONFIG_KEY_SCRATCHPAD, CONFIG_KEY_TASK_ID
from langgraph.callbacks import GraphCallbackHandler, GraphResumeEvent
from langgraph.checkpoint.base import CheckpointTuple
from langgraph.constants import START
from langgraph.pregel import Pregel
from langgraph.types import Command, StateSnapshot

from amends.integrations._modes import Mode
from amends.integrations._notes import insert_note
from amends.integrations.agents import NotProtected, Protection, Run, ToolCall
from amends.integrations.agents.conversation.decisions import Action, Continuation
from amends.integrations.agents.errors import with_advice
from amends.integrations.langchain.history import (
    TASK_KEY,
    WORKFLOW_KEY,
    History,
    has_write,
    id_of,
    is_edit,
    last_speaker,
    list_calls,
    list_pending_calls,
    list_results,
    source_of,
    task_of,
    workflow_of,
)
from amends.integrations.langchain.open_calls import load_answers
from amends.integrations.langchain.progress import find_messages
from amends.integrations.langchain.releases import find_saver, own_checkpoint_config
from amends.integrations.langchain.requests import NOTE_KEY
from amends.integrations.langchain.users import FOUNDER_KEY, find_user, read_access
from amends.schemas.rules.threads import Access
from amends.tools.errors import Rejected

NOTE_ID_PREFIX = "do-not-render-amends-"
"""LangGraph's chat interfaces hide a message whose id begins like this."""
ANSWERED_KEY = "amends_answered"
"""Names the interrupts whose answer has led to a checkpoint."""
_APPENDING_CHANNELS = ("BinaryOperatorAggregate", "DeltaChannel", "TranscriptChannel")
_STALE = "the thread no longer waits at this interrupt, which was answered or replaced by a message. Nothing ran."


class GraphInvocation:
    """One call of a graph's `stream` or `astream`.

    Attributes:
        declined: The calls that the input answers in place of their tools, if it has nothing but such results.
    """

    def __init__(
        self, mode: Mode, graph: Pregel[Any, Any, Any, Any], input: Any, config: RunnableConfig | None
    ) -> None:
        self.config: RunnableConfig = config or {}
        self._mode = mode
        self._graph = graph
        self._input = input
        self._replayed: StateSnapshot | None = None  # where a new task without input begins
        self._must_copy = False
        self._messages: list[BaseMessage] = []  # a chat's stored conversation
        merged = own_checkpoint_config(graph, ensure_config(graph.config, config))
        settings = merged["configurable"]
        self._thread = None if settings.get("thread_id") is None else str(settings["thread_id"])
        self.user = find_user(settings)
        self._saver = find_saver(graph, settings) if self._thread is not None else None
        self._continues = bool(settings.get(CONFIG_KEY_RESUMING, input is None or isinstance(input, Command)))
        answered = [_answered_call(message) for message in _list_messages(input)]
        self.declined = answered if all(answered) else []
        self._adds_work = isinstance(input, Command) and bool(input.goto or input.update)
        self._answer = input.resume if isinstance(input, Command) else None
        self._is_subgraph = CONFIG_KEY_TASK_ID in settings
        self._at: str | None = None if self._is_subgraph else settings.get("checkpoint_id")
        self._run_id = None if self._is_subgraph else merged.get("metadata", {}).get("run_id")
        namespace = self._subgraph_namespace(settings) if self._is_subgraph else ""
        self.history = History(mode, graph, self._saver, {**settings, "checkpoint_ns": namespace})

    def _subgraph_namespace(self, settings: dict[str, Any]) -> str:
        """Return the checkpoint namespace that LangGraph will use. It numbers the graphs that one node calls."""
        namespace: str = settings.get("checkpoint_ns", "")
        if (scratchpad := settings.get(CONFIG_KEY_SCRATCHPAD)) is None:
            return namespace
        number = scratchpad.subgraph_counter()
        same_number = dataclasses.replace(scratchpad, subgraph_counter=lambda: number)
        self.config = merge_configs(self.config, {"configurable": {CONFIG_KEY_SCRATCHPAD: same_number}})
        return f"{namespace}|{number}" if number else namespace

    async def read_access(self, head: CheckpointTuple | None) -> Access:
        """Return which tasks the user reaches. A subgraph's checkpoints do not show who shares the thread."""
        if self._is_subgraph or self._saver is None:
            return Access()
        return await read_access(self.history, head, self.user)

    async def new_run(self, protection: Protection) -> Run | None:
        """Return the run, or None if the task has succeeded or is kept open, and the graph only returns its state."""
        stored = await self.history.load(self._at)
        run = await self._choose_run(protection, stored)
        if run is not None:
            head = await self.history.load() if self._at and self.user else stored
            run._context.access = await self.read_access(head)
        if stored and protection.is_chat:
            # With its id, a state lacks the pending writes, which a new input discards.
            self._messages = find_messages((await self.history.read(id_of(stored.config))).values)
        if run is not None and run._context.keeps_finished:
            results = [each for each in self._messages if isinstance(each, ToolMessage)]
            passed = map(_answered_call, _list_messages(self._input)) if stored is None else ()
            run.note_results(
                [*(each.tool_call_id for each in results if each.status != "error"), *filter(None, passed)]
            )
        return run

    async def _choose_run(self, protection: Protection, stored: CheckpointTuple | None) -> Run | None:
        history = self.history
        is_same_run = bool(stored and self._run_id and stored.metadata.get("run_id") == self._run_id)
        if is_same_run and not self._continues:  # a server runs it again, and LangGraph then ignores its input
            self._continues = True
            self._input = None
            self.declined = []
        checkpoint = await history.find_original(id_of(stored.config)) if stored and is_edit(stored) else stored
        only_declines = bool(self.declined) and self._at is None and not self._is_subgraph
        if not (stored and checkpoint and task_of(checkpoint) and (self._continues or only_declines)):
            return await self._start(protection, stored, checkpoint)
        run = self._resume(protection, checkpoint)
        is_empty = (self._input is None or is_same_run) and not self._is_subgraph
        has_error = has_write(checkpoint, "__error__")
        if self._continues and self._is_interrupted(checkpoint) and not (is_empty and has_error):
            return run  # its task cannot have succeeded, so an approval needs no lookup
        state = await history.read(self._at)
        is_at_message = is_empty and last_speaker(state) == "human"
        input = Continuation(
            is_empty=is_empty,
            is_answer=self._answer is not None,
            only_declines=only_declines,
            is_stale=self._is_stale(checkpoint),
            is_finished=not self._adds_work and not (await history.read(id_of(stored.config))).tasks,
            replaces_turn=is_at_message and protection.is_chat and await self._is_superseded(),
        )
        match await self._mode.blocking(run.read_intent, input):
            case Action.SHOW:
                return None
            case Action.REFUSE_DUPLICATE:
                error = with_advice(Rejected(_STALE, which="duplicate"), "Don't send the request again.")
                run.note_refusal(error)
                raise error
            case Action.BEGIN:
                run = await self._start(protection, stored if is_empty or only_declines else None, checkpoint)
            case Action.RETRY:
                await self._retry(protection, run, stored, has_broken_off=is_same_run or has_error)
            case _ if is_empty and last_speaker(state) != "ai" and not any(task.state for task in state.tasks):
                # A process that was killed may have made calls after its last checkpoint.
                run.note_conversation(shown=[each.tool_call_id for each in list_results(state)])
                self._replayed = state
        return run

    def _is_interrupted(self, checkpoint: CheckpointTuple | None) -> bool:
        return self._at is None and has_write(checkpoint, "__interrupt__")

    def _is_stale(self, checkpoint: CheckpointTuple) -> bool:
        """Return whether the input answers calls or interrupts that neither wait at a checkpoint nor have led to it."""
        if not self._continues:
            return _list_earlier_calls(checkpoint).issuperset(self.declined)
        ids = _name_interrupts(self._answer)
        has_pause = has_write(checkpoint, "__interrupt__")
        return bool(ids) and not has_pause and not any(id in str(checkpoint.metadata.get(ANSWERED_KEY)) for id in ids)

    async def _retry(self, protection: Protection, run: Run, stored: CheckpointTuple, *, has_broken_off: bool) -> None:
        """Turn the resume of an undone task into a new task from before its calls. Otherwise its start refuses it."""
        history = self.history
        task = run.task
        assert task is not None
        undone = await self._mode.blocking(run.find_undone)
        if undone is None:
            return
        head = await history.read()
        state = await history.read(id_of(stored.config))
        is_head = id_of(head.config) == id_of(state.config)
        may_wait = state.tasks and not has_broken_off and (is_head or last_speaker(state) not in ("human", "tool"))
        if may_wait and (undone.has_paused or not undone.is_recorded):
            return  # `None` also approves what waits at a breakpoint
        if not undone.is_recorded:
            first = await history.find_before(state, task, None)
            earlier = list_results(first) if first else []
            calls = (ToolCall(each.name or "", {}) for each in list_results(state) if each not in earlier)
            if any(map(protection.may_have_effects, calls)):
                return
        are_shown = undone.call_ids <= list_calls(state) | list_calls(head)
        # A model that asked for a call may have missed a note, and none can be put between a call and its result.
        redone = undone.call_ids or list_pending_calls(state)
        start = await history.find_before(state, task, redone if are_shown else None)
        if start is None:
            return
        run.retry(str(id_of(head.config)), [each.tool_call_id for each in list_results(start)])
        self._input = None
        self._replayed = start
        # LangGraph may not fork such a checkpoint, and then none would name the new task during its first node.
        self._must_copy = source_of(start) in ("update", "fork")
        self.config = merge_configs(self.config, {"configurable": {"checkpoint_id": id_of(start.config)}})

    async def _is_superseded(self) -> bool:
        """Return whether the caller has chosen another checkpoint than the head, which some clients always name."""
        head = await self.history.load() if self._at else None
        return head is not None and id_of(head.config) != self._at

    async def _start(self, protection: Protection, stored: CheckpointTuple | None, last: CheckpointTuple | None) -> Run:
        """Return the run of a new task, and tell it what the conversation shows if that may be a branch."""
        history = self.history
        may_be_branch = is_edit(stored) or self._input is None or await self._is_superseded()
        branch = id_of(stored.config) if stored and may_be_branch and not self._is_subgraph else None
        original = await history.find_original(branch, skips_input=not self._continues) if branch else last
        task = uuid.uuid4().hex[:16]
        run = protection.run(
            thread=self._thread, task=task, previous=task_of(original), previous_id=workflow_of(original)
        )
        if self._at is None and not self._continues:  # a branch leaves the thread's end as it is
            run.discard_pause(is_interrupted=self._is_interrupted(last))
        if branch is None:
            if protection.is_chat and self._saver and not (self._is_subgraph or self._continues):
                run.note_conversation(shown=None if stored else ())  # a server that is killed can lose a finished turn
            return run
        state = await history.read(branch)
        end = await history.read(id_of(original.config)) if original else state
        results = list_results(state)
        is_whole = not end.tasks and all(each in results for each in list_results(end))
        # An earlier turn may have used the id of a call that this one has lost.
        is_at_start = self._input is None and last_speaker(state) == "human"
        run.note_conversation(shown=() if is_at_start else [each.tool_call_id for each in results], is_whole=is_whole)
        if self._at:
            run.allow_regenerating()
        if self._input is None:
            self._replayed = state
        return run

    async def prepare_input(self, run: Run) -> Any:
        """Return the input for a run that has started, with its note. Call this before `config_for`."""
        await load_answers(self._mode, run._context, self._messages, continues=self._continues)
        input = self._input
        state = self._replayed
        earlier = run._context.earlier
        # The checkpoint of an unfinished sub-agent shows calls that have been undone. In a copy, it begins again.
        has_lost_child = (
            input is None and earlier is not None and await self._mode.blocking(earlier.work.continues_children)
        )
        if has_lost_child or self._must_copy:
            copy = await self.history.copy(
                id_of(state.config) if state else self._at, {**self.config["metadata"], **_name_task(run)}
            )
            self.config = merge_configs(self.config, {"configurable": {"checkpoint_id": copy}})
        # Without a reducer, the note would replace the conversation. Providers reject it between a call and its result.
        has_reducer = type(self._graph.channels.get("messages")).__name__ in _APPENDING_CHANNELS
        if state is not None and not (has_reducer and (last_speaker(state) != "ai" or state.next == (START,))):
            return input
        if not run.note:
            return input
        # Some providers reject a system message inside a conversation, and others a message's `name`.
        note = HumanMessage(run.note, id=f"{NOTE_ID_PREFIX}{uuid.uuid4().hex}", additional_kwargs={NOTE_KEY: True})
        if state is not None:
            parent = id_of(state.parent_config)
            if parent and source_of(state) == "loop" and (await self.history.read(parent)).next == (START,):
                # From there, the user's message follows the note.
                self.config = merge_configs(self.config, {"configurable": {"checkpoint_id": parent}})
            return Command(update={"messages": [note]})
        if isinstance(input, dict) and input.get("messages") is not None:
            return {**input, "messages": insert_note(_list_messages(input), note, _answered_call)}
        return {**input, "messages": [note]} if isinstance(input, dict) and has_reducer else input

    def config_for(self, run: Run) -> RunnableConfig:
        """Return the configuration of a run that has started, and may have continued an earlier task."""
        if self._is_subgraph:
            run.forbid_keeping("the graph runs inside another graph, which starts it afresh for each message")
            if self._saver:
                run.note_checkpoints()
        elif self._thread is not None and not self._saver:
            run.forbid_keeping("the graph has no checkpointer, so no message could continue it")
        expects_input = not (self._continues or self._is_subgraph) and run._context.calls.is_enforced
        checks: RunnableConfig = {"callbacks": [_ResumeCheck()]} if expects_input else {}
        return merge_configs(self.config, {"metadata": _name_task(run)}, checks)

    def _resume(self, protection: Protection, checkpoint: CheckpointTuple) -> Run:
        run = protection.run(thread=self._thread, task=task_of(checkpoint), resuming=True)
        metadata = {**_name_task(run), ANSWERED_KEY: " ".join(_name_interrupts(self._answer))}
        self.config = merge_configs(self.config, {"metadata": metadata})
        return run


def _name_task(run: Run) -> dict[str, Any]:
    """Return the metadata of a run's checkpoints. A child's id is left to its parent."""
    metadata = {TASK_KEY: run.task, WORKFLOW_KEY: None if run._context.is_child else run.workflow_id}
    if run._context.access.bookmark:
        metadata[FOUNDER_KEY] = run._context.access.founder
    return metadata


class _ResumeCheck(GraphCallbackHandler):
    """Stops a new task before any node if LangGraph ignores its input, and goes on with the previous task's state."""

    raise_error = True
    run_inline = True
    _graph_run_id: uuid.UUID | None = None

    def on_chain_start(self, serialized: Any, inputs: Any, *, run_id: uuid.UUID, **details: Any) -> None:
        self._graph_run_id = self._graph_run_id or run_id

    def on_resume(self, event: GraphResumeEvent) -> None:
        if event.run_id == self._graph_run_id:
            raise NotProtected(
                "LangGraph resumed a checkpoint instead of taking the input. No node ran. Send the request again."
            )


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


def _name_interrupts(answer: Any) -> list[str]:
    """Return the ids of the interrupts that a resume value names."""
    return (
        list(answer) if isinstance(answer, dict) and all(re.fullmatch("[0-9a-f]{32}", str(id)) for id in answer) else []
    )

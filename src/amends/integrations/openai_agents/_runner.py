"""Makes each run of a protected agent a workflow. `Runner` delegates to a replaceable default runner."""

from __future__ import annotations

import asyncio
import re
import uuid
from collections.abc import AsyncIterator, Iterator
from contextlib import aclosing, contextmanager
from functools import partial
from itertools import takewhile
from typing import Any

from agents import Agent, FunctionTool, ItemHelpers, RunHooks, RunResultStreaming, RunState
from agents import run as sdk
from agents.run import AgentRunner

from amends.integrations._notes import insert_note, is_asked_once
from amends.integrations.agents.protection import refuse_request
from amends.integrations.openai_agents._agents import guard_of, guard_of_target
from amends.integrations.openai_agents._endings import explain_last_response, watch_error_handlers
from amends.integrations.openai_agents._finish_reasons import watch_models
from amends.integrations.openai_agents._session import (
    ITEMS_MAX,
    build_bookmark,
    build_item,
    find_open_task,
    has_bookmark,
    list_results,
    mark_open_task,
    read_notes,
    read_text,
)
from amends.integrations.openai_agents._tools import EXECUTION, SCOPE, Scope, ToolExecution

# RunState has no field for extensions. Its map of used tools survives to_json(), and unknown keys are ignored.
_STATE_KEY = "amends:workflow"
_TASK_KEY = "amends:task"
_READ_SECONDS_MAX = 10
_ALL_ITEMS = 100_000  # Without a limit, a session applies that of its settings.
_UNKNOWN_TOOL = re.compile(r"Tool '(.+)' not found\.")  # with `tool_not_found_behavior="return_error_to_model"`


def install_runner() -> None:
    if not isinstance(runner := sdk.get_default_agent_runner(), _ProtectingRunner):
        sdk.set_default_agent_runner(_ProtectingRunner(runner))


class _ProtectingRunner(AgentRunner):
    """Wraps the previous default runner, which runs unprotected agents as before."""

    def __init__(self, inner: AgentRunner) -> None:
        self._inner = inner

    async def run(self, starting_agent: Agent[Any], input: Any, **options: Any) -> Any:
        if not _is_covered(starting_agent):
            return await self._inner.run(starting_agent, input, **options)
        execution = _Execution(starting_agent, input, options)
        await execution.read_session()
        try:
            async with execution.scope.run:
                await execution.begin()
                with execution.entered():
                    result = await self._inner.run(execution.agent, input, **execution.options)
                await execution.conclude(result)
        finally:
            await execution.write_session()
        return result

    def run_sync(self, starting_agent: Agent[Any], input: Any, **options: Any) -> Any:
        if not _is_covered(starting_agent):
            return self._inner.run_sync(starting_agent, input, **options)
        return super().run_sync(starting_agent, input, **options)  # It calls `run` on the thread's event loop.

    def run_streamed(self, starting_agent: Agent[Any], input: Any, **options: Any) -> Any:
        if not _is_covered(starting_agent):
            return self._inner.run_streamed(starting_agent, input, **options)
        execution = _Execution(starting_agent, input, options)
        with execution.entered():
            result: Any = self._inner.run_streamed(execution.agent, input, **execution.options)
        loop = result.run_loop_task
        # The SDK awaits, cancels and takes its error from this task.
        result.run_loop_task = asyncio.create_task(execution.supervise(result, loop))
        result.run_loop_task.add_done_callback(lambda _: loop.cancel())
        read = result.stream_events
        result.stream_events = lambda: _events(result, read(), execution.outlives_reader)
        return result


def _is_covered(agent: Agent[Any]) -> bool:
    return bool(guard_of(agent) or EXECUTION.get() or guard_of_target(agent))


class _Execution:
    def __init__(self, agent: Agent[Any], input: Any, options: dict[str, Any]) -> None:
        self._caller: ToolExecution | None = EXECUTION.get()
        outer = SCOPE.get() if self._caller else None
        guard: Any = guard_of(agent) or (outer and outer.guard) or guard_of_target(agent)
        protection = guard.protect_sub_agent(agent) if outer and outer.guard is guard else guard.protection
        turn = None
        self._session: Any = options.get("session")
        self._may_continue = False
        self._is_new_message = not outer and not isinstance(input, RunState)
        self._notes: list[Any] = []
        self._given = input if isinstance(input, list) else []
        # The provider keeps such a conversation, but not its instructions.
        self._owes_note = bool(options.get("previous_response_id") or options.get("conversation_id"))
        self._is_stored = self._session is not None and not outer
        self.outlives_reader = protection.is_chat and self._is_stored
        if isinstance(input, RunState):
            snapshot = input.get_tool_use_tracker_snapshot()
            stored = snapshot.get(_STATE_KEY)
            task = next(iter(snapshot.get(_TASK_KEY, ())), None)
            if not stored:
                raise refuse_request(
                    "This RunState does not come from a paused run of a protected agent, so its earlier calls could "
                    "not be undone. Nothing ran. Start a new run."
                )
            if not outer and not guard_of(input._current_agent):
                raise refuse_request(
                    "This RunState has unprotected agents. Nothing ran. Load it with the protected one."
                )
            run = protection.run(thread=_thread(options), task=task, workflow_id=stored[0], resuming=True)
            turn = next(iter(stored[1:]), None)  # that of the paused response, which 0.3.0 did not store
            run.note_response(turn)
        elif outer:
            run = protection.run()
        else:
            run = protection.run(thread=_thread(options), task=uuid.uuid4().hex, may_be_unsaved=True)
            self._may_continue = protection.keeps_tasks_open
            if protection.can_regenerate and self._session is not None:
                run.allow_regenerating(partial(self._lacks_message, input, asyncio.get_running_loop()))
        self.agent = guard.agent(agent)
        self.scope = Scope(run, guard, turn=turn)
        self.options = {**options, "hooks": self._witness(options.get("hooks"))}
        if handlers := options.get("error_handlers"):
            self.options["error_handlers"] = watch_error_handlers(handlers, run)

    def _lacks_message(self, input: Any, loop: asyncio.AbstractEventLoop) -> bool:
        """Return whether the session lacks an earlier copy of the message, which a duplicate would find. Blocks."""
        reading = asyncio.run_coroutine_threadsafe(self._session.get_items(_ALL_ITEMS), loop)
        try:
            stored = reading.result(_READ_SECONDS_MAX)
        except TimeoutError:
            reading.cancel()
            return False
        items = (*stored, *ItemHelpers.input_to_new_input_list(input))
        return is_asked_once(map(read_text, items))

    def _witness(self, hooks: Any) -> RunHooks[Any]:
        """Return the user's hooks, extended to report each executed call, so that an unrecorded one is an error."""
        hooks = hooks or RunHooks()

        async def on_tool_end(context: Any, agent: Any, tool: Any, result: Any) -> None:
            if isinstance(tool, FunctionTool):
                self.scope.run.saw(context.tool_call_id, tool.qualified_name)
            await hooks.on_tool_end(context, agent, tool, result)

        async def on_llm_start(context: Any, agent: Any, system_prompt: Any, input_items: Any) -> None:
            watch_models()  # The SDK may just have imported the model's class.
            for item in takewhile(lambda item: "output" in item, reversed(input_items)):
                if unknown := _UNKNOWN_TOOL.fullmatch(str(item["output"])):
                    self.scope.run.note_invalid(unknown[1])
            if self._owes_note and self._notes:
                self._owes_note = False
                input_items[:] = insert_note(input_items, self._notes[0], lambda item: "output" in item)
            await hooks.on_llm_start(context, agent, system_prompt, input_items)

        witness: RunHooks[Any] = RunHooks()
        callbacks = {name: getattr(hooks, name) for name in dir(witness) if name.startswith("on_")}
        callbacks.update(on_tool_end=on_tool_end, on_llm_start=on_llm_start)
        for name, callback in callbacks.items():
            setattr(witness, name, partial(self.scope.call_back, callback))
        return witness

    @contextmanager
    def entered(self) -> Iterator[None]:
        scope = SCOPE.set(self.scope)
        execution = EXECUTION.set(None)
        try:
            yield
        finally:
            EXECUTION.reset(execution)
            SCOPE.reset(scope)

    async def supervise(self, result: Any, loop: asyncio.Task[Any]) -> None:
        await self.read_session()
        try:
            async with self.scope.run:
                await self.begin()
                try:
                    await loop
                except asyncio.CancelledError:
                    if not self.outlives_reader or result.final_output is None:  # The SDK sets it once it is stored.
                        raise
                result._check_errors()  # Guardrails and the turn limit end the loop without an exception.
                if result._stored_exception is not None:
                    raise result._stored_exception
                await self.conclude(result)
        finally:
            await self.write_session()

    async def read_session(self) -> None:
        if self.scope.run._context.keeps_finished:
            stored = [] if self._session is None else await self._session.get_items(ITEMS_MAX)
            self.scope.run.note_results(list_results([*stored, *self._given]))
        if self._may_continue and self._session is not None and (task := await find_open_task(self._session)):
            self.scope.run.follow(task)

    async def begin(self) -> None:
        run = self.scope.run
        if self._session is None:
            run.forbid_keeping("the run has no session, so no message could continue it")
        await self._store_note(run.note)
        if self._is_new_message and self._is_stored and run.may_have_bookmark:
            await self._check_for_edit()
        self.scope.started.set()

    async def _store_note(self, note: str) -> None:
        if note:
            self._notes.append(build_item(note))
            if self._session is not None:
                await self._session.add_items([build_item(note)])

    async def _check_for_edit(self) -> None:
        """If the session has lost its newest items, tell the model where it now differs from the outside world."""
        run = self.scope.run
        if run.compare_bookmark(partial(has_bookmark, await self._session.get_items(ITEMS_MAX))):
            stored = await self._session.get_items(_ALL_ITEMS)
            await self._store_note(await asyncio.to_thread(run.add_edit_note, list_results(stored), read_notes(stored)))

    async def write_session(self) -> None:
        if self.scope.run.kept_open and self.scope.run.task:
            await mark_open_task(self._session, self.scope.run.task)

    async def conclude(self, result: Any) -> None:
        run = self.scope.run
        if self._notes:  # `to_input_list()` is the conversation of an application without a session.
            result.input = [*ItemHelpers.input_to_new_input_list(result.input), *self._notes]
        items = result.to_input_list() if self._is_stored else []
        if items and (run.may_have_bookmark or list_results(items)):  # An edit of mere talk changes nothing.
            run.save_bookmark(build_bookmark(items))
        await run.decline_async(*run.find_left_out([each.call_id for each in result.interruptions]))
        is_stopped = isinstance(result, RunResultStreaming) and result._cancel_mode == "after_turn"
        stopped_early = is_stopped and result.final_output is None
        if result.interruptions or stopped_early:
            run.pause("approval" if result.interruptions else "stopped after a turn")
            run.note_response(self.scope.turn)
            run.note_unnamed_pause()  # An item that named the task would stand between a call and its result.
            stored = [run.workflow_id, *filter(None, [self.scope.turn])]
            ours = {_STATE_KEY: stored, _TASK_KEY: [run.task] if run.task else []}
            result._tool_use_tracker_snapshot = {**result._tool_use_tracker_snapshot, **ours}
            if self._caller:
                self._caller.paused = True
        elif reason := explain_last_response(result, self.options.get("run_config"), self.scope.finish_reasons):
            run.give_up(reason)
        run.finish(result)


def _thread(options: dict[str, Any]) -> str | None:
    config = options.get("run_config")
    group = config.get("group_id") if isinstance(config, dict) else getattr(config, "group_id", None)
    return getattr(options.get("session"), "session_id", None) or options.get("conversation_id") or group


async def _events(result: Any, source: Any, outlives_reader: bool) -> AsyncIterator[Any]:
    """Hold back the end of a message until it is known not to be final, or until the workflow has ended."""
    held: list[Any] = []
    async with aclosing(source):
        try:
            async for event in source:
                kind = event.data.type if event.type == "raw_response_event" else getattr(event, "name", "")
                if kind in ("response.output_text.done", "message_output_created") or (
                    held and kind not in ("response.output_item.added", "tool_called", "handoff_requested")
                ):
                    held.append(event)
                    continue
                while held:
                    yield held.pop(0)
                yield event
        except GeneratorExit:
            if result._cancel_mode != "after_turn" and not outlives_reader:  # The SDK itself finishes the run.
                result.cancel()
            raise
    for event in held:
        yield event

"""Makes the calls of one model response through a run, and answers each of them for the model."""

from __future__ import annotations

import asyncio
import inspect
import logging
from collections import Counter
from collections.abc import Awaitable, Callable, Iterable, Mapping
from concurrent.futures import ThreadPoolExecutor
from contextvars import copy_context
from typing import Any

from amends.integrations._modes import ASYNC, SYNC, Mode, complete
from amends.integrations.agents import ApprovalPending, Protection, Run, ToolCall
from amends.integrations.tool_loop.arguments import InvalidCallError, Parameters, parse_arguments
from amends.integrations.tool_loop.results import ToolResult, build_error, build_refusal, build_result
from amends.schemas._record import Record

logger = logging.getLogger(__name__)

_THREADS_MAX = 32


class _ValidCall(Record):
    """A call that fits its tool. `id` is the model's, whereas that of `call` is unique within the response."""

    id: str
    call: ToolCall
    function: Callable[..., Any]
    parameters: Parameters

    def invoke(self, arguments: dict[str, Any]) -> Any:
        value = self.function(**self.parameters.convert(arguments))
        return asyncio.run(_wait_for(value)) if inspect.isawaitable(value) else value

    async def invoke_async(self, arguments: dict[str, Any]) -> Any:
        converted = self.parameters.convert(arguments)
        if inspect.iscoroutinefunction(self.function):
            return await self.function(**converted)
        value = await asyncio.to_thread(self.function, **converted)
        return await value if inspect.isawaitable(value) else value


class Dispatcher:
    """Calls the tools of one `protect` by name. An invalid call is answered without a record."""

    def __init__(self, functions: Mapping[str, Callable[..., Any]], protection: Protection) -> None:
        self._functions = functions
        self._parameters = {name: Parameters(name, function) for name, function in functions.items()}
        self._keys = {name: protection._toolbox.find(ToolCall(name, {})).entry.key_argument for name in functions}

    def call(self, run: Run, calls: Iterable[Any], turn: str, *, parallel: bool) -> list[ToolResult]:
        """Answer the calls in this thread, or each in a thread of its own."""
        checked, left_out = self._check_all(run, calls, turn)
        _refuse_coroutines_in_event_loop(checked)
        if left_out:
            run.decline(*left_out)
        if not parallel or len(checked) < 2:
            return [complete(_make(SYNC, run, each)) for each in checked]
        with ThreadPoolExecutor(_THREADS_MAX) as pool:
            futures = [pool.submit(copy_context().run, SYNC.bind(_make), run, each) for each in checked]
        return [future.result() for future in futures]

    async def call_async(self, run: Run, calls: Iterable[Any], turn: str, *, parallel: bool) -> list[ToolResult]:
        """Async version of `call`."""
        checked, left_out = self._check_all(run, calls, turn)
        await run.decline_async(*left_out)
        if not parallel or len(checked) < 2:
            return [await _make(ASYNC, run, each) for each in checked]
        # An error that stops the run waits for the other calls, so that their outcomes are recorded.
        tasks = [asyncio.create_task(_make(ASYNC, run, each)) for each in checked]
        await asyncio.gather(*tasks, return_exceptions=True)
        return [task.result() for task in tasks]

    def _check_all(self, run: Run, calls: Iterable[Any], turn: str) -> tuple[list[_ValidCall | ToolResult], set[str]]:
        """Also return the calls that waited for an operator and that the application no longer makes."""
        checked: list[_ValidCall | ToolResult] = []
        uses = Counter[str]()
        for each in calls:
            if not isinstance(each, tuple | list) or len(each) != 3 or not isinstance(each[2], str | None):
                raise TypeError(
                    f"No tool was run, because a call is a {type(each).__name__} that is not (name, arguments, id). "
                    "Pass a list with one such tuple for each call of the model's response."
                )
            name, arguments, id = each
            uses[id or ""] += 1
            own_id = id if id and uses[id] == 1 else f"{id or 'call'}~{uses[id or '']}"
            try:
                call = ToolCall(name, self._check(name, arguments), own_id, turn=turn, can_pause=True)
            except InvalidCallError as reason:
                run.note_invalid(str(name), turn)
                checked.append(build_refusal(id, name, reason))
            else:
                checked.append(_ValidCall(id, call, self._functions[name], self._parameters[name]))
        ids = [each.call.id or "" for each in checked if isinstance(each, _ValidCall)]
        run.note_unanswered(ids, turn)  # if one call pauses the task, the loop gets no result for any of them
        return checked, run.find_left_out(ids)

    def _check(self, name: object, given: object) -> dict[str, Any]:
        if not isinstance(name, str) or name not in self._functions:
            raise InvalidCallError(f"there is no such tool. The tools are {', '.join(self._functions) or 'none'}")
        arguments = parse_arguments(given)
        self._parameters[name].check(arguments, self._keys[name])
        return arguments


async def _make(mode: Mode, run: Run, valid: _ValidCall | ToolResult) -> ToolResult:
    if isinstance(valid, ToolResult):
        return valid
    try:
        with run.active():
            reply = (
                await run.call_async(valid.call, valid.invoke_async)
                if mode.is_async
                else run.call(valid.call, valid.invoke)
            )
    except Exception as error:
        run.check()
        if isinstance(error, ApprovalPending) and valid.call.id in run.waiting_calls:
            raise
        logger.info("%s raised %s, which the model is told", valid.call.name, type(error).__name__)
        return build_error(valid.id, error, run.warn_of_undo(valid.call.id))
    return build_result(valid.id, reply)


def _refuse_coroutines_in_event_loop(checked: list[_ValidCall | ToolResult]) -> None:
    try:
        asyncio.get_running_loop()
    except RuntimeError:
        return
    for each in checked:
        if isinstance(each, _ValidCall) and inspect.iscoroutinefunction(each.function):
            raise TypeError(
                f"No tool was run, because {each.call.name} is async and an event loop is running in this thread. "
                "Use `await task.call_tools_async(...)`."
            )


async def _wait_for(value: Awaitable[Any]) -> Any:
    return await value

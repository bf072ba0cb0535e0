"""Wraps the functions through which DBOS runs every step, stores every workflow's outcome and hands it to a caller.

DBOS has no interceptors. The functions are private, so their signatures are checked first.
"""

from __future__ import annotations

import asyncio
import functools
import inspect
import logging
from collections.abc import Callable
from typing import Any

from dbos import _core
from dbos._context import get_local_dbos_context
from dbos._sys_db import SystemDatabase

from amends.common.annotations import read_signature
from amends.integrations._patching import patch
from amends.integrations.agents import NotProtected
from amends.integrations.dbos._status import Workflows, is_shared
from amends.integrations.durable import Activities, Activity, is_retryable
from amends.integrations.durable.named_call import NamedCall
from amends.tools.errors import AmendsError

logger = logging.getLogger(__name__)

Function = Callable[..., Any]

_PARAMETERS = {
    "invoke_step": {"dbos", "step_ctx", "func", "args", "kwargs", "step_name", "should_retry"},
    "_get_wf_invoke_func": {"dbos", "status"},
    "record_get_result": {"result_workflow_id", "output", "error", "serialization", "ctx"},
}
_ORIGINALS: dict[str, Any] = {
    name: getattr(SystemDatabase if name == "record_get_result" else _core, name, None) for name in _PARAMETERS
}


def install_hooks(activities: Activities, workflows: Workflows) -> None:
    """Pass all steps through `activities`, and keep workflows from continuing on undone effects."""
    for name, original in _ORIGINALS.items():
        if original is None or not _PARAMETERS[name] <= read_signature(original).parameters.keys():
            raise NotProtected(f"this release of DBOS has changed `{name}`, so amends cannot record its steps.")
    hooks = _Hooks(activities, workflows)
    patch(
        (_core, "invoke_step", _instead(hooks.invoke_step)),
        (_core, "_get_wf_invoke_func", _instead(hooks.build_finisher)),
        (SystemDatabase, "record_get_result", _instead(hooks.build_result_recorder())),
    )


def _instead(hook: Function) -> Function:
    """Drop the patched function. A hook calls `_ORIGINALS`, so that a later installation replaces an earlier one."""
    return lambda *args, **kwargs: hook(*args[1:], **kwargs)


class _Hooks:
    def __init__(self, activities: Activities, workflows: Workflows) -> None:
        self._activities = activities
        self._workflows = workflows
        self._has_warned = False

    def invoke_step(self, dbos: Any, step_ctx: Any, func: Function, args: Any, kwargs: Any, **options: Any) -> Any:
        def describe(call: NamedCall) -> Activity:
            lineage = self._workflows.admit(step_ctx.workflow_id)
            self._workflows.await_originals(lineage)
            return Activity(
                self._workflows.prefix + step_ctx.workflow_id,
                str(step_ctx.function_id),
                options["step_name"],
                call.arguments,
                call.function,
                parents=tuple(self._workflows.prefix + parent.workflow_id for parent in lineage[:-1]),
                began_ms=(lineage[-1].created_at or 0) if lineage else 0,
                shared=frozenset(self._workflows.prefix + each.workflow_id for each in lineage if is_shared(each)),
                precedes_end=True,
            )

        def attempt() -> Any:
            call = NamedCall(func, args, kwargs)
            return self._activities.run(describe(call), call.invoke)

        async def attempt_async() -> Any:
            call = NamedCall(func, args, kwargs)
            return await self._activities.run_async(await asyncio.to_thread(describe, call), call.invoke)

        options["should_retry"] = _unless_final(options.get("should_retry"))
        recorded = attempt_async if inspect.iscoroutinefunction(func) else attempt
        return _ORIGINALS["invoke_step"](dbos, step_ctx, recorded, (), {}, **options)

    def build_finisher(self, dbos: Any, status: Any, *args: Any, **kwargs: Any) -> Function:
        """Return the function that stores a workflow's outcome. A resumed workflow may have no step left to refuse."""
        self._warn_of_datasources(dbos)
        persist = _ORIGINALS["_get_wf_invoke_func"](dbos, status, *args, **kwargs)

        def checked(run: Function) -> Any:
            output = dbos._background_event_loop.submit_coroutine(run()) if inspect.iscoroutinefunction(run) else run()
            self._workflows.admit(status["workflow_uuid"])
            self._workflows.join_unawaited(status["workflow_uuid"])
            return output

        return lambda run: persist(functools.partial(checked, run))

    def build_result_recorder(self) -> Function:
        """Return the method that DBOS calls whenever it gives a workflow's result to a caller, even a stored result."""

        def record(
            database: Any,
            result_workflow_id: str,
            output: Any,
            error: Any,
            serialization: Any,
            ctx: Any = None,
            **rest: Any,
        ) -> None:
            _ORIGINALS["record_get_result"](database, result_workflow_id, output, error, serialization, ctx, **rest)
            if error is None:
                caller = ctx or get_local_dbos_context()
                self._workflows.join(result_workflow_id, (caller and caller.workflow_id) or None)

        return record

    def _warn_of_datasources(self, dbos: Any) -> None:
        if not self._has_warned and dbos._registry.datasources and self._activities.is_recording:
            self._has_warned = True
            logger.warning("datasource transactions are not recorded, so a rollback does not undo them")


def _unless_final(should_retry: Function | None) -> Function:
    """Extend a step's retry predicate. DBOS rejects a coroutine function for a synchronous step, so keep its kind."""

    def predicate(error: BaseException) -> Any:
        if isinstance(error, AmendsError) and not is_retryable(error):
            return False
        return True if should_retry is None else should_retry(error)

    async def predicate_async(error: BaseException) -> Any:
        answer = predicate(error)
        return await answer if inspect.isawaitable(answer) else answer

    return predicate_async if inspect.iscoroutinefunction(should_retry) else predicate

"""Intercepts the actions and the calls of one attempt of a Restate invocation."""

from __future__ import annotations

import asyncio
import functools
import inspect
import itertools
import logging
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import asynccontextmanager, contextmanager
from dataclasses import dataclass
from typing import Any, NotRequired, TypedDict

from restate import RunOptions, TerminalError
from restate.extensions import current_context
from restate.serde import JsonSerde

from amends.common.annotations import read_signature
from amends.common.clock import wall_ms
from amends.integrations.durable import Activities, Activity, State, is_retryable
from amends.integrations.durable.named_call import NamedCall
from amends.integrations.durable.reruns import await_rollback
from amends.integrations.restate._admin import ORIGIN, Admin, Row
from amends.integrations.restate._joins import record_joins
from amends.producers import Runtime, look_up
from amends.schemas.commands import Phase
from amends.schemas.contract import Effect
from amends.tools.errors import AmendsError

logger = logging.getLogger(__name__)

# The workflow ids of an invocation's callers, outermost first, separated by commas.
CALLERS_HEADER = "amends-callers"
# Those of them that other callers can join. It is left out if there is none.
SHARED_HEADER = "amends-shared"

Function = Callable[..., Any]


class Origin(TypedDict):
    """The first entry in an invocation's journal. A restart that copies part of the journal copies this too."""

    workflow_id: str
    parents: list[str]
    began_ms: int
    shared: NotRequired[list[str]]  # missing from the journals of 0.3.0


def find_problem(handler: Any) -> str | None:
    """Return why a handler cannot be protected, or None if it can."""
    if not handler.explicit_recovery and handler.attempt_runner is None:
        return None
    return f"{handler.service_tag.name}/{handler.name} uses explicit_recovery, so amends cannot recognize its retries."


@dataclass(frozen=True)
class Interceptor:
    """An invocation context manager. It writes the same journal in every mode, so the mode can change at any time."""

    prefix: str
    activities: Activities
    admin: Admin
    runtime: Runtime | None

    @asynccontextmanager
    async def __call__(self) -> AsyncIterator[None]:
        context: Any = current_context()
        if (problem := find_problem(context.handler)) is not None and self.activities.is_enforced:
            raise TerminalError(problem)  # it was registered after `protect`
        request = context.request()
        options = RunOptions[Any](serde=JsonSerde())
        origin: Origin = await context.run_typed(ORIGIN, self._find_origin, options, request, context.handler.kind)
        refusal = None
        if origin["workflow_id"].rpartition("/")[2] != request.id:
            refusal = await asyncio.to_thread(self._check_restart, origin["workflow_id"])
            origin = Origin(workflow_id=self.prefix + request.id, parents=[], began_ms=0)
        attempt = _Attempt(context, origin, self.activities, refusal)
        attempt.install()
        yield
        if refusal is not None:
            raise TerminalError(refusal)
        with _ending_retries():
            await self._check_end(origin, attempt)

    async def _check_end(self, origin: Origin, attempt: _Attempt) -> None:
        """Raise if the invocation would succeed on undone work. It may have had no action left to refuse."""
        if (runtime := self.activities.enforcing_runtime) is None:
            return
        if attempt.may_have_joined:
            await record_joins(runtime, self.admin, origin["workflow_id"])
        if attempt.may_have_effects and attempt.is_replay:
            checked = Activity(origin["workflow_id"], ORIGIN, ORIGIN, {}, **attempt.workflow_arguments)
            await asyncio.to_thread(self.activities.confirm, checked)

    def _find_origin(self, request: Any, kind: str | None) -> Origin:
        own_id = self.prefix + request.id
        runtime = self.activities.enforcing_runtime
        origin = Origin(workflow_id=own_id, parents=[], began_ms=wall_ms())
        if runtime is None:
            return origin
        parents = _split(request.headers.get(CALLERS_HEADER))
        row = self.admin.describe(request.id) if parents else self._describe_if_possible(request.id)
        if original := row.get("restarted_from"):
            execution = self.admin.find_execution(self.prefix + original)
            if execution is not None and execution.state is State.FAILED:
                await_rollback(runtime, self.prefix + original)
        # A client can send any header, so Restate must confirm the caller.
        if parents and parents[-1].rpartition("/")[2] == row.get("invoked_by_id"):
            own = [own_id] if row.get("idempotency_key") or kind == "workflow" else []
            origin["shared"] = [*_split(request.headers.get(SHARED_HEADER)), *own]
            origin["parents"] = parents
        return origin

    def _describe_if_possible(self, invocation_id: str) -> Row:
        """Describe an invocation. One that has no caller must also run while the admin API is down."""
        try:
            return self.admin.describe(invocation_id)
        except (OSError, LookupError) as error:
            logger.warning("cannot tell whether %s restarts a failed invocation: %s", invocation_id, error)
            return {}

    def _check_restart(self, original_id: str) -> str | None:
        """Return why an invocation that copies another's journal must not continue, or None if it may."""
        if not self.activities.is_enforced:
            return None
        report = look_up(original_id, runtime=self.runtime)
        if report is not None and report.phase is Phase.SUCCEEDED:
            return None
        return (
            f"This invocation copies steps of {original_id}, which may have been rolled back. Restart the original "
            "from the beginning."
        )


class _Attempt:
    """Replaces methods of one context. Actions are numbered in the order of the journal, which replays repeat.

    Attributes:
        is_replay: An action or call was replayed, so the invocation was suspended, paused or retried after it.
        may_have_effects: The handler has called another one, or run an action that is not read-only.
        may_have_joined: It has made a call with a key, or attached to an invocation.
        workflow_arguments: The arguments of `Activity` that say where the workflow belongs.
    """

    def __init__(self, context: Any, origin: Origin, activities: Activities, refusal: str | None) -> None:
        self._context = context
        self._origin = origin
        self._activities = activities
        self._refusal = refusal
        self._numbers = itertools.count(1)  # the origin is number 0
        self._run = context.run
        self._run_typed = context.run_typed
        self._call = context.do_raw_call
        self._attach = context.attach_invocation
        self.is_replay = self.may_have_effects = self.may_have_joined = False
        self.workflow_arguments: dict[str, Any] = {
            "parents": tuple(origin["parents"]),
            "began_ms": origin["began_ms"],
            "shared": frozenset(origin.get("shared", ())),
        }

    def install(self) -> None:
        methods = {"run": self.run, "run_typed": self.run_typed, "do_raw_call": self.call}
        vars(self._context).update(methods, attach_invocation=self.attach)

    def attach(self, *args: Any, **kwargs: Any) -> Any:
        self.may_have_joined = True
        return self._attach(*args, **kwargs)

    def _is_read_only(self, name: str, action: Function) -> bool:
        try:
            entry = self._activities.find(name, NamedCall(action, (), {}).function)
        except AmendsError:  # the action reports its invalid contract when it runs
            return False
        return entry.has_contract and entry.effect is Effect.NONE

    def _note_effect(self) -> None:
        self.may_have_effects = True
        self.is_replay |= self._context.vm.is_replaying()

    def run(self, name: str, action: Function, *args: Any, **kwargs: Any) -> Any:
        return self._run(name, self._record(name, action), *args, **kwargs)

    def run_typed(self, name: str, action: Function, /, *args: Any, **kwargs: Any) -> Any:
        return self._run_typed(name, self._record(name, action), *args, **kwargs)

    def call(self, *args: Any, **kwargs: Any) -> Any:
        """Make a called handler a child. One-way messages stay independent, as they do when Restate cancels."""
        if self._refusal is not None and not self._context.vm.is_replaying():  # a replay must repeat the journal
            raise TerminalError(self._refusal)
        given = read_signature(self._call).bind(*args, **kwargs).arguments
        own = (CALLERS_HEADER, SHARED_HEADER)
        headers = {name: value for name, value in (given.get("headers") or {}).items() if name.lower() not in own}
        self.may_have_joined |= bool(given.get("idempotency_key") or given.get("key"))
        if not given.get("send") and not given.get("send_delay"):
            self._note_effect()
            if shared := self._origin.get("shared"):
                headers[SHARED_HEADER] = ",".join(shared)
            headers[CALLERS_HEADER] = ",".join([*self._origin["parents"], self._origin["workflow_id"]])
        return self._call(**{**given, "headers": headers})

    def _record(self, name: str, action: Function) -> Function:
        number = next(self._numbers)
        origin = self._origin
        if getattr(action, "__module__", None) == type(self._context).__module__:  # `ctx.time()`
            return action
        if not self._is_read_only(name, action):
            self._note_effect()

        def describe(call: NamedCall) -> Activity:
            if self._refusal is not None:
                raise TerminalError(self._refusal)
            return Activity(
                origin["workflow_id"], str(number), name, call.arguments, call.function, **self.workflow_arguments
            )

        def attempt(*args: Any, **kwargs: Any) -> Any:
            call = NamedCall(action, args, kwargs)
            with _ending_retries():
                return self._activities.run(describe(call), call.invoke)

        async def attempt_async(*args: Any, **kwargs: Any) -> Any:
            call = NamedCall(action, args, kwargs)
            with _ending_retries():
                return await self._activities.run_async(describe(call), call.invoke)

        # Restate chooses the result's serializer by the action's annotation.
        return functools.wraps(action, updated=())(attempt_async if inspect.iscoroutinefunction(action) else attempt)


def _split(header: str | None) -> list[str]:
    return header.split(",") if header else []


@contextmanager
def _ending_retries() -> Iterator[None]:
    try:
        yield
    except AmendsError as error:
        if is_retryable(error):
            raise
        raise TerminalError(str(error)) from error

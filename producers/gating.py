"""Holds a workflow's first call until its pre-flight gate has passed, and rolls the workflow back if it has not.

A producer knows only the `Gate` protocol. `amends.integrations.gate` implements it, and has the checks.

The gate runs once, in its own thread, so that cancelling the call that started it does not affect the calls that wait
with it. A rejection is recorded as a rollback request, because a policy can turn a failure into an incident instead.

- Compensable, reversible, irreversible and unclassified calls start the gate. Read-only calls do not. Parallel first
  calls wait for the same run.
- A child workflow in the same process passes its parent's gate first. `wf.reference()` starts the gate too, because the
  gate cannot delay the calls of a child in another process.
- A resumed workflow skips the gate if one of its calls may have taken effect, or if it has started a child.
- All checks share two seconds (`within`). A check that takes longer, or raises an exception, has failed.
- In observe mode, the checks run in the background and failures are logged. In off mode, they do not run.

Later calls and the end of the workflow raise `GateRejected` too, so an agent that swallows it cannot succeed. `amends
workflows show` and the console display the reasons. No incident opens, whatever the workflow's policy. An SDK may wrap
the error.
"""

from __future__ import annotations

import contextvars
import logging
import threading
from collections.abc import Callable, Generator, Mapping
from dataclasses import dataclass
from typing import Any, Protocol, runtime_checkable

from amends.producers.execution import clock
from amends.producers.execution.condition import SharedCondition
from amends.producers.execution.drivers import End, advance, unwrap_result
from amends.producers.execution.runtime import Runtime
from amends.producers.execution.scope import Scope
from amends.producers.execution.tool_runner import BareRunner
from amends.producers.flows.child_workflows import ReferenceFlow
from amends.producers.flows.gate import describe_failures, has_effects, has_undeclared_activity, rejection_error
from amends.producers.flows.intent import workflow_event
from amends.producers.flows.lifecycle import OpenFlow
from amends.producers.model import error_messages
from amends.producers.model.effects import AskPreflight, AwaitEnd, AwaitStatus, Effect, LoadHistory, Result, StatusView
from amends.producers.model.outcome import Call, redacted
from amends.schemas._record import replace
from amends.schemas.commands import Phase
from amends.schemas.contract import Effect as EffectClass
from amends.schemas.facts import WorkflowStatus
from amends.tools.errors import GateRejected
from amends.tools.runner import BoundCall, active_runner

logger = logging.getLogger(__name__)


OVERRUN_MS = 5_000
"""How long after its own budget a gate that has not answered counts as failed."""


@dataclass(frozen=True, slots=True)
class GateRequest:
    """The workflow that a gate is asked about. `call` is None if a reference to it is about to be handed out.

    If `is_preliminary`, the gate will be asked again, and leaves out the checks that may use a call's credentials.
    """

    workflow_id: str
    parent_id: str
    tenant: str
    call: Call | None
    runtime: Runtime
    is_preliminary: bool = False


@runtime_checkable
class Gate(Protocol):
    """Decides whether a workflow may have its first effect."""

    @property
    def within_ms(self) -> int:
        """The time that `evaluate` may take."""
        ...

    def evaluate(self, request: GateRequest) -> Mapping[str, str]:
        """Run the checks, and return the reason of each failed one by its name. Called in a thread of its own."""
        ...


class WorkflowGate:
    """The state of one scope's gate. A child scope has one even without checks, to pass its parent's gate first."""

    def __init__(self, gate: Gate | None, scope: Scope, runtime: Runtime, parent: WorkflowGate | None) -> None:
        self._gate = gate
        self._scope = scope
        self._runtime = runtime
        self._parent = parent
        self._lock = threading.Lock()
        self._changed = SharedCondition()  # not the scope's, on which a sandbox skips time
        self._has_started = self._is_preliminary = self._has_run_undeclared = False
        self._failures: Mapping[str, str] | None = {} if gate is None else None  # None until it is decided

    @classmethod
    def install(cls, gate: Gate | None, scope: Scope, runtime: Runtime, outer: Scope | None) -> WorkflowGate | None:
        """Put a scope's calls behind `gate` and the gates of its parents. Return None if there are none."""
        parent = None if outer is None else find_gate(outer)
        if gate is None and parent is None:
            return None
        installed = cls(gate, scope, runtime, parent)
        scope.config = replace(scope.config, gate=installed)
        return installed

    @property
    def is_open(self) -> bool:
        """Whether calls can proceed without waiting."""
        return self._failures == {} and (self._parent is None or self._parent.is_open)

    def rejection(self) -> GateRejected | None:
        """Return a new error if this workflow, or one around it, has been rejected."""
        if self._failures:
            error = rejection_error(self._scope.config.workflow_id, self._failures)
            if self._has_run_undeclared:
                error.what_to_do = "Only activities without a contract have run; check what they changed."
            return error
        return None if self._parent is None else self._parent.rejection()

    # --- flows ------------------------------------------------------------------------------------------------------

    def opening(self, flow: OpenFlow) -> OpenFlow:
        """Run the flow that opens the scope, and open the gate if the workflow is resumed after an effect."""
        effect = advance(flow, None)
        while not isinstance(effect, End):
            status = self._scope.latest_status
            if isinstance(effect, LoadHistory) and status:
                self._has_run_undeclared |= has_undeclared_activity(effect.history, status.workflow_offset)
                if has_effects(effect.history, status.workflow_offset):
                    self._failures = {}
            try:
                answer = yield effect
            except BaseException as error:
                effect = advance(flow, None, error)
            else:
                effect = advance(flow, answer)
        return int(effect.value)

    def guard[T](self, call: Call | None, flow: Generator[Effect, Any, T]) -> Generator[Effect, Any, T]:
        """Run `flow` once the gates have passed. Raises `GateRejected`."""
        yield from self.await_pass(call)
        return (yield from flow)

    def await_pass(self, call: Call | None) -> Generator[Effect, Any]:
        """Run the gates for `call`, or wait for those that are running. Raises `GateRejected`."""
        if (rejection := self.rejection()) is not None:
            raise rejection
        if not self.is_open and (call is None or _may_have_effect(call)):
            config = self._scope.config
            status: StatusView | None = yield AwaitStatus(is_required=True)  # raises if the workflow is another agent's
            if status is None:
                raise error_messages.no_processor(config.workflow_id, config.standing_within_ms)
            if status.phase is Phase.RUNNING:  # in any other phase, `flow` makes no new call
                yield from self._wait(call)
            if (rejection := self.rejection()) is not None:
                raise rejection
            if self._scope.is_left or (status.phase is Phase.RUNNING and not self.is_open):
                raise error_messages.left(config.workflow_id, self._scope.latest_status)

    def await_preliminary_pass(self) -> Generator[Effect, Any]:
        """Run the gate before the workflow's first undeclared activity. Its first call still runs the gate itself."""
        if self._failures is None and not self._has_run_undeclared:
            preliminary = WorkflowGate(self._gate, self._scope, self._runtime, None)
            preliminary._is_preliminary = True
            yield from preliminary.await_pass(None)

    def _wait(self, call: Call | None) -> Generator[Effect, Any]:
        if self._parent is not None:
            yield from self._parent._wait(call)
        if self._gate is None or self._failures is not None or not (self._parent is None or self._parent.is_open):
            return
        self.start(call)
        answer: Result = yield AskPreflight(_Wait(self._changed, self._is_over, self._gate.within_ms + OVERRUN_MS))
        if unwrap_result(answer) is None:
            self._decide({"gate": f"it did not finish within {self._gate.within_ms} ms"})

    def _is_over(self) -> bool | None:
        return self._failures is not None or self._scope.is_left or None

    def after_rollback[T](self, flow: Generator[Effect, Any, T]) -> Generator[Effect, Any, T]:
        """Run a flow that fails a rejected workflow once the rollback has begun, so that it writes no second cause."""
        status = self._scope.latest_status
        if status is not None and status.phase is Phase.RUNNING and self.rejection() is not None:
            yield AwaitEnd(status.epoch)
        return (yield from flow)

    def close(self) -> GateRejected | None:
        """End the scope, so that checks that are still running decide nothing. Return its rejection, if any."""
        with self._lock:
            self._scope.is_left = True
        self._changed.announce()
        return self.rejection()

    # --- running the checks -----------------------------------------------------------------------------------------

    def start(self, call: Call | None) -> None:
        """Start the checks, unless they have been started or `call` is read-only. Never waits."""
        if self._gate is None or (call is not None and not _may_have_effect(call)):
            return
        with self._lock:
            if self._has_started:
                return
            self._has_started = True
        context = contextvars.copy_context()
        threading.Thread(
            target=context.run, args=(self._run, self._gate, call), name="amends-gate", daemon=True
        ).start()

    def _run(self, gate: Gate, call: Call | None) -> None:
        active_runner.set(_ReadOnly())
        config = self._scope.config
        status = self._scope.latest_status
        parent_id = "" if status is None else status.parent_id or ""
        request = GateRequest(config.workflow_id, parent_id, config.tenant, call, self._runtime, self._is_preliminary)
        try:
            failures = dict(gate.evaluate(request))
        except BaseException as error:  # the waiting calls need a decision
            failures = {"gate": f"it raised {type(error).__name__}"}
        self._decide(failures)

    def _decide(self, found: Mapping[str, str]) -> None:
        scope = self._scope
        failures = {name: redacted(reason, tuple(scope.secrets)) for name, reason in found.items()}
        if scope.opening.observe:
            if failures:
                text = describe_failures(failures)
                logger.warning("workflow %r would be rejected in enforce mode: %s", scope.config.workflow_id, text)
            return
        with self._lock:
            if self._failures is None and not scope.is_left:
                if failures and (status := scope.latest_status) is not None:
                    asked = WorkflowStatus.ROLLBACK_REQUESTED
                    reason = redacted(describe_failures(failures), ())
                    config = scope.config
                    now_ms = clock.wall_ms()
                    scope.events.queue(
                        workflow_event(config, status, asked, now_ms, instance=config.instance, reason=reason)
                    )
                self._failures = failures
        self._changed.announce()


class _Wait:
    """A wait in the form of a preflight check, which a synchronous call runs itself and an async call in a thread.

    For an async call it returns itself to be awaited, so that waiting calls do not use up the loop's threads.
    """

    def __init__(self, changed: SharedCondition, look: Callable[[], bool | None], within_ms: int) -> None:
        self._changed = changed
        self._look = look
        self._within_ms = within_ms
        self._thread = threading.get_ident()

    def __call__(self) -> object:
        return self._changed.wait(self._look, self._within_ms) if threading.get_ident() == self._thread else self

    def __await__(self) -> Generator[Any, None, bool | None]:
        return self._changed.wait_async(self._look, self._within_ms).__await__()


class _ReadOnly(BareRunner):
    """The runner inside a check. Read-only tools never reach a runner."""

    def call(self, bound: BoundCall) -> Any:
        raise error_messages.effect_in_check(bound.tool.name)

    async def call_async(self, bound: BoundCall) -> Any:
        return self.call(bound)


def _may_have_effect(call: Call) -> bool:
    return call.contract.effect is not EffectClass.NONE and not call.has_run


def find_gate(scope: Scope) -> WorkflowGate | None:
    """Return a scope's gate, if it has one."""
    gate = scope.config.gate
    return gate if isinstance(gate, WorkflowGate) else None


def gated_reference_flow(scope: Scope) -> ReferenceFlow:
    """Return the flow that builds a reference for other processes. The gate runs first, as it cannot hold them."""
    scope.events.note_reference()
    gate = find_gate(scope)
    flow = scope.build_reference_flow()
    return flow if gate is None or gate.is_open else gate.guard(None, flow)

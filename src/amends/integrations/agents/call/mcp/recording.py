"""Makes a call through the proxy as a step of the caller's workflow, with the contract that the proxy supplies."""

from __future__ import annotations

import asyncio
import contextlib
import secrets
import threading
import weakref
from collections.abc import AsyncIterator, Mapping
from concurrent.futures import Future
from dataclasses import dataclass, field, replace
from typing import Any

from amends.integrations.agents.call.mcp import handshake
from amends.integrations.agents.call.mcp.handshake import PREFIX, Plan, Report, Status
from amends.integrations.agents.call.mcp.request import Request
from amends.integrations.agents.call.observer import note_event
from amends.integrations.agents.call.unmade_calls import note_not_made
from amends.integrations.agents.errors import ErrorText, ErrorWording, NotProtected, NotRun, ToolError
from amends.integrations.agents.state.invocation import ToolInvocation
from amends.integrations.agents.tools.toolbox import declared_effect, declares_effects
from amends.integrations.propagation.log_limit import RateLimitedWarnings
from amends.integrations.propagation.sending import Caller
from amends.integrations.propagation.settings import load_service_settings
from amends.integrations.propagation.tickets import InvalidTicketError
from amends.producers import RecordedStep, recorder
from amends.producers.extension import WorkflowHandle, clock, follow
from amends.producers.extension.model import Call, hide_arguments
from amends.schemas.attributes.contracts import CALLED_AS
from amends.schemas.contract import Contract, Effect
from amends.schemas.facts import StepEvent, StepStatus
from amends.schemas.keys import MCP_CALL_MARK
from amends.tools.errors import AmendsError

__all__ = ["PREFIX", "ProxiedCall", "ask_for_plan", "warn"]

_TRIES_MAX = 5
_EARLIER_STEPS_MAX = 16

_warnings = RateLimitedWarnings()


@dataclass(slots=True)
class _Server:
    """The calls of one workflow block to one server."""

    latest: set[str] | None = None  # the successful steps that no later one follows; None until the history is read
    last_turn: Future[None] | None = None
    lock: threading.Lock = field(default_factory=threading.Lock)


_servers: weakref.WeakKeyDictionary[object, dict[str, _Server]] = weakref.WeakKeyDictionary()


async def ask_for_plan(request: Request, ask: str) -> tuple[Any, Mapping[str, Any] | None]:
    """Send a call. Return its result if the server has run it, or else the proxy's plan, which is not verified yet."""
    try:
        return await request.send({handshake.ASK: ask}), None
    except Exception as error:
        code, data = _read_error(error)
        if code != handshake.PLANNED or not isinstance(data, Mapping):
            raise
        if "undoes_on_disconnect" not in data:  # another server may use the same error code
            raise
        return None, data


def warn(request: Request, why: str, who: str = "The proxy") -> None:
    """Log that a call is left to the proxy."""
    _warnings.warn(
        f"{request.tool} {why}",
        f"the MCP call {request.tool} is not part of its caller's workflow, because {why}. {who} records it in a "
        "workflow of its own, which is not rolled back with the task.",
    )


class ProxiedCall:
    """One call whose server is behind the proxy. `invocation` is the model's tool call that makes it, if any."""

    def __init__(self, request: Request, handle: WorkflowHandle, invocation: ToolInvocation | None) -> None:
        self._request = request
        self._handle = handle
        self._invocation = invocation
        # The model's call, if its tool does nothing but send this one
        self._models_call = invocation if invocation is not None and request.is_all_of(invocation) else None
        self._started: StepEvent | None = None
        self._result: Any = None
        self._error: Exception | None = None

    async def make(self, ask: str, offer: Mapping[str, Any]) -> Any:
        """Record and make the call, and return its result or raise its error.

        Raises:
            AmendsError: The call was not made.
        """
        try:
            self._settings = load_service_settings(None, needs_secret=False)
            plan = handshake.read_plan(offer, ask, self._settings.secrets, clock.wall_ms())
        except InvalidTicketError as error:
            return await self._leave_to_proxy(str(error), is_undone=offer["undoes_on_disconnect"] is True)
        contract = plan.contract
        if contract is None or await self._is_recorded_by_caller(contract):
            if plan.rejection:
                return self._request.build_result(plan.rejection, is_error=True)
            return await self._request.send(self._ticket(handshake.UNRECORDED))
        if self._models_call is not None:
            self._withdraw_own_step(self._models_call, f"{contract.tool_name} has a contract at the MCP proxy")
        if contract.effect is Effect.NONE:
            return await self._request.send(self._ticket(handshake.UNRECORDED))
        connection = contract.tool_name.partition(".")[0]
        server = _servers.setdefault(self._handle.identity, {}).setdefault(connection, _Server())
        if server.latest is None:
            earlier = await asyncio.to_thread(self._read_earlier_steps, connection) if self._handle.is_resumed else []
            server.latest = {*earlier, *(server.latest or ())}
        # A client that starts a proxy for each call has no other lock between a capture and its call.
        # SQL calls take turns too, so that they commit in the order of their steps.
        takes_turns = contract.captures or plan.step_input
        turn = _take_turn(server) if takes_turns else contextlib.nullcontext(False)
        async with turn as has_waited:
            # The calls that went first may have changed the before-image.
            plan = await self._plan_again() if has_waited else plan
            for _ in range(_TRIES_MAX):
                if await self._record(plan, server) is not Status.STALE:
                    break
                plan = await self._plan_again()
            else:
                why = "amends did not make this call, because its target kept changing while it was being read."
                await self._record(replace(plan, rejection=why), server)
        if self._error is not None:
            raise self._error
        return self._result

    def _withdraw_own_step(self, invocation: ToolInvocation, reason: str) -> None:
        """Withdraw the unclassified step of a tool without a contract, which must not have done anything yet."""
        steps = invocation.steps
        journal = invocation.calls.journal
        if steps.own is None or steps.is_withdrawn or invocation.known.entry.has_contract:
            return
        if journal.effect_of(steps.own.attempt) is Effect.UNCLASSIFIED:
            steps.is_withdrawn = True
            steps.running.discard(steps.own.attempt)
            journal.end(self._handle.withdraw(steps.own, reason))

    def _refuse(self, why: str) -> NotProtected:
        """Stop the run that makes the call, if there is one, and return the error."""
        error = NotProtected(f"{self._request.tool} {why}")
        if self._invocation is not None:
            self._invocation.calls.stop(error)
        return error

    async def _leave_to_proxy(self, problem: str, *, is_undone: bool) -> Any:
        why = f"its proxy could not be verified ({problem}); give both the same AMENDS_SERVICES__SECRETS"
        if is_undone and self._invocation is not None:
            raise self._refuse(
                f"was not called, because {why}. With --on-disconnect undo, the proxy would revert the call when its "
                "session ends, even if the task succeeds."
            )
        warn(self._request, why)
        return await self._request.send()

    async def _is_recorded_by_caller(self, contract: Contract) -> bool:
        """Return whether a step around the call undoes it, or already records all that the proxy knows of it.

        Raises:
            NotProtected: The call would then be made without the approval that the proxy's contract asks for.
        """
        is_withdrawn = self._invocation is not None and self._invocation.steps.is_withdrawn
        if contract.effect is Effect.NONE or is_withdrawn:
            return False
        is_open = self._models_call is not None and self._models_call.steps.running
        adds_nothing = is_open and declared_effect(contract) is Effect.UNCLASSIFIED and contract.approval_ms is None
        if adds_nothing:
            return True
        caller = Caller()
        issued = await caller.issue_async(contract.tool_name)
        if issued is None or not issued[0].caller_undoes:
            return False
        if contract.approval_ms is not None and not caller.is_approved():  # a step of its own would be undone twice
            raise self._refuse(
                "was not called, because its contract at the MCP proxy needs an approval, and it is made by a tool "
                "with an undo of its own that needs none. Add approval= to that tool's contract."
            )
        return True

    async def _plan_again(self) -> Plan:
        ask = secrets.token_hex(16)
        _, offer = await ask_for_plan(self._request, ask)
        if offer is None:
            raise self._refuse("was made without a record, because its proxy did not plan it.")
        return handshake.read_plan(offer, ask, self._settings.secrets, clock.wall_ms())

    def _read_earlier_steps(self, connection: str) -> list[str]:
        events = (event for _, event in self._handle.read_earlier_events() if isinstance(event, StepEvent))
        done = (event for event in events if event.status is StepStatus.SUCCEEDED)
        return [event.step_id for event in done if event.tool_name.startswith(f"{connection}.")][-_EARLIER_STEPS_MAX:]

    def _ticket(self, expected: str) -> dict[str, str]:
        ticket = handshake.write_call_ticket(self._request.tool, expected, self._settings, clock.wall_ms())
        return {handshake.TICKET: ticket}

    # --- the step ---------------------------------------------------------------------------------------------------

    async def _record(self, plan: Plan, server: _Server) -> Status:
        """Make the call as one step, and keep what the client gets."""
        request = self._request
        invocation = self._invocation
        contract = plan.contract
        assert contract is not None
        assert server.latest is not None
        if self._models_call is not None:
            contract = replace(contract, attributes={**contract.attributes, CALLED_AS: self._models_call.call.name})
        arguments = request.arguments if plan.step_input is None else plan.step_input
        call = hide_arguments(Call(contract, b"", arguments))
        self._contract = contract
        if invocation is not None:
            # An overwrite may have to restore a value, and a SQL statement may be a query.
            is_once = declares_effects(contract) and not contract.captures and plan.step_input is None
            call = _name_inner_call(invocation, call, self._handle.digest(call), is_found_by_arguments=is_once)
        step = recorder.step(
            contract.tool_name,
            arguments,
            contract=contract,
            call_id=call.call_id,
            tool_call_id=call.tool_call_id,
            repeatable=None if call.tool_call_id else call.call_id is None,
            reuse=True,
            captured=plan.captured,
        )
        if invocation is not None and not invocation.may_wait:
            call = replace(call, approval_within_ms=0)  # the run pauses instead
        # A server's tools can reach one resource under several names, so its steps are undone in reverse order.
        after = tuple(sorted(server.latest))
        follow(step, self, after=after, approval_within_ms=call.approval_within_ms)
        status = Status.UNKNOWN
        try:
            async with step:
                report = self._replay(step, call) if step.recorded else await self._forward(plan)
                status = report.status
                self._apply(report, step)
        except (NotRun, ToolError):  # `_apply` raises these only for the step to record
            pass
        except AmendsError as error:
            if invocation is not None:
                note_not_made(invocation, call, self._handle, error)
            raise
        is_new_success = status is Status.SUCCEEDED and not step.recorded
        if is_new_success and self._started is not None:
            with server.lock:
                server.latest = server.latest.difference(after) | {self._started.step_id}
        return status

    def on_event(self, event: StepEvent) -> None:
        """Pass an event of the step on to the run."""
        self._started = event if event.status is StepStatus.STARTED else self._started
        if self._invocation is not None:
            note_event(self._invocation, event, self._contract)

    def _replay(self, step: RecordedStep, call: Call) -> Report:
        self._result = self._request.build_result(step.output)
        self._error = None
        if self._invocation is not None:
            note_not_made(self._invocation, call, self._handle, None)
        if self._models_call is not None:
            self._models_call.outcome.recorded = step.output
        return Report(Status.SUCCEEDED, output=step.output)

    async def _forward(self, plan: Plan) -> Report:
        self._result = self._error = None
        if plan.rejection:
            self._result = self._request.build_result(plan.rejection, is_error=True)
            return Report(Status.REFUSED, plan.rejection)
        try:
            self._result = result = await self._request.send(self._ticket(plan.expected))
        except Exception as error:
            code, data = _read_error(error)
            report = Report.from_json(data.get(handshake.REPORT)) if isinstance(data, Mapping) else None
            if code == handshake.NOT_FORWARDED and report is not None:
                self._result = self._request.build_result(report.why, is_error=True)
            else:
                self._error = error
            return report or Report(Status.UNKNOWN, f"{type(error).__name__}: {error}")
        meta = dict(getattr(result, "meta", None) or {})
        if (report := Report.from_json(meta.pop(handshake.REPORT, None))) is None:
            return Report(Status.UNKNOWN, "the proxy did not report the outcome")
        result.meta = meta or None  # some frameworks show it to the model
        return report

    def _apply(self, report: Report, step: RecordedStep) -> None:
        if report.status is Status.SUCCEEDED:
            step.succeed(report.output, written=report.written)
        elif report.status is Status.REFUSED:
            step.refuse(report.why)
        elif report.status is Status.UNKNOWN:
            kind = ErrorWording if report.why.endswith(handshake.WORDED) else ErrorText
            raise kind(report.why) if self._error is None else ToolError(report.why)
        else:
            if report.status is Status.STALE and self._started is not None:
                self._handle.withdraw(self._started, report.why)
            raise NotRun(report.why)


def _name_inner_call(invocation: ToolInvocation, call: Call, digest: str, *, is_found_by_arguments: bool) -> Call:
    """Return an MCP call that a tool makes, with an id that is the same when the tool runs again."""
    number = sum(each.succeeded and each._digest == digest for each in invocation.steps.records)
    id = f"{invocation.call.id}{MCP_CALL_MARK}{digest[:16]}/{number}" if invocation.call.id else None
    if number or not is_found_by_arguments:  # a tool's own code that makes a call twice asks for a second effect
        return replace(call, call_id=id)
    return invocation.calls.index.identify(replace(call, tool_call_id=id), invocation.call.turn)


def _read_error(error: Exception) -> tuple[object, object]:
    """Return the code and the data of a JSON-RPC error."""
    given = getattr(error, "error", None)
    return getattr(given, "code", None), getattr(given, "data", None)


@contextlib.asynccontextmanager
async def _take_turn(server: _Server) -> AsyncIterator[bool]:
    """Wait for earlier calls, which may run in other threads and event loops, and yield whether there were any."""
    own: Future[None] = Future()
    with server.lock:
        before, server.last_turn = server.last_turn, own
    try:
        must_wait = before is not None and not before.done()
        if before is not None and must_wait:
            await asyncio.shield(asyncio.wrap_future(before))
        yield must_wait
    finally:
        if before is None:
            own.set_result(None)
        else:
            before.add_done_callback(lambda _: own.set_result(None))

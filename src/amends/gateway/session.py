"""A client's run of a task, from `open` until a lease after its last request.

The run's heartbeats stand for the client's, so they stop half a lease after its last request. After a whole lease, the
session is dropped as a killed process would be. It writes nothing then, because another gateway may have the task.
"""

from __future__ import annotations

import asyncio
import hashlib
import time
from contextlib import nullcontext
from dataclasses import asdict, replace
from typing import Any

from amends.gateway import contracts
from amends.gateway.calls import ENDED, RemoteCall
from amends.gateway.protocol import Call, End, Ended, Instruction, Open, Opened, RefusalError, name_error
from amends.gateway.tickets import Tickets
from amends.integrations.agents import ToolCall, answering
from amends.integrations.tool_loop.state import State, parse_state
from amends.producers import Story, Succeeded, Unconfirmed, default_runtime, look_up_async
from amends.producers.extension import WorkflowHandle
from amends.producers.extension.model import ROLLBACK_PHASES
from amends.schemas.commands import Phase
from amends.tools.definition.durations import duration_ms
from amends.tools.errors import AlreadyRunning, AmendsError, Fault

HOLD_S = 5.0
"""How long a request may wait for its reply. After that, the client is told to repeat it."""


class TaskFailed(Exception):  # noqa: N818 - the ledger shows this name
    """The client has reported that its task has failed."""

    _recorded_module = "amends"  # the ledger records exception types by this path


class ClientGone(BaseException):
    """The client is silent, or the gateway is stopping."""


class Session:
    """The gateway's side of one run. Use it from one event loop. Raises ContractError, TypeError or ValueError.

    Attributes:
        heard_at_s: When the client's last request arrived, on the monotonic clock.
        opening, ending: The tasks that answer `open` and `end`. The second is None until the client has sent `end`.
    """

    def __init__(self, request: Open, tickets: Tickets) -> None:
        self._protection = contracts.protect(request)
        self._tickets = tickets
        self._tools = set(request.tools)
        lease = request.options.get("lease")
        self.lease_ms = default_runtime().settings.lease_ms if lease is None else duration_ms(lease)
        before = None if request.previous is None else parse_state("previous", request.previous, request.thread)
        task = hashlib.sha256(request.run_id.encode()).hexdigest()[:32]  # a repeat on another gateway finds it
        self._state = State(request.thread if before is None else before.thread, task)
        if request.resume is not None:
            self._state = parse_state("resume", request.resume, request.thread)
            before = None
        with nullcontext() if request.message is None else answering(request.message):
            self._run = self._protection.run(
                thread=self._state.thread,
                task=self._state.task,
                previous=None if before is None else before.task,
                resuming=request.resume is not None,
            )
        if before is not None:
            self._run.note_conversation()
        self._run.note_results(request.results or ())
        if request.results is None:
            self._run.forbid_continuing()
        self._handle: WorkflowHandle | None = None
        self._calls: dict[tuple[str | None, str], RemoteCall] = {}
        self.heard_at_s = time.monotonic()
        self.opening = asyncio.create_task(self._open(request))
        self.ending: asyncio.Task[Ended] | None = None

    async def _open(self, request: Open) -> Opened | RefusalError:
        run = self._run
        run.note_response(str(self._state.responses))  # the state counts pauses, so that each is answered only once
        if self._protection.can_regenerate:
            run.allow_regenerating()
        try:
            await run.start_async()
        except AmendsError as error:
            return await self._explain(error, is_resuming=request.resume is not None)
        run.note_response(str(self._state.responses + 1))
        assert run._handle is not None
        self._handle = run._handle
        self._handle.stand_in(lambda: time.monotonic() - self.heard_at_s < self.lease_ms / 2000)
        self._state = replace(self._state, task=run.task or self._state.task)
        names = sorted(self._tools.difference(request.options.get("requires") or ()))
        unrecorded = [name for name in names if not self._protection.may_have_effects(ToolCall(name, {}))]
        return Opened(
            workflow_id=run.workflow_id,
            state=str(self._state),
            lease_ms=self.lease_ms,
            note=run.note,
            unrecorded=unrecorded,
            notice=run.notice,
            discarded_pause=run.discarded_pause,
        )

    async def _explain(self, error: AmendsError, *, is_resuming: bool) -> RefusalError:
        """Return why the task was not opened. A client whose `end` was not answered learns the outcome from it."""
        if error.whose_fault is Fault.LEDGER:
            raise error
        ended = None
        if is_resuming and (found := await look_up_async(self._run.workflow_id)) is not None:
            if found.phase in ROLLBACK_PHASES:
                ended = self._build_ended("rolled_back", "", found.story)
            elif found.phase is not Phase.RUNNING and not await asyncio.to_thread(
                self._protection._has_answered, self._run.workflow_id
            ):
                ended = self._build_ended("interrupted")
            elif found.phase is Phase.SUCCEEDED or found.pause_reason is not None:
                ended = self._build_ended("succeeded" if found.phase is Phase.SUCCEEDED else "paused")
        told = {"notice": self._run.notice, "notice_items": list(map(asdict, self._run.notice_items))}
        return RefusalError(409, name_error(error), str(error), retry_safe=error.retry_safe, ended=ended, **told)

    # --- calls ------------------------------------------------------------------------------------------------------

    @property
    def is_open(self) -> bool:
        """Whether `open` has succeeded."""
        return self._handle is not None

    @property
    def is_replaced(self) -> bool:
        """Whether another run has taken the task over, as when the client has been on another gateway meanwhile."""
        status = None if self._handle is None else self._handle.status
        return self.ending is None and status is not None and status.superseded

    @property
    def must_stop(self) -> bool:
        """Whether the task is being rolled back, or its run has been stopped."""
        status = None if self._handle is None else self._handle.status
        return self._run.stopped is not None or (status is not None and status.phase in ROLLBACK_PHASES)

    def take(self, request: Call) -> bool:
        """Give a request's outcome to the call that waits for it, and return whether there is one."""
        held = self._calls.get((request.turn, request.id))
        return held is not None and request.outcome is not None and held.take(request.outcome)

    async def instruct(self, request: Call, succeeded_step: str | None) -> Instruction:
        """Return the next instruction for a call. `succeeded_step` is what `Tickets.record` made of its outcome."""
        received_s = self.heard_at_s
        name = (request.turn, request.id)
        outcome = request.outcome
        may_have_lost_permit = request.never_ran and outcome is None and name not in self._calls
        if may_have_lost_permit and self._handle is not None:
            history = await asyncio.to_thread(self._handle.read_earlier_events)
            if ticket := self._tickets.reissue(history, request.id):
                return Instruction(do="run", ticket=ticket, start_within_ms=0)  # the client reports `not_started`
        if self.ending is not None:
            return ENDED
        if request.invalid:
            self._run.note_invalid(request.tool, request.turn)
            return Instruction(do="throw")
        if request.tool not in self._tools:
            raise ValueError(f"the tool {request.tool!r:.100} was not among the `tools` of `open`.")
        if (held := self._calls.get(name)) is None:
            if outcome is not None and succeeded_step is None and outcome.status != "not_started":
                # The run has inherited this attempt as a failure, and the tool must not run again unasked.
                return Instruction(do="return" if outcome.status == "returned" else "throw")
            call = ToolCall(request.tool, request.input, request.id, turn=request.turn)
            permit_ms = min(self.lease_ms, self._protection.find_contract(call).call.lease_ms) // 4
            done = None if outcome is None or succeeded_step is None else (succeeded_step, outcome.output)
            held = self._calls[name] = RemoteCall(self._run, call, self._tickets, permit_ms, done)
        elif (held.call.name, held.call.arguments) != (request.tool, request.input):
            raise ValueError(f"the id {request.id!r} belongs to a call with another tool or input.")
        reply: Instruction = await hold(held.reply)
        if reply.do == "run":  # the client counts from when it sent this request, so the clocks need not agree
            reply.start_within_ms = 0 if self.must_stop else max(0, int((held.start_by_s - received_s) * 1000))
        return reply

    # --- the end ----------------------------------------------------------------------------------------------------

    async def end(self, request: End) -> Ended:
        """End the run, and return the processor's decision with what the user must know."""
        ended = await self._end(request)
        outcome = self._run.outcome
        if ended.outcome != "unconfirmed" or (isinstance(outcome, Unconfirmed) and not outcome.in_ledger):
            ended.notice = self._run.notice
            if self._run.notice_items:
                ended.notice_items = list(map(asdict, self._run.notice_items))
        ended.failed = [call.tool for call in self._run.failed]
        ended.not_repeated = list(self._run.not_repeated)
        return ended

    async def _end(self, request: End) -> Ended:
        if request.unanswered:
            for turn, id in self._calls:
                self._run.note_unanswered([id], turn, adds=True)
        await self._cancel_calls()  # their outcomes become unknown, and their tickets can still report them
        run = self._run
        why = request.reason
        if request.how == "paused":
            run.pause(request.reason)
        elif request.how == "rejected":
            run.reject(why)
        try:
            await run.end_async(TaskFailed(why or "the client gave no reason") if request.how == "failed" else None)
        except AlreadyRunning as error:
            return self._build_ended("unconfirmed", str(error))
        except AmendsError as error:
            is_waiting = run.paused and error.whose_fault is not Fault.LEDGER
            why = "A call waits for an operator's approval." if is_waiting else error.message.partition("\n")[0]
        if run.report is not None:
            return self._build_ended("rolled_back", why, run.report)
        if run.interrupted:
            return self._build_ended("interrupted", why)
        # A task that has only talked or read has nothing that a missing confirmation could undo.
        has_effects = self._handle is None or self._handle.has_started_call() or self._handle.is_resumed
        is_done = isinstance(run.outcome, Succeeded) or (isinstance(run.outcome, Unconfirmed) and not has_effects)
        if is_done or (run.paused and self._handle is not None and self._handle.status is not None):
            return self._build_ended("paused" if run.paused else "succeeded", why)
        return self._build_ended("unconfirmed", run.outcome.reason if isinstance(run.outcome, Unconfirmed) else why)

    def _build_ended(self, outcome: Any, why: str = "", report: Story | None = None) -> Ended:
        state = replace(self._state, responses=self._state.responses + (outcome == "paused"))
        why = "" if report is not None and report.complete else why  # the report begins with it
        message = f"{why}\n{report or ''}".strip()
        is_undone = report is not None and report.is_undone
        return Ended(outcome=outcome, message=message, is_undone=is_undone, state=str(state))

    async def drop(self) -> None:
        """Let go of the task without a further write. Its client can continue it anywhere, or its lease expires."""
        await asyncio.wait([self.opening, *filter(None, [self.ending])])
        if self._handle is not None and self.ending is None:
            self._handle.disown()
            await self._cancel_calls()
            await self._run.end_async(ClientGone())

    async def _cancel_calls(self) -> None:
        if running := [call.task for call in self._calls.values() if call.task.cancel()]:
            await asyncio.wait(running)
        self._calls.clear()


async def hold(reply: asyncio.Future[Any]) -> Any:
    """Return a reply once it is ready. The work continues if the request times out or its client disconnects."""
    if not reply.done() and not (await asyncio.wait([reply], timeout=HOLD_S))[0]:
        raise RefusalError(503, "pending", "The reply is not ready yet. Repeat the request.", retry_safe=True)
    return reply.result()

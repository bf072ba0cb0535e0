"""One tool call of a client. Where a framework would run the tool, the gateway answers `run` and awaits the outcome."""

from __future__ import annotations

import asyncio
import time
from typing import Any

from amends.gateway.contracts import NotStarted
from amends.gateway.protocol import Instruction, Outcome, name_error
from amends.gateway.tickets import Tickets
from amends.integrations.agents import Answer, Run, ToolCall
from amends.integrations.agents.errors import Refused, ToolError

ENDED = Instruction(do="stop", message="The task has ended, so no further tool may run.")
_PERMITS_MAX = 3


class RemoteCall:
    """Passes a call through its run, in a task of its own that outlives the client's requests.

    Args:
        permit_ms: How long after its permit a tool may start.
        done: The step id and the output of an attempt that has succeeded under another session.

    Attributes:
        reply: The latest instruction, which a repeated request gets again.
        start_by_s: When the permit in that instruction expires, on the monotonic clock.
    """

    def __init__(
        self, run: Run, call: ToolCall, tickets: Tickets, permit_ms: int, done: tuple[str, Any] | None
    ) -> None:
        self.call = call
        self._run = run
        self._tickets = tickets
        self._permit_ms = permit_ms
        self._done = done
        self.reply = asyncio.Future[Instruction]()
        self.start_by_s = 0.0
        self._outcomes: dict[str, asyncio.Future[Outcome]] = {}  # by ticket
        self.task = asyncio.create_task(self._make(call))
        self.task.add_done_callback(lambda task: self._instruct(ENDED if task.cancelled() else task.result()))

    def take(self, outcome: Outcome) -> bool:
        """Continue the call with an outcome, unless it is a repeat. Return False if it does not wait for that one."""
        waiting = self._outcomes.get(outcome.ticket)
        if waiting is not None and not waiting.done():
            self.reply = asyncio.Future()
            waiting.set_result(outcome)
        return waiting is not None and not waiting.cancelled()

    def _instruct(self, instruction: Instruction) -> None:
        self.reply = asyncio.Future() if self.reply.done() else self.reply
        self.reply.set_result(instruction)

    async def _make(self, call: ToolCall) -> Instruction:
        try:
            with self._run.active():
                result = await self._run.call_async(call, self._invoke)
        except Exception as error:
            if (why := self._run.stopped) is not None:
                return Instruction(do="stop", message=str(why), error=name_error(why), retry_safe=why.retry_safe)
            if isinstance(error, NotStarted) and self._done is None:
                return await self._make(call)
            if isinstance(error, Refused | ToolError):
                return Instruction(do="throw")
            if isinstance(error, TimeoutError):  # a sandbox has lost the request or the answer
                return Instruction(do="throw", message=str(error))
            return Instruction(do="stop", message=f"{call.name} cannot be recorded: {error}")
        if not isinstance(result, Answer) or (self._done is not None and not result.is_error):
            return Instruction(do="return")
        if result.is_error:
            return Instruction(do="throw", message=result.note)
        return Instruction(do="return", output=result.value, message=result.note)

    async def _invoke(self, _: object) -> Any:
        ticket, step_id, key = self._tickets.issue()
        if self._done is not None:
            if self._done[0] != step_id:
                raise NotStarted("it has run under another gateway, and its result was not accepted")
            return self._done[1]
        waiting = self._outcomes[ticket] = asyncio.Future()
        self.start_by_s = time.monotonic() + self._permit_ms / 1000
        self._instruct(Instruction(do="run", ticket=ticket, key=key))
        outcome = await waiting
        if outcome.status == "returned":
            output, outcome.output = outcome.output, None  # a session must not hold every result of its task
            return output
        if outcome.status == "not_started":
            may_renew = len(self._outcomes) < _PERMITS_MAX
            raise NotStarted if may_renew else Refused("its permit kept expiring before it reached the client")
        raise (Refused if outcome.status == "refused" else ToolError)(outcome.message)

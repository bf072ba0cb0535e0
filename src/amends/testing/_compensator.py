"""Runs the real compensator protocol and the user's handlers in this process, on an event loop of its own."""

from __future__ import annotations

import asyncio
import base64
import contextvars
import logging
import threading
from collections import deque
from collections.abc import Callable, Mapping
from concurrent.futures import Future
from itertools import count
from typing import Any, cast

from amends.common.threads import join_within
from amends.compensators.clock import lease_clock_ms
from amends.compensators.core.handler_results import Answer, lease_over
from amends.compensators.core.idempotency_registry import MemoryRegistry
from amends.compensators.core.sequences import name_sequence, repeats_check
from amends.compensators.declarative.connections import Connection
from amends.compensators.execution.decryption import Decrypter, NotDecrypted
from amends.compensators.execution.handler_input import Invocation
from amends.compensators.execution.handler_runner import Handlers
from amends.compensators.execution.invocation import invoke
from amends.compensators.execution.process_pool import ProcessPool
from amends.compensators.execution.watchdog import LoopWatchdog
from amends.schemas.commands import Command, UndoCommand
from amends.schemas.contract import PYTHON
from amends.schemas.payload.codec import decode_payload
from amends.schemas.payload.encrypted import EncryptionContext
from amends.testing._clock import SkippingClock
from amends.testing._executor import CommandExecutor
from amends.testing._faults import FaultPlan
from amends.testing._processor import Processor
from amends.tools.definition.tool import Tool
from amends.tools.registry import HandlerRegistry

log = logging.getLogger(__name__)

NAME = "sandbox"
STOPPING_WAITS_S = 5


class SeenTools(HandlerRegistry):
    """A registry that also learns each tool that an agent calls."""

    def note(self, tool: Tool) -> None:
        """Register `tool`. A later declaration of a name replaces an earlier one, as after a deployment."""
        self._tools.update(tool._guarded_by)
        contract = tool.contract
        terms = (contract.undo, contract.probe, contract.verify)
        handlers = [each.handler for each in terms if each is not None and each.kind == PYTHON]
        if handlers or tool.name not in self._tools:
            self._tools.update(dict.fromkeys((tool.name, *handlers), tool))


def encode_secret(payload: bytes, purpose: EncryptionContext) -> str:
    """Stands in for encryption, which needs an extra and a key pair. The ledger never leaves this process."""
    return base64.b64encode(payload).decode()


class _SecretDecoder(Decrypter):
    def opened(self, attributes: Mapping[str, str], purpose: EncryptionContext, digest: str | None = None) -> Any:
        its_digest, _, encoded = attributes.get(purpose.attribute, "").partition(":")
        if not encoded or digest not in (None, its_digest):
            raise NotDecrypted(f"the secret {purpose.parameter!r} of the undo of {purpose.handler} was not recorded")
        return decode_payload(base64.b64decode(encoded))


class _HandlerThreads:
    """Stands in for the process pool. A handler that outlasts its lease is abandoned, as a thread cannot be killed."""

    def __init__(self, tools: HandlerRegistry) -> None:
        self._tools = tools

    async def run(self, asked: Invocation) -> Answer:
        answer: Future[Answer] = Future()
        answer.set_running_or_notify_cancel()
        name = f"amends-sandbox-{asked.role}"
        threading.Thread(target=lambda: answer.set_result(invoke(self._tools, asked)), name=name, daemon=True).start()
        try:
            return await asyncio.wait_for(asyncio.wrap_future(answer), (asked.end_by_ms - lease_clock_ms()) / 1000)
        except TimeoutError:
            return lease_over(asked.role)


class Compensator:
    """Executes the commands of one workflow and lane in sequence, as one task. Only dry checks run side by side.

    A task that sleeps on the sandbox's clock does not count as busy.

    Attributes:
        errors: Exceptions of the compensator itself. Those of handlers are results, and are in the ledger.
    """

    def __init__(
        self,
        processor: Processor,
        clock: SkippingClock,
        faults: FaultPlan,
        tools: HandlerRegistry,
        connections: Mapping[str, Connection],
    ) -> None:
        self.errors: list[Exception] = []
        self._clock = clock
        self._watchdog = LoopWatchdog(on_stuck=lambda why: log.error("a real compensator would now exit: %s", why))
        pool = cast("ProcessPool", _HandlerThreads(tools))
        handlers = Handlers(tools, pool, self._watchdog, _SecretDecoder(), connections, run=faults.run_handler)
        self._deliveries = count(1)
        self._changed = threading.Condition()
        self._busy = 0
        self._sleeping: list[tuple[int, asyncio.Event]] = []
        self._tasks: set[asyncio.Task[None]] = set()
        self._queues: dict[tuple[str, str, str], deque[Command]] = {}  # the first command of each is running
        self._stopped = False
        self._stop = asyncio.Event()
        registry = MemoryRegistry(clock.elapsed_ms)
        self._executor = CommandExecutor(processor, clock, self._sleep, registry, handlers, faults, self._stop.is_set)
        self._loop = asyncio.new_event_loop()
        self._thread = threading.Thread(target=self._run, name="amends-sandbox-compensator", daemon=True)
        self._thread.start()

    def _run(self) -> None:
        with asyncio.Runner(loop_factory=lambda: self._loop) as runner:
            runner.run(self._stop.wait())

    def stop(self) -> None:
        """Cancel the commands in progress and end the threads."""
        self._call_in_loop(self._stop.set)
        with self._changed:
            self._stopped = True
        join_within(self._thread, STOPPING_WAITS_S)
        self._watchdog.stop()

    def _call_in_loop(self, function: Callable[..., object], *arguments: object) -> None:
        with self._changed:
            if not self._stopped:  # an empty context, so that handlers do not run inside the agent's workflow
                self._loop.call_soon_threadsafe(function, *arguments, context=contextvars.Context())

    def submit(self, command: Command) -> None:
        """Queue a command. This can be called from any thread."""
        self._count(+1)
        self._call_in_loop(self._start, command)

    def wait_until_idle(self, within_s: float | None) -> bool:
        """Wait until every command has ended or sleeps, and return whether that is so."""
        with self._changed:
            return self._changed.wait_for(lambda: not self._busy or self._stopped, within_s)

    def next_due_ms(self) -> int | None:
        """Return when the next sleeping command wakes, or None if none sleeps."""
        with self._changed:
            return min((until_ms for until_ms, _ in self._sleeping), default=None)

    def tick(self) -> None:
        """Wake the commands that have slept long enough."""
        now_ms = self._clock.wall_ms()
        with self._changed:
            for due in [each for each in self._sleeping if each[0] <= now_ms]:
                self._sleeping.remove(due)
                self._count(+1)
                self._call_in_loop(due[1].set)

    def _count(self, change: int) -> None:
        with self._changed:
            self._busy += change
            self._changed.notify_all()

    def _start(self, command: Command) -> None:
        # Undos run one after another here, so that a test sees them in the same order each time.
        sequence = "" if isinstance(command, UndoCommand) else name_sequence(command)
        queue = self._queues.setdefault((command.lane, command.workflow_id, sequence), deque())
        has_task = bool(queue)
        if not repeats_check(command, queue):
            queue.append(command)
        if has_task:
            self._count(-1)  # the queue's task is counted already
            return
        task = self._loop.create_task(self._execute(queue))
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    async def _execute(self, queue: deque[Command]) -> None:
        try:
            while queue:
                try:
                    await self._executor.execute(queue[0], f"{NAME}-{next(self._deliveries)}", NAME)
                except Exception as error:
                    self.errors.append(error)
                queue.popleft()
        finally:
            self._count(-1)

    async def _sleep(self, duration_ms: int) -> None:
        woken = asyncio.Event()
        with self._changed:
            self._sleeping.append((self._clock.wall_ms() + duration_ms, woken))
            self._count(-1)
        await woken.wait()

"""Moves a sandbox's time: normally in the background, and in jumps for a test or an agent that waits."""

from __future__ import annotations

import threading

from amends.schemas.attributes.workflows import PAUSED
from amends.schemas.commands import Phase, StatusRecord
from amends.schemas.rules.abandoned_calls import Finding
from amends.testing._agents import SandboxRuntime
from amends.testing._clock import SkippingClock
from amends.testing._compensator import Compensator
from amends.testing._processor import Processor

TICK_S = 0.01

STUCK_AFTER_MS = 120_000
"""When only workflows with an open incident remain, `settle` skips at most this much more time."""

SETTLES_WITHIN_MS = 7 * 86_400_000


class Scheduler:
    """The only code that skips time. It never does so while a handler runs."""

    def __init__(
        self, clock: SkippingClock, processor: Processor, compensator: Compensator, runtime: SandboxRuntime
    ) -> None:
        self._clock = clock
        self._processor = processor
        self._compensator = compensator
        self._runtime = runtime
        self._moving = threading.RLock()
        self._errors: list[Exception] = compensator.errors
        self._stopped = threading.Event()
        self._thread = threading.Thread(target=self._run, name="amends-sandbox-time", daemon=True)
        self._thread.start()

    def stop(self) -> None:
        self._stopped.set()
        self._thread.join()

    def raise_errors(self) -> None:
        """Raise the first unexpected exception of a background thread."""
        if self._errors:
            raise RuntimeError("the sandbox failed in the background") from self._errors.pop(0)

    def advance(self, duration_ms: int) -> None:
        """Skip `duration_ms`, stopping wherever something is due."""
        with self._moving:
            until_ms = self._clock.wall_ms() + duration_ms
            self._work()
            while self._clock.wall_ms() < until_ms:
                self._skip_towards(until_ms)
                self._work()

    def settle(self) -> None:
        """Skip time until every workflow is closed, has a live or paused agent, or waits for an operator."""
        with self._moving:
            began_ms = progress_ms = self._clock.wall_ms()
            self._work()
            while (unsettled := self._unsettled()) and (due_ms := self._next_due_ms()) is not None:
                if any(not status.incidents_open for status in unsettled):
                    progress_ms = due_ms
                elif due_ms > progress_ms + STUCK_AFTER_MS:
                    return
                if due_ms > began_ms + SETTLES_WITHIN_MS:
                    names = ", ".join(repr(status.workflow_id) for status in unsettled)
                    raise TimeoutError(f"{names} would not settle within a week; use advance() to go further")
                # Another thread's rollback may have finished in the meantime, and then needs no time.
                if self._compensator.wait_until_idle(0) and self._unsettled() == unsettled:
                    self._skip_towards(due_ms)
                self._work()

    def _unsettled(self) -> list[StatusRecord]:
        running = self._runtime.running_ids()
        statuses = self._processor.statuses().values()
        running |= self._runtime.running_ids()  # another thread may have entered or left a block in between
        return [status for status in statuses if self._is_unsettled(status, running)]

    def _is_unsettled(self, status: StatusRecord, running: set[str]) -> bool:
        name = status.workflow_id
        if status.open_undos or status.phase is Phase.FINISHING:
            return True
        if status.phase is Phase.SUCCEEDED:
            return Finding.PENDING in status.attributes  # a request whose error was handled is being probed
        if status.phase is Phase.TURNED:
            return not status.incidents_open
        if (
            status.phase is not Phase.RUNNING
            or name in running
            or status.vacant_since_ms
            or PAUSED in status.attributes
        ):
            return False
        # An agent that leaves its workflow open sets another lease. One that has died does not.
        return self._processor.lease_ms(name) == self._runtime.leases_ms.get(name)

    def _run(self) -> None:
        while not self._stopped.wait(TICK_S):
            if self._moving.acquire(blocking=False):
                try:
                    self._serve_waiting_agents()
                except Exception as error:
                    self._errors.append(error)
                    return
                finally:
                    self._moving.release()

    def _serve_waiting_agents(self) -> None:
        self._tick()
        while self._compensator.wait_until_idle(TICK_S) and not self._stopped.is_set():
            until_ms = self._runtime.waits_until_ms()
            if until_ms is None or until_ms <= self._clock.wall_ms():
                return
            self._skip_towards(until_ms)
            self._tick()

    def _next_due_ms(self) -> int | None:
        due = (self._processor.next_due_ms(), self._compensator.next_due_ms())
        return min((each for each in due if each is not None), default=None)

    def _skip_towards(self, until_ms: int) -> None:
        self._runtime.tick()  # an owner answers a run that has asked for its workflow before that run's wait ends
        if not self._compensator.wait_until_idle(0):  # another thread's agent has just caused a command
            return
        due_ms = self._next_due_ms()
        if (longest_ms := self._longest_skip_ms()) is not None:
            until_ms = min(until_ms, self._clock.wall_ms() + longest_ms)
        self._clock.skip_to(until_ms if due_ms is None else min(until_ms, max(due_ms, self._clock.wall_ms() + 1)))
        if longest_ms is not None:
            self._processor.tick()

    def _longest_skip_ms(self) -> int | None:
        """Return the longest jump that fails no live agent, if a dead agent's timeout must precede their heartbeats.

        Otherwise the processor takes the gap before each heartbeat for an outage of Kafka, and extends the dead agent's
        lease again and again.
        """
        if not (running := self._runtime.running_ids()):
            return None
        dead = {
            each.workflow_id for each in self._unsettled() if each.phase is Phase.RUNNING and not each.incidents_open
        }
        if dead <= running:
            return None
        return max(1, min(self._runtime.leases_ms[name] for name in running) // 3)

    def _tick(self) -> None:
        self._runtime.tick()  # heartbeats come first, so that a jump does not fail an agent that is alive
        self._processor.tick()
        self._compensator.tick()

    def _work(self) -> None:
        self._tick()
        while not self._compensator.wait_until_idle(TICK_S):
            self._tick()
        self.raise_errors()

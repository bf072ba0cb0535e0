"""Runs a sandbox on the timeline. Only this module uses the sandbox's internals.

A sandbox on its own lets real time pass, works in background threads and kills all agents at once. Here it works only
between the workers' turns, and every wait of an agent is a sleep on the timeline.
"""

from __future__ import annotations

import re
from collections import deque
from collections.abc import Callable
from contextlib import ExitStack, suppress
from types import SimpleNamespace
from typing import cast
from unittest.mock import patch

from amends.compensators.core.effects import CallAnswer, CallUndo, Uncertain
from amends.schemas.commands import Command
from amends.testing import AgentKilled, Sandbox
from amends.testing._agents import _Connection
from amends.testing._executor import CommandExecutor
from bench.fleet.judge import Decision
from bench.fleet.timeline import STUCK_AFTER_S, Timeline

POLL_MS = 250
HEARTBEAT_CHECK_MS = 2_000


class _MortalExecutor(CommandExecutor):
    """Drops a command without a trace if the compensator is killed inside its undo."""

    async def execute(self, command: Command, owner: str, compensator: str) -> None:
        with suppress(AgentKilled):
            await super().execute(command, owner, compensator)

    async def _call_undo(self, effect: CallUndo) -> CallAnswer:
        answer = await super()._call_undo(effect)
        if isinstance(answer, Uncertain) and answer.error.type.endswith(AgentKilled.__name__):
            raise AgentKilled("the compensator was killed")
        return answer


class Backend:
    """What runs beside the workers. Without amends, that is nothing."""

    def work_until(self, until_ms: int) -> None:
        """Do the background work that falls due until then."""

    def disconnect_worker(self) -> None:
        """Drop what the running worker writes for the rest of its turn, in which its kill unwinds its stack."""

    def list_decisions(self) -> list[Decision]:
        return []


class SandboxBackend(Backend):
    def __init__(self, sandbox: Sandbox, timeline: Timeline, cleanup: ExitStack) -> None:
        replacements = {
            "amends.producers.execution.clock.elapsed_ms": lambda: timeline.now_ms,
            "amends.producers.execution.heartbeat.HeartbeatThread._run": lambda _: None,
            "amends.testing._scheduler.Scheduler._run": lambda _: None,
            "amends.testing._compensator.CommandExecutor": _MortalExecutor,
            "amends.testing._agents._TimedCondition.wait": self._wait,
            "amends.integrations.postgres.steps.LEDGER_WITHIN_S": STUCK_AFTER_S,  # a limit in real time
            "amends.integrations._modes.time": SimpleNamespace(sleep=lambda s: timeline.sleep(round(s * 1_000))),
        }
        for target, replacement in replacements.items():
            cleanup.enter_context(patch(target, replacement))
        self._sandbox = cleanup.enter_context(sandbox)
        self._timeline = timeline
        self._parts = sandbox._parts
        self._connection = cast("_Connection", sandbox.runtime.ledger)
        self._commands: deque[Command] = deque()
        self._submit = self._parts.processor.on_command
        self._parts.processor.on_command = self._commands.append

    def work_until(self, until_ms: int) -> None:
        self._connection.is_closed = False
        self._run_commands()
        while (left_ms := until_ms - self._timeline.now_ms) > 0:
            self._timeline.now_ms += self._limit_step_ms(left_ms)
            self._parts.scheduler._work()
            self._run_commands()

    def disconnect_worker(self) -> None:
        self._connection.is_closed = True

    def list_decisions(self) -> list[Decision]:
        decisions = []
        for incident in self._sandbox.incidents():
            job = re.search(r"job-\d+", incident.workflow_id)
            kind = f"{incident.kind}, {incident.tool_name or 'workflow'}"
            decisions.append(Decision(job[0] if job else "", kind))
        return decisions

    def _run_commands(self) -> None:
        while self._commands:
            self._submit(self._commands.popleft())
            self._parts.scheduler._work()

    def _limit_step_ms(self, step_ms: int) -> int:
        if self._parts.runtime.running_ids():
            step_ms = min(step_ms, HEARTBEAT_CHECK_MS)
        if (due_ms := self._parts.scheduler._next_due_ms()) is not None:
            step_ms = min(step_ms, due_ms - self._sandbox.now_ms)
        return max(1, step_ms)

    def _wait[T](self, look: Callable[[], T | None], within_ms: int) -> T | None:
        until_ms = self._timeline.now_ms + within_ms
        while (found := look()) is None and self._timeline.now_ms < until_ms:
            if self._connection.is_closed:
                raise AgentKilled("a dead worker does not wait")
            self._timeline.sleep(min(POLL_MS, until_ms - self._timeline.now_ms))
        return found

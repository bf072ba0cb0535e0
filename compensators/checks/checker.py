"""Run the checks of a compensator's undo credentials, one at a time, in a process that runs no undos.

A check that hangs or crashes therefore costs only that process. It is kept between rounds, so that a client that a
module creates on import has the same age, and the same credentials, as in the processes that run the undos. It
loads the tool modules only if a check is a function.
"""

from __future__ import annotations

import asyncio
import functools
import logging
import random
from collections.abc import Sequence
from dataclasses import dataclass, field

from amends.compensators.checks.schedule import CheckState, Outcome, after_outcome
from amends.compensators.checks.tool_checks import Check, FunctionCheck, find_checks, publishable_reason, run_check
from amends.compensators.clock import lease_clock_ms
from amends.compensators.core.canary import CANARY_TOOL
from amends.compensators.execution.handler_input import Job
from amends.compensators.execution.process_pool import HandlerProcess, ModulesBroken
from amends.compensators.settings import CompensatorSettings
from amends.schemas.contract import lane_of
from amends.schemas.undo_checks import Result, group_results, list_names
from amends.tools.registry import HandlerRegistry

log = logging.getLogger(__name__)

CHECK_MS = 30_000
_NOT_STARTED = Outcome("unknown", "its process did not start; see the compensator's log", is_harmless=True)


@dataclass(slots=True)
class _Entry:
    check: Check | Outcome
    state: CheckState
    tools: dict[str, str] = field(default_factory=dict)  # the lane of each tool that has this check


class Checker:
    """The checks of the tools on `lanes`. Use it from one event loop."""

    def __init__(self, tools: HandlerRegistry, settings: CompensatorSettings, lanes: Sequence[str]) -> None:
        self._settings = settings
        self._process: HandlerProcess | None = None
        self._entries: list[_Entry] = []
        for tool, check in find_checks(tools, settings) if settings.undo_check_ms else ():
            if (lane := lane_of(tool.contract)) in lanes and tool.name != CANARY_TOOL:
                self._find_entry(check).tools[tool.name] = lane
        checked = (each for each in self._entries if each.state.status != "unchecked")
        self.lanes = sorted({lane for each in checked for lane in each.tools.values()})
        """The lanes that have anything to report. Without a report, a lane counts as unchecked."""
        self.changed = asyncio.Event()
        """Set after a round in which a result has changed."""

    def _find_entry(self, check: Check | Outcome) -> _Entry:
        entry = next((each for each in self._entries if each.check == check), None)
        if entry is None:
            state = CheckState(check.status, check.reason) if isinstance(check, Outcome) else CheckState()
            self._entries.append(entry := _Entry(check, state))
            if state.status == "failed":
                log.warning("undos will fail, because %s", state.reason)
        return entry

    def results(self, lane: str) -> tuple[Result, ...]:
        states = ((tool, each.state) for each in self._entries for tool, own in each.tools.items() if own == lane)
        return group_results({tool: (state.status, state.reason) for tool, state in states})

    async def run(self) -> None:
        """Run each check whenever it is due, until cancelled."""
        runnable = [(each, each.check) for each in self._entries if not isinstance(each.check, Outcome)]
        if not runnable:
            self.changed.set()
        try:
            while runnable:
                # Replicas that started together drift apart, so that a service does not get their checks at once.
                interval_ms = round(self._settings.undo_check_ms * random.uniform(0.9, 1))  # noqa: S311
                before = [self.results(lane) for lane in self.lanes]
                outcome = None
                for entry, check in runnable:
                    if entry.state.due_ms <= lease_clock_ms():
                        outcome = outcome if outcome is _NOT_STARTED else await self._run_check(check)
                        self._note(entry, outcome, interval_ms)
                if before != [self.results(lane) for lane in self.lanes]:
                    self.changed.set()
                await asyncio.sleep((min(entry.state.due_ms for entry, _ in runnable) - lease_clock_ms()) / 1000)
        finally:
            await self._end_process()

    def _note(self, entry: _Entry, outcome: Outcome, interval_ms: int) -> None:
        outcome = outcome._replace(reason=publishable_reason(outcome.reason, self._settings.connections))
        before, entry.state = entry.state, after_outcome(entry.state, outcome, lease_clock_ms(), interval_ms)
        status = entry.state.status
        reason = entry.state.reason
        if (status, reason) != (before.status, before.reason):
            level = logging.WARNING if status in ("failed", "unknown") else logging.INFO
            found = f"{status}: {reason}" if reason else status
            log.log(level, "check of the undo credentials of %s: %s", list_names(tuple(entry.tools)), found)

    async def _run_check(self, check: Check) -> Outcome:
        try:
            if self._process is None or self._process.has_ended:
                await self._end_process()
                has_functions = any(isinstance(each.check, FunctionCheck) for each in self._entries)
                self._process = await HandlerProcess.start(self._settings.modules if has_functions else (), {})
        except (ModulesBroken, OSError) as error:  # this says nothing about the credentials
            log.warning("the process for the checks of undo credentials did not start: %s", error)
            return _NOT_STARTED
        try:
            async with asyncio.timeout(CHECK_MS / 1000):
                # The kill timer is only a fallback, for a compensator that is frozen.
                job = Job(functools.partial(run_check, check), lease_clock_ms() + 2 * CHECK_MS)
                outcome = await self._process.ask(job)
        except TimeoutError:
            await self._end_process()
            return Outcome("unknown", f"it did not finish within {CHECK_MS / 1000:g} s")
        except (EOFError, OSError):
            return Outcome("unknown", f"its process ended with code {await self._end_process()}")
        assert isinstance(outcome, Outcome)
        return outcome

    async def _end_process(self) -> int | None:
        process, self._process = self._process, None
        return None if process is None else await process.kill()

"""`rehearse`: tries a job under each fault, and judges its contracts by the services' data."""

from __future__ import annotations

import asyncio
import dataclasses
import logging
import sys
import threading
from collections.abc import Callable, Collection, Iterator, Sequence
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Any

from amends.schemas.commands import Incident
from amends.schemas.contract import WHOLE_STEP, Contract, stays_after_undo
from amends.schemas.facts import StepStatus
from amends.schemas.rules.jobs import RETRY_WITHIN
from amends.testing import _cases as cases
from amends.testing._cases import Case
from amends.testing._network import patched_sockets
from amends.testing._trial import Call, Program, Trial
from amends.testing._world import Reading, describe_changes, find_changes, select_amounts, select_values
from amends.tools.definition.durations import Duration, duration_ms
from amends.tools.definition.handlers import Role

NOT_TRIED = "-"
OK = "ok"
ACCEPTED = "accepted"
UNSEEN = "unseen"
OPERATOR = "operator"
WRONG = "WRONG"
_BY_SEVERITY = (NOT_TRIED, OK, ACCEPTED, UNSEEN, OPERATOR, WRONG)
_LEGEND = "- was not tried. * was injected above the client, because no write of it was seen on a Python socket."
_DIFFERENCES_MAX = 6
_RETRIES = 3

_test_loop: ContextVar[asyncio.AbstractEventLoop | None] = ContextVar("amends_test_loop", default=None)


def rehearse(
    job: Callable[[], object],
    *,
    world: Callable[[], object],
    reset: Callable[[], object],
    edit: Callable[[], object] | None = None,
    accept: Collection[str] = (),
    modules: Sequence[str] = (),
    timeout: Duration = "2m",
    **sandbox: Any,
) -> str:
    """Run a job once for each fault at each of its calls, and check that a rollback restores the services' data.

    The real tools and undos run, so use test servers. The table of results is printed as it grows, and returned. Each
    function may be `async`, and runs outside the test's thread.

    Args:
        job: Runs your workflow or protected agent to its success, with the same calls each time.
        world: Returns the data that a rollback must restore, without timestamps and other traces. A list's order is
            ignored, and its rows are matched by `id`, `_id` or their first field. It also runs while a tool waits for
            its response, so it must open its own connection.
        reset: Restores the test data before each trial.
        edit: Changes what the job has written, as a colleague would.
        accept: The tools that may need an operator, or whose effect `world` cannot show.
        modules: The modules and files that your compensator loads. With them, handlers also run in another process.
        timeout: The time limit of each trial.
        sandbox: Keyword arguments for `Sandbox`.

    Raises:
        AssertionError: The data is wrong, an operator is needed, or `world` does not show a change.
    """
    __tracebackhide__ = True
    if isinstance(accept, str) or isinstance(modules, str):
        raise TypeError("`accept` and `modules` take lists of names")
    with _event_loop() as loop, _quiet_log(), patched_sockets():
        program = Program(job, world, reset, edit, modules, sandbox, duration_ms(timeout) / 1000, loop)
        rehearsal = _Rehearsal(program, accept)
        table = ""
        for part in rehearsal.run():
            print(part, end="", file=sys.stderr, flush=True)
            table += part
    if rehearsal.findings:
        raise AssertionError("\n".join(["the rehearsal has failed.", table, *rehearsal.findings.values()]))
    return table


async def rehearse_async(job: Callable[[], object], **options: Any) -> str:
    """Like `rehearse`. All coroutines except that of `world` run on the test's event loop."""
    token = _test_loop.set(asyncio.get_running_loop())
    try:
        return await asyncio.to_thread(rehearse, job, **options)
    finally:
        _test_loop.reset(token)


@contextmanager
def _event_loop() -> Iterator[asyncio.AbstractEventLoop]:
    if loop := _test_loop.get():
        yield loop
        return
    runner = asyncio.Runner(loop_factory=asyncio.SelectorEventLoop)  # uvloop bypasses Python's sockets
    loop = runner.get_loop()
    stop = asyncio.Event()

    def serve() -> None:
        with runner:
            runner.run(stop.wait())

    threading.Thread(target=serve, daemon=True).start()
    try:
        yield loop
    finally:
        loop.call_soon_threadsafe(stop.set)


@contextmanager
def _quiet_log() -> Iterator[None]:
    """Keep the warnings about injected faults from burying the table."""
    logger = logging.getLogger("amends")
    level = logger.level
    logger.setLevel(logging.CRITICAL)
    try:
        yield
    finally:
        logger.setLevel(level)


def _worst(verdicts: Collection[str]) -> str:
    return max(verdicts, key=_BY_SEVERITY.index, default=NOT_TRIED)


class _Rehearsal:
    """Chooses and judges the trials. Readings are compared within one trial, because generated ids differ."""

    def __init__(self, program: Program, accept: Collection[str]) -> None:
        self.findings: dict[object, str] = {}
        self._program = program
        self._accept = accept
        self._first = Trial(program)
        self._work = 0  # how many values an undisturbed job changes
        self._amounts: Reading = {}  # those of them that are the same in every run
        self._verdicts: dict[Case, str] = {}  # of the whole job, and of the current row

    def run(self) -> Iterator[str]:
        """Yield the table, cell by cell."""
        verdict = self._try_rollback()
        yield f"rollback: {verdict}"
        if verdict != OK:
            yield ". The faults are tried once this passes.\n"
            return
        yield f", sent again: {self._try_again()}"
        self._verdicts[cases.EARLIER_TWIN] = self._try(Trial(self._program, cases.EARLIER_TWIN), has_twin=True)
        yield f", earlier twin: {self._verdicts[cases.EARLIER_TWIN]}"
        yield f", later twin: {self._try_other_writer(cases.LATER_TWIN, self._run_twin)}"
        edit = self._program.edit
        yield f", edit: {self._try_other_writer(cases.EDIT, lambda: self._program.call(edit)) if edit else NOT_TRIED}\n"
        width = max(map(len, self._first.calls)) + 2
        yield " " * width + "".join(f"{case.name:11}" for case in cases.OF_CALLS) + "\n"
        for call in self._first.calls.values():
            yield call.name.ljust(width)
            for case in cases.OF_CALLS:
                self._verdicts[case] = self._try_cell(case, call)
                yield f"{self._verdicts[case]:11}"
            yield "\n"
        yield _LEGEND + "\n"

    # --- the trials -------------------------------------------------------------------------------------------------

    def _try_rollback(self) -> str:
        program = self._program
        program.begin("rollback")
        before = program.read()
        if unstable := describe_changes(before, program.read()):
            raise AssertionError(f"`world` must return plain data that does not change by itself: {unstable[0]}")
        with self._first as trial:
            if error := trial.run_job():
                raise AssertionError(f"the job must succeed without faults, but has raised {error!r}") from error
            done = program.read()
            incidents = trial.give_up()
        if not trial.calls:
            raise AssertionError("the job has made no recorded call with an effect")
        if unknown := set(self._accept) - {call.contract.tool_name for call in trial.calls.values()}:
            raise ValueError(f"`accept` names {sorted(unknown)}, but the job's calls are {list(trial.calls)}")
        work = self._find_work(trial, before, done)
        self._work = len(work)
        self._amounts = {path: done[path] for path in select_amounts(work, done)}
        unrecorded = work.difference(*(call.changes for call in trial.calls.values()))
        is_left = unrecorded & find_changes(before, program.read())
        verdicts = [self._judge(trial, before, incidents, cases.UNRECORDED if is_left else "")]
        for call in trial.calls.values():
            if not call.changes and not self._stays(call.contract) and call.contract.tool_name not in self._accept:
                verdicts.append(self._report(UNSEEN, trial, [f"{call.name} has not changed `world`"], cases.UNSEEN))
        return _worst(verdicts)

    def _try_again(self) -> str:
        """Deliver the job again after its rollback. It must do all of its work."""
        with Trial(self._program, cases.SENT_AGAIN) as trial:
            error = trial.run_job()
        done = self._program.read()
        self._amounts = {path: value for path, value in self._amounts.items() if done.get(path) == value}
        if error:
            return self._report(WRONG, trial, [f"after a rollback, the job raises {error!r}"], "")
        skipped = [name for name, call in self._first.calls.items() if name not in trial.calls and self._is_due(call)]
        if skipped:
            return self._report(WRONG, trial, [f"the job has succeeded without {', '.join(skipped)}"], cases.SKIPPED)
        idle = [name for name, call in trial.calls.items() if not call.changes and self._is_due(call)]
        return self._report(WRONG, trial, [f"{', '.join(idle)} had no effect"], cases.REPLAYED) if idle else OK

    def _try_other_writer(self, case: Case, write: Callable[[], object]) -> str:
        """Let another writer act before the rollback. An incident is then right, and losing that write is not."""
        program = self._program
        program.begin(case.name)
        before = program.read()
        with Trial(program, case) as trial:
            trial.run_job()
            done = program.read()
            write()
            written = program.read()
            incidents = trial.give_up()
        after = program.read()
        theirs = find_changes(done, written)
        if not theirs:
            return (
                self._report(UNSEEN, trial, ["`edit` has not changed `world`"], "") if case is cases.EDIT else NOT_TRIED
            )
        differing = find_changes(before, after)
        wrong = describe_changes(written, after, (theirs & find_changes(written, after)) - differing)
        if case is cases.EDIT:
            left = select_values(differing - theirs - self._explain(trial, incidents), before, after)
            wrong += describe_changes(before, after, left)
        return self._report(WRONG, trial, wrong, case.advice) if wrong else OK

    def _try_cell(self, case: Case, call: Call) -> str:
        """Try a fault at each request of a call or of its handler, and return the worst verdict."""
        builds_on_kill = case.kills and case is not cases.KILL
        if self._stays(call.contract) or (builds_on_kill and self._verdicts[cases.KILL] != OK):
            return NOT_TRIED
        if case is cases.OWN_PROCESS and not self._program.modules:
            return NOT_TRIED
        traffic = call.traffic.get(case.role)
        positions = range(1)
        mark = ""
        if case.network and case.role is not Role.PROBE:
            if traffic and traffic.writes:
                first = traffic.writes[0] if case is cases.DECLINED else 0
                positions = range(first, len(traffic.writes) if case.network.arrives else traffic.requests)
            elif case.fallback:
                case = dataclasses.replace(case, network=None)
                mark = "*"
            else:
                return NOT_TRIED
        endings: list[dict[str, bool]] = [{}]
        if case.name == cases.DOWN.name and self._verdicts[cases.EARLIER_TWIN] == OK:
            endings.append({"has_twin": True})
        if case.role is Role.FORWARD and not builds_on_kill and case is not cases.DECLINED and self._continues():
            endings.append({"is_retried": True})
        verdict = NOT_TRIED
        for position in positions:
            for ending in endings:
                verdict = _worst([verdict, self._try(Trial(self._program, case, call.name, position), **ending)])
                if verdict not in (OK, NOT_TRIED):
                    break
        return verdict + mark

    def _try(self, trial: Trial, *, has_twin: bool = False, is_retried: bool = False) -> str:
        program = self._program
        program.begin(f"{trial.target} {trial.case.name}".strip())
        if has_twin:
            self._run_twin()
        before = program.read()
        with trial:
            error = trial.run_job()
            unfinished = self._retry(trial, before) if error and is_retried else []
            incidents = trial.give_up()
        if trial.target and not trial.was_disturbed:
            return NOT_TRIED
        if unfinished:
            return self._report(WRONG, trial, unfinished, cases.NOT_CONTINUED)
        return self._judge(trial, before, incidents)

    def _retry(self, trial: Trial, before: Reading) -> list[str]:
        """Retry the job as its queue would, and describe how its result differs from that of an undisturbed job."""
        for _ in range(_RETRIES):
            if not (error := trial.run_job()):
                break
        if trial.incidents():
            return []
        if error:
            return [f"each retry raises {error!r}"]
        done = self._program.read()
        work = self._find_work(trial, before, done)
        if len(work) != self._work:
            return [
                f"the retried job has changed {len(work)} values instead of {self._work}: {', '.join(sorted(work))}"
            ]
        amounts = find_changes(self._amounts, done) & self._amounts.keys() & work
        return [f"after the retry, {each}" for each in describe_changes(self._amounts, done, amounts)]

    def _run_twin(self) -> None:
        with Trial(self._program) as twin:
            if twin.run_job():  # a service may refuse an equal job
                twin.give_up()

    # --- judging ----------------------------------------------------------------------------------------------------

    def _judge(self, trial: Trial, before: Reading, incidents: list[Incident], advice: str = "") -> str:
        after = self._program.read()
        verdicts = [OK]
        target = trial.calls.get(trial.target)
        if silent := find_changes(before, after) - self._explain(trial, incidents):
            advice = advice or trial.case.advice
            if target and not advice:
                advice = cases.advise_on_call(
                    target.contract, trial.find_outcome(target), target.probed, has_written=bool(target.changes)
                )
            verdicts.append(self._report(WRONG, trial, describe_changes(before, after, silent), advice))
        contracts = {call.contract.tool_name: call.contract for call in trial.calls.values()}
        for incident in incidents:
            contract = contracts.get(incident.tool_name)
            if incident.tool_name not in self._accept:
                cure = cases.advise_on_incident(incident.kind, trial.case, contract) if contract else ""
                if target and target.changes and trial.find_outcome(target) is StepStatus.FAILED:
                    cure = cases.FALSE_REFUSAL
                seen = [incident.detail.splitlines()[0].removeprefix("Why: "), *describe_changes(before, after)]
                verdicts.append(self._report(OPERATOR, trial, seen, cure))
            elif target and target.contract == contract:
                verdicts.append(ACCEPTED)
        return _worst(verdicts)

    def _continues(self) -> bool:
        return any(RETRY_WITHIN in getattr(event, "attributes", ()) for event in self._first.events())

    def _stays(self, contract: Contract) -> bool:
        """Whether a call is meant to stay, as an email is."""
        if contract.undo is None:
            return contract.tool_name in self._accept
        return stays_after_undo(contract) and not contract.undo.arguments and WHOLE_STEP not in contract.attributes

    def _is_due(self, call: Call) -> bool:
        """Whether every run of the job must make this call, and have its effect."""
        first = self._first.calls.get(call.name)
        return bool(first and first.changes) and not self._stays(call.contract)

    def _explain(self, trial: Trial, incidents: list[Incident]) -> set[str]:
        """Return the paths that may differ, because their call stays or an incident reports it."""
        steps = {each.step_id for each in incidents}
        calls = [call for call in trial.calls.values() if call.step_id in steps or self._stays(call.contract)]
        return {path for call in calls for path in call.changes}

    def _find_work(self, trial: Trial, before: Reading, done: Reading) -> set[str]:
        return select_values(find_changes(before, done) - self._explain(trial, []), before, done)

    def _report(self, verdict: str, trial: Trial, seen: list[str], advice: str) -> str:
        """Add a finding, unless another fault has already shown the same cause."""
        more = [f"and {len(seen) - _DIFFERENCES_MAX} more"] if len(seen) > _DIFFERENCES_MAX else []
        lines = "\n  ".join([*seen[:_DIFFERENCES_MAX], *more])
        text = f"{verdict}, {trial.target or 'job'}, {trial.case.name}: {lines}" + (advice and f"\n  Advice: {advice}")
        self.findings.setdefault((verdict, trial.target, advice) if trial.target and advice else text, text)
        return verdict

"""An agent's behaviour from its first event to its last, as a generator of the producer's I/O requests."""

from __future__ import annotations

import copy
from collections.abc import Generator
from contextlib import suppress
from dataclasses import dataclass, field, replace
from itertools import count
from typing import Any, Protocol

from tests.simulation.diary import Ending, Report, Worker
from tests.simulation.external_services import BY_AGENT, Declined, Tool
from tests.simulation.lapses import Transaction, build_verify
from tests.simulation.pipeline import Pipeline
from tests.simulation.scripts import Child, Independence, Script

from amends.producers import once
from amends.producers.deduplication.known_steps import KnownStep
from amends.producers.execution.scope import Scope
from amends.producers.execution.session import keeps_calls_for_retry
from amends.producers.execution.tool_runner import ScopeRunner
from amends.producers.flows.child_workflows import Announced, ParentReference, announce_flow
from amends.producers.flows.lifecycle import (
    Failed,
    LeftOpen,
    Outcome,
    Succeeded,
    Turned,
    fail_flow,
    heartbeat,
    leave_for_retry_flow,
    open_flow,
    succeed_flow,
)
from amends.producers.flows.savepoints import savepoint_flow, undo_to_flow
from amends.producers.flows.tool_call import call_flow
from amends.producers.flows.verdict import resolve_flow
from amends.producers.model.effects import (
    Acknowledged,
    AwaitPendingWrites,
    AwaitStatus,
    ListSavepoints,
    QueueEvent,
    Raised,
    Returned,
    WriteEvent,
)
from amends.producers.model.error_messages import ROLLBACK_PHASES
from amends.producers.model.outcome import Call, failure
from amends.producers.model.rollback_report import Story
from amends.schemas.attributes.children import CHILD_STARTED_OFFSET
from amends.schemas.attributes.workflows import PAUSED
from amends.schemas.facts import WorkflowEvent, WorkflowStatus
from amends.tools.errors import (
    AlreadyEnded,
    AmendsError,
    EpochEnded,
    LedgerUnavailable,
    LedgerUncertain,
    NotConfirmed,
    WorkflowTurned,
)
from amends.tools.runner import active_runner

UNDONE_WITHIN_MS = 20_000
PAUSE_MS = 15_000
GONE = ("undone", "there was nothing to undo", "did not happen")
"""The entries of a rollback report that mean that no effect remains."""
WAITS_MAX = 3
"""How many times an agent waits for one rollback to end."""
ROLLBACKS_MAX = 3
"""How many times one agent process rolls back to a savepoint after a failure."""


@dataclass(slots=True)
class AgentKnowledge:
    """Everything that was reported to the agent of one workflow, across all its processes."""

    ends: list[tuple[int, Outcome | AmendsError]] = field(default_factory=list)
    duplicated_calls: list[str] = field(default_factory=list)  # calls that were planned twice and not deduplicated
    processes: int = 0
    disturbed: bool = False  # one of the processes was killed or paused


@dataclass(frozen=True, slots=True)
class Think:
    """A pause before the agent's next action."""

    duration_ms: int


@dataclass(frozen=True, slots=True)
class Begin:
    """A request to start a child workflow, and optionally to wait for its end."""

    child: Child
    parent: ParentReference


@dataclass(frozen=True, slots=True)
class Together:
    """A request to run several flows at once, as `asyncio.gather` does. Each comes with the agent that runs it."""

    branches: tuple[tuple[Agent, Generator[Any, Any, Any]], ...]


class Counts(Protocol):
    """What an `Agent` needs from its process."""

    name: str
    worker: Worker

    def attempts_made(self) -> int: ...


AgentFlow = Generator[Any, Any]


class Agent:
    """One execution of one script."""

    def __init__(
        self,
        pipeline: Pipeline,
        script: Script,
        knowledge: AgentKnowledge,
        scope: Scope,
        process: Counts,
        parent: ParentReference | None,
        independence: Independence | None = None,
    ) -> None:
        self._pipeline = pipeline
        self._script = script
        self._knowledge = knowledge
        self._scope = scope
        self._process = process
        self._ids: dict[int, str] = {}  # the id that each call returned
        self._arguments: dict[int, dict[str, Any]] = {}  # with which each call returned it
        self._worker = process.worker
        self._saved_ms: dict[int, int] = {}  # when it last took each savepoint
        self._errors: list[Exception] = []  # those of its tools
        self._requested_rollbacks: set[int] = set()  # indexes of the planned rollbacks that were requested
        self._failure_rollbacks = 0
        self._parent = parent
        self._may_reuse_id = bool(pipeline.mix.may_reuse_ids or parent)  # a child can restart at any time
        self._begun: list[Child] = []
        self._independence = independence
        self._plans = count(1)
        self.transaction = Transaction(pipeline, scope, self._worker)
        self.calling: tuple[Tool, dict[str, Any]] = (script.tools[0], {})

    def play(self) -> AgentFlow:
        """Run the script. An amends error ends it, as it would end a `with` block."""
        try:
            yield from self._run_script()
        except (EpochEnded, NotConfirmed) as error:
            yield from self._report_failure(error)
        except AmendsError as error:
            self._ended(error)

    def _report_failure(self, error: AmendsError) -> AgentFlow:
        try:
            self._ended((yield from fail_flow(self._scope.config, error)))
        except AmendsError as rejection:  # another agent owns the workflow; a real session ends in the same way
            self._ended(LeftOpen(str(rejection)))

    def _run_script(self) -> AgentFlow:
        scope, script = self._scope, self._script
        yield from self._open()
        if self._pipeline.mix.chooses:
            self._choose()
        number = 0
        while number < len(script.tools):
            if number in script.savepoints:
                yield from self._save(number)
            for child in script.children:
                if child.before == number and child not in self._begun:
                    yield from self._begin(child)
            if script.thinks_ms:
                yield Think(self._pipeline.rng.randint(0, script.thinks_ms))
            try:
                if number in script.parallel and number + 1 < len(script.tools):
                    good = yield from self._try_together(number, number + 1)
                    number += 1
                else:
                    good = yield from self._try(number)
            except EpochEnded:  # another party started a partial rollback
                number = yield from self._go_on(number)
                continue
            self.transaction.commit_sometimes()
            to = self._rollback_target(number, good=good)
            if to is not None:
                number = yield from self._roll_back_to(to, number)
            elif not good and script.on_failure != "skip":
                self._ended((yield from self._stop(self._describe_failure())))
                return
            else:
                number += 1
        if (kept := scope.events.call_log.kept) is not None:
            kept.finish()
        has_diverged = scope.events.call_log.replay.misleading or (kept is not None and kept.divergence)
        if script.fails_at_the_end or has_diverged:
            self._worker.has_failed_on_purpose = script.fails_at_the_end
            self._ended((yield from self._stop(RuntimeError("changed its mind"))))
        elif script.pauses and self._knowledge.processes == 1 and not self._pipeline.mix.retries_jobs:
            yield from self._pause()
        else:
            if script.resolves:
                with suppress(LedgerUnavailable, LedgerUncertain):
                    yield from resolve_flow(scope.config, UNDONE_WITHIN_MS)
            self.transaction.end(is_committed=True)
            self._worker.reported_success_ms = self._pipeline.schedule.now_ms
            self._note_run()
            unanswered = scope.events.call_log.describe_unanswered(only_dropped=script.abandons)
            claim = succeed_flow(
                scope.config,
                undo_abandoned=script.abandons,
                is_prompt=True,
                unanswered=unanswered if scope.config.retry_within_ms else "",
                replayed=scope.events.call_log.describe_replayed() if scope.status.is_resumed() else None,
            )
            self._ended((yield from claim if self._pipeline.mix.children_notify else _without_notifying_parent(claim)))

    def _choose(self) -> None:
        """Choose as a model would, which is differently each time."""
        self._worker.chose_ms = self._pipeline.schedule.now_ms
        token = active_runner.set(ScopeRunner(self._scope))
        try:
            self._worker.choice = once("offer", lambda: f"the offer of {self._process.name}")
        finally:
            active_runner.reset(token)

    def _pause(self) -> AgentFlow:
        self._scope.heartbeats.is_pausing = True
        if (status := (yield AwaitStatus())) is not None and (yield AwaitPendingWrites()):
            event = heartbeat(self._scope.config, status, self._process.name, self._pipeline.schedule.now_ms)
            yield WriteEvent(replace(event, lease_ms=PAUSE_MS, attributes={**event.attributes, PAUSED: "a question"}))
        self._ended(LeftOpen("paused"))

    def _describe_failure(self) -> Exception:
        """Return the error with which the agent stops. It passes a refusal on if its job lists that in `fail_on`."""
        listed = (error for error in self._errors[-1:] if isinstance(error, self._pipeline.mix.fail_on))
        return next(listed, RuntimeError("a call failed"))

    def _stop(self, error: Exception) -> Generator[Any, Any, Outcome]:
        """Leave a job to its retry, as a session would, or give the work up."""
        scope, pipeline = self._scope, self._pipeline
        self.transaction.end(is_committed=False)
        if not keeps_calls_for_retry(scope, error, pipeline.mix.fail_on) or pipeline.happens(0.2):
            return fail_flow(scope.config, error)
        if isinstance(error, pipeline.mix.fail_on):
            self._worker.has_given_up = True
        scope.heartbeats.is_pausing = True
        return leave_for_retry_flow(scope.config, failure(error, ()))

    def _open(self) -> AgentFlow:
        """Open the scope as a child, as an independent workflow, or as one that is declared detached."""
        opening = open_flow(self._scope.opening, None if self._independence is not None else self._parent)
        if self._independence is not Independence.DECLARED or self._parent is None:
            yield from opening
            return
        announced = yield from _declared_detached(announce_flow(self._scope.config, self._parent), self._parent)
        yield from _declared_detached(opening, self._parent, announced)

    def _begin(self, child: Child) -> AgentFlow:
        self._begun.append(child)
        try:
            reference = yield from self._scope.build_reference_flow()
        except AmendsError as error:
            self._log(f"begins no child: {type(error).__name__}")  # the next call raises the cause
            return
        yield Begin(child, reference)

    # --- savepoints -------------------------------------------------------------------------------------------------

    def _save(self, number: int) -> AgentFlow:
        try:
            yield from savepoint_flow(self._scope.config, f"s{number}")
            self._saved_ms[number] = self._pipeline.schedule.now_ms
        except WorkflowTurned:
            return  # the next call raises it again
        except AmendsError as error:
            self._log(f"savepoint s{number}: {type(error).__name__}")

    def _rollback_target(self, number: int, *, good: bool) -> int | None:
        for index, back in enumerate(self._script.planned_rollbacks):
            if back.after == number and index not in self._requested_rollbacks:
                self._requested_rollbacks.add(index)
                return back.to
        before = [n for n in self._script.savepoints if n <= number]
        if good or self._script.on_failure != "back" or not before or self._failure_rollbacks >= ROLLBACKS_MAX:
            return None
        self._failure_rollbacks += 1
        return max(before)

    def _go_on(self, number: int) -> Generator[Any, Any, int]:
        """Wait for a partial rollback that another party started, and return the next call's number."""
        status = self._scope.latest_status
        names: tuple[str, ...] = tuple((yield ListSavepoints(status))) if status is not None else ()
        if not names or self._failure_rollbacks >= ROLLBACKS_MAX:
            raise EpochEnded("no savepoint is left to go on from")
        self._failure_rollbacks += 1
        return (yield from self._roll_back_to(int(names[-1][1:]), number))

    def _roll_back_to(self, to: int, number: int) -> Generator[Any, Any, int]:
        """Roll back to a savepoint, and return the next call's number."""
        name = f"s{to}"
        self._worker.rollback_offset = None
        for _ in range(WAITS_MAX):
            try:
                report = yield from undo_to_flow(self._scope.config, name, "changed its mind", UNDONE_WITHIN_MS)
            except NotConfirmed:
                continue
            except WorkflowTurned:
                raise
            except AmendsError as error:
                self._log(f"undo to {name}: {type(error).__name__}")
                return number + 1
            return self._receive_report(report, to)
        raise NotConfirmed(f"{name} is still being undone to")

    def _receive_report(self, report: Story, to: int) -> int:
        """Record a rollback report, forget the undone calls, and return the next call's number."""
        self._log(f"receives a rollback report: {len(report.steps)} undone, {len(report.open)} left to an operator")
        self._note_report(report, to)
        over = [number for number in range(len(self._script.tools)) if self._forget_if_undone(number, report)]
        return min([to, *over]) if self._script.is_careful else to

    def _note_report(self, report: Story, to: int) -> None:
        """Note what a program would now believe: the calls since the savepoint are gone, and so may be those listed."""
        worker, now_ms = self._worker, self._pipeline.schedule.now_ms
        left = frozenset(each.step_id for each in report.steps if each.fate not in GONE)
        since_ms = self._saved_ms.get(to, now_ms)
        self._pipeline.diary.reports.append(Report(worker, since_ms, now_ms, left, worker.rollback_offset))
        listed = {each.tool_name for each in report.steps}
        for number, tool in enumerate(self._script.tools):
            if number >= to and tool.name in worker.results:
                worker.dropped.add(worker.results.pop(tool.name))
            elif tool.name in listed and worker.results.pop(tool.name, None):
                worker.unsure.add(tool.name)

    def _forget_if_undone(self, number: int, report: Story | None = None) -> bool:
        """Whether a call's last step is marked for compensation. If so, forget the call's outcome.

        If only another process knows the step, the rollback report decides.
        """
        status, step = self._scope.latest_status, self._step_of(number)
        if status is None:
            return False
        is_reported = any(
            entry.tool_name == self._script.tools[number].name for entry in (report.steps if report else ())
        )
        if not (is_reported if step is None else step.marked(status)):
            return False
        self._ids.pop(number, None)
        return True

    def _step_of(self, number: int) -> KnownStep | None:
        """Return a call's last step, preferring one that is still in effect, and then one that may have had an effect.

        Planned calls are matched by tool, because their ids change and each call has a tool of its own.
        """
        found, status = self._steps_of(number), self._scope.latest_status
        took = [step for step in found if step.may_stand()]
        in_effect = [step for step in took if status is None or not step.marked(status)]
        return next(reversed(in_effect or took or found), None)

    def _steps_of(self, number: int) -> list[KnownStep]:
        steps, tool = self._scope.events.call_log._steps.values(), self._script.tools[number].name
        if self._script.plans:
            return [step for step in steps if step.tool_name == tool]
        return [step for step in steps if step.call_id == f"call-{number}"]

    # --- calls ------------------------------------------------------------------------------------------------------

    def _try_together(self, *numbers: int) -> Generator[Any, Any, bool]:
        """Make calls at once, and raise the first error when all have ended."""
        branches = [copy.copy(self) for _ in numbers]  # they share everything but `calling`
        ends = yield Together(tuple((each, _caught(each._try(n))) for each, n in zip(branches, numbers, strict=True)))
        for end in ends:
            if isinstance(end, AmendsError):
                raise end
        return all(ends)

    def _try(self, number: int) -> Generator[Any, Any, bool]:
        tool = self._script.tools[number]
        call_id = f"call-{number}"
        declared = self._script.declared[number] if self._script.declared else ()
        after = tuple(f"call-{base}" for base in declared)
        if self._script.plans:
            after = tuple(step.step_id for step in map(self._step_of, declared) if step is not None)
        for _ in range(self._script.tries_max):
            if self._may_reuse_id and (yield AwaitStatus()) is None:
                continue  # the call's subject depends on the workflow run, which is not known yet
            given = self._given(number, tool)
            call = self._call(tool, given, call_id, after)
            self.calling = (tool, given)
            try:
                result = yield from call_flow(call, self._scope.config)
            except WorkflowTurned:
                raise
            except AmendsError as error:
                self._log(f"{call_id}: {type(error).__name__}")
                continue
            if isinstance(result, Raised):
                self._errors.append(result.error)
                if not isinstance(result.error, Declined) and not self._script.abandons:
                    self._worker.unsure.add(tool.name)
            elif result.value.get("status") == "pending":
                self._worker.unsure.add(tool.name)
                return True
            else:
                if self._script.plans and tool.name in self._worker.results and given != self._arguments[number]:
                    self._worker.superseded.add(self._worker.results[tool.name])
                self._arguments[number] = given
                self._ids[number] = self._worker.results[tool.name] = result.value["id"]
                if number in self._script.planned_twice:
                    yield from self._plan_again(number, tool, given)
                return True
        return False

    def _call(self, tool: Tool, given: dict[str, Any], call_id: str, after: tuple[str, ...]) -> Call:
        verify = build_verify(self._pipeline, tool)
        call = Call(tool.contract, tool.contract_bytes, given, after=after, capture=tool.capture, verify=verify)
        if self.transaction.has_row(tool):
            self._worker.row_writers.add(tool.name)
        if not self._script.plans:
            return replace(call, call_id=call_id)
        return replace(call, tool_call_id=f"{self._process.name}:{next(self._plans)}")

    def _plan_again(self, number: int, tool: Tool, given: dict[str, Any]) -> AgentFlow:
        """Repeat a call, as a forgetful model would, and record a duplicate if that has a second effect.

        The repeat must be rejected or get a recorded result, which may come from another process or a later epoch.
        """
        call = self._call(tool, given, "", ())
        made_before = self._process.attempts_made()
        self.calling = (tool, given)
        try:
            result = yield from call_flow(call, self._scope.config)
        except WorkflowTurned:
            raise
        except AmendsError as error:
            self._log(f"call-{number}, planned again: {type(error).__name__}")
            return
        before, again = self._ids[number], result.value["id"] if isinstance(result, Returned) else result
        made = {f"{self._process.name}/{n}" for n in range(made_before + 1, self._process.attempts_made() + 1)}
        is_made = any(effect.id == again and effect.attempt in made for effect in self._pipeline.world.effects)
        undone = [done for effect in self._pipeline.world.effects if effect.id == before for done in effect.undone]
        is_taken_back = any(done.key == BY_AGENT for done in undone)  # by another process of the workflow
        is_replayed = any(done.at_ms < self._worker.began_ms for done in undone)  # undone before this resume
        if is_made and not (is_taken_back or is_replayed) and not self._forget_if_undone(number):
            self._knowledge.duplicated_calls.append(
                f"call-{number} made {before}, and also made {again} when it was planned again"
            )

    def _given(self, number: int, tool: Tool) -> dict[str, Any]:
        """Return a call's arguments: its subject, and ids that earlier calls returned."""
        given: dict[str, Any] = {"subject": self._subject(number, tool)}
        bases = self._script.bases[number] if self._script.bases else ()
        if bases:
            given["on"] = [self._ids[base] for base in bases if base in self._ids]
        for by, taken in self._script.own_undos:
            if by == number:
                given["takes_back"] = self._ids.get(taken, "nothing")
        if tool.extras.status:
            given["status"] = tool.extras.status
        return given | ({"account": tool.account} if tool.account else {})

    def _subject(self, number: int, tool: Tool) -> str:
        """Return the name of the object that a call acts on.

        If the undo finds the effect by subject alone, each epoch and run gets its own. Otherwise a late undo would hit
        a newer effect.
        """
        subject = f"{self._script.workflow_id}/call-{number}"
        over, status = self._forget_if_undone(number), self._scope.latest_status
        if not tool.kind.from_input or status is None:
            return subject
        step = None if over else self._step_of(number)
        found = self._steps_of(number)
        if step is None and found and not found[-1].marked(status):
            step = found[-1]  # a retry keeps its subject, even if no effect is known
        if step is not None and tool.kind.compares and not step.may_stand():
            step = None  # with a before-image, a step without an effect is followed by a new step
        epoch = status.epoch if step is None else step.epoch
        run_offset = status.workflow_offset if self._may_reuse_id else 0
        return f"{subject}@{run_offset}.{epoch}" if run_offset or epoch else subject

    # --- ends -------------------------------------------------------------------------------------------------------

    def _ended(self, how: Outcome | AmendsError) -> None:
        self._log(f"ends: {type(how).__name__}")
        worker, now_ms = self._worker, self._pipeline.schedule.now_ms
        self._knowledge.ends.append((now_ms, how))
        worker.ending, worker.ended_ms = _read_ending(how), now_ms
        worker.has_left_open = isinstance(how, LeftOpen)
        if isinstance(how, Succeeded | Turned | WorkflowTurned):
            self._note_run()
        if isinstance(how, Failed) and self._script.policy is None:
            worker.has_given_up = True

    def _note_run(self) -> None:
        if (status := self._scope.latest_status) is not None:
            self._worker.run = self._script.workflow_id, status.workflow_offset

    def _log(self, what: str) -> None:
        self._pipeline.schedule.log(self._process.name, what)


def _read_ending(how: Outcome | AmendsError) -> Ending | None:
    match how:
        case Succeeded():
            return Ending.SUCCEEDED
        case AlreadyEnded(has_succeeded=True):
            return Ending.SUCCEEDED_BEFORE
        case Turned(standing=status):
            return Ending.ROLLED_BACK if status.phase in ROLLBACK_PHASES else Ending.LOST_WORK
        case WorkflowTurned():
            return Ending.ROLLED_BACK
    return None


def _caught(flow: Generator[Any, Any, bool]) -> Generator[Any, Any, bool | AmendsError]:
    try:
        return (yield from flow)
    except AmendsError as error:
        return error


def _without_notifying_parent(flow: Generator[Any, Any, Outcome]) -> Generator[Any, Any, Outcome]:
    """Report a child's success without notifying its parent, as a client in another language might."""
    effect = next(flow)
    while True:
        notifies = isinstance(effect, WriteEvent | QueueEvent) and effect.event.status is WorkflowStatus.CHILD_CLOSED
        answer = Acknowledged(0) if notifies else (yield effect)
        try:
            effect = flow.send(answer)
        except StopIteration as stop:
            outcome: Outcome = stop.value
            return outcome


def _declared_detached(
    flow: Generator[Any, Any, Any], parent: ParentReference, announced: Announced | None = None
) -> Generator[Any, Any, Any]:
    """Mark a flow's events as detached, as a client in another language might."""
    effect = next(flow)
    while True:
        if isinstance(effect, WriteEvent) and isinstance(effect.event, WorkflowEvent):
            event = replace(effect.event, detached=True)
            if announced is not None and event.status is WorkflowStatus.STARTED:
                event = replace(
                    event,
                    parent_workflow_id=parent.workflow_id,
                    parent_workflow_offset=parent.workflow_offset,
                    child_started_at_ms=announced.at_ms,
                    attributes={**event.attributes, CHILD_STARTED_OFFSET: str(announced.offset)},
                )
            effect = WriteEvent(event)
        answer = yield effect
        try:
            effect = flow.send(answer)
        except StopIteration as stop:
            return stop.value

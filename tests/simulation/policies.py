"""Checks how each policy handled failures, by deriving the expected result from the events and the policy.

The state machine supplies only the workflow's state before and after each event.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Iterator

from tests.simulation.invariants import Broken
from tests.simulation.ledger_history import Case, Seen

from amends.processors.aggregate.workflow import Workflow
from amends.processors.model.state import Header, StoredRollback
from amends.processors.model.step_queries import find_open_incident
from amends.schemas.commands import Phase
from amends.schemas.contract import Effect
from amends.schemas.facts import Fact, Party, StepEvent, StepStatus, Timeout, TimeoutKind, WorkflowEvent, WorkflowStatus
from amends.schemas.policy import FailedBy, PastPivot

GOING = (Phase.RUNNING, Phase.FINISHING)
_TOLD = {FailedBy.ERROR: "agent_failed", FailedBy.SILENCE: "agent_silent", FailedBy.DEADLINE: "deadline_passed"}
_KINDS = {TimeoutKind.HEARTBEAT: FailedBy.SILENCE, TimeoutKind.DEADLINE: FailedBy.DEADLINE}
_KNOWN = (StepStatus.SUCCEEDED, StepStatus.FAILED, StepStatus.NOT_EXECUTED)


def of_policies(case: Case, workflow_ids: Iterable[str]) -> list[Broken]:
    """Return where a workflow took failure otherwise than its policy says."""
    broken: list[Broken] = []
    for workflow_id in workflow_ids:
        for workflow in case.instances(workflow_id):
            if workflow.header.started_offset in case.policies:
                broken.extend(_Account(case, workflow).broken())
    return broken


def _goes_on(before: Header, fact: Fact) -> bool:
    """Whether an agent makes calls, takes savepoints or claims success in the epoch that a workflow is in."""
    statuses = (WorkflowStatus.SAVEPOINT, WorkflowStatus.SUCCEEDED, WorkflowStatus.CHILD_STARTED)
    if isinstance(fact, WorkflowEvent) and fact.status not in statuses:
        return False
    return isinstance(fact, (StepEvent, WorkflowEvent)) and fact.writer is Party.AGENT and fact.epoch == before.epoch


class _Account:
    """A workflow's history so far: its failed calls, its owner, and how often it was due to be finished."""

    def __init__(self, case: Case, workflow: Workflow) -> None:
        self._case = case
        self._workflow = workflow
        self._instance = workflow.header.started_offset
        self._policy = case.policies[self._instance]
        self._owner = ""
        self._known: set[str] = set()  # attempts whose end was told
        self._failed: Counter[str] = Counter()  # calls in this epoch, by tool
        self._failures = 0  # past the pivot
        self._since_ms = 0
        self._is_vacant = False

    def broken(self) -> Iterator[Broken]:
        before = Header(self._workflow.header.workflow_id)
        for seen in self._case.seen[self._instance]:
            for words in self._after(before, seen):
                yield Broken(6, f"{before.workflow_id}, {seen.offset}: {words}")
            before = seen.header

    def _after(self, before: Header, seen: Seen) -> Iterator[str]:
        fact, after = seen.fact, seen.header
        self._is_vacant = self._is_vacant and not _goes_on(before, fact)
        ended = after.epoch > before.epoch
        by, must = self._failure(before, seen)
        if isinstance(fact, WorkflowEvent) and fact.attributes.get("on_existing") == "acquire" and before.instance:
            is_taken = before.phase is Phase.RUNNING and self._may_take(before, seen)
            if after.instance != (fact.instance if is_taken else before.instance):
                yield f"{fact.instance} asked for it, and its owner went from {before.instance} to {after.instance}"
        asked = isinstance(fact, WorkflowEvent) and fact.status in (
            WorkflowStatus.ROLLBACK_REQUESTED,
            WorkflowStatus.STARTED,  # of a child that its parent had undone, or that came too late
        )
        if before.phase in GOING and not asked:
            counts = by is None or by in self._policy.failed_by
            if ended:
                yield from self._of_turn(after.rollbacks[-1], seen, by, counts=counts)
            elif must and counts:
                yield f"it failed ({by or 'its budget of failed calls is spent'}) and goes on"
            elif must and by is not None and find_open_incident(after.incidents, _TOLD[by]) is None:
                yield f"it failed ({by}), which is no failure by its policy, and nobody is told"
        elif ended:
            self._is_vacant = False
            if before.phase is Phase.SUCCEEDED and not asked:
                yield "it had succeeded, and was undone though nobody had asked"
        if ended:
            self._failed.clear()
        yield from self._of_finishing(before, seen)

    def _failure(self, before: Header, seen: Seen) -> tuple[FailedBy | None, bool]:
        """Return what a fact counts as, None for what always counts, and whether it is surely a failure. Whether a
        lease or a deadline has run out is not told here."""
        fact = seen.fact
        if isinstance(fact, Timeout):
            return _KINDS.get(fact.kind), False
        if isinstance(fact, StepEvent):
            return None, self._is_budget_spent(before, fact)
        if not isinstance(fact, WorkflowEvent):
            return None, False
        if fact.status is WorkflowStatus.STARTED:
            resumes = before.phase is Phase.RUNNING and self._may_take(before, seen)
            if fact.parent_workflow_id is not None and not fact.detached:
                resumes = resumes and (before.parent_link or ())[:2] == (
                    fact.parent_workflow_id,
                    fact.parent_workflow_offset,
                )
            if seen.offset == self._instance or resumes:
                self._owner, self._is_vacant = fact.instance, False
        if fact.status is not WorkflowStatus.FAILED or fact.writer is not Party.AGENT:
            return None, False
        is_owners = fact.epoch == before.epoch and fact.instance == self._owner
        return FailedBy.ERROR, is_owners and not self._is_vacant

    def _may_take(self, before: Header, seen: Seen) -> bool:
        """Whether a STARTED may take a running workflow. One that acquires needs an owner that seems to be gone."""
        asked = seen.fact.attributes
        if asked.get("on_existing") != "acquire":
            return asked.get("on_existing") == "resume"
        if "silent_since" in asked:
            return before.armed_offset < int(asked["silent_since"])
        return before.is_vacant or before.stop is not None or seen.at_ms - before.armed_at_ms >= before.lease_ms / 2

    def _is_budget_spent(self, before: Header, fact: StepEvent) -> bool:
        """Count a call that failed, once, and say whether it was one too many for its workflow or its tool."""
        if fact.status not in _KNOWN or fact.attempt in self._known:
            return False
        self._known.add(fact.attempt)
        if fact.status is not StepStatus.FAILED or fact.epoch != before.epoch or fact.writer is Party.COMPENSATOR:
            return False
        self._failed[fact.tool_name] += 1
        step = self._workflow.find(fact.step_id)
        contract = None if step is None else self._workflow.contract_of(step)
        of_tool = None if contract is None else contract.failed_calls_max
        of_all = self._policy.failed_calls_max
        return (of_all is not None and self._failed.total() > of_all) or (
            of_tool is not None and self._failed[fact.tool_name] > of_tool
        )

    def _of_turn(self, turn: StoredRollback, seen: Seen, by: FailedBy | None, *, counts: bool) -> Iterator[str]:
        if not counts:
            yield f"its epoch was ended ({by}), which is no failure by its policy"
        is_left = not turn.final and turn.offset >= seen.offset
        if self._policy.past_pivot is PastPivot.FINISH and self._is_past_pivot(seen.offset):
            if not is_left:
                yield "a failure past its pivot undid what stood"
            self._failures += 1
            self._since_ms = self._since_ms or seen.at_ms
            self._is_vacant = True
        elif not turn.final:
            yield "a failure left what it had done, and it was not past its pivot"

    def _is_past_pivot(self, offset: int) -> bool:
        """Whether an irreversible call that nobody had condemned was made by then, or may have been."""
        case = self._case
        for attempt, (step_id, at) in case.attempted.items():
            step = self._workflow.find(step_id)
            if step is None or step.effect is not Effect.IRREVERSIBLE or at > offset:
                continue
            if any(at < offset and case.condemned_by(turn, step_id, offset) for turn, at in case.turns[self._instance]):
                continue
            is_known = case.sure[step_id].get(attempt, offset + 1) <= offset
            if not is_known or any(at <= offset for at in case.present[step_id]):
                return True
        return False

    def _of_finishing(self, before: Header, seen: Seen) -> Iterator[str]:
        """A person is asked once enough agents have failed to finish it, or time is over, and not before."""
        policy = self._policy
        was, now = (find_open_incident(header.incidents, "unfinished") for header in (before, seen.header))
        too_often = self._failures > policy.finish_attempts_max
        too_late = seen.at_ms >= self._since_ms + policy.finish_within_ms
        if was is None and now is not None and not ((self._is_vacant and too_often) or (self._since_ms and too_late)):
            yield "a person is asked to have it finished, and others may still do that"
        if self._is_vacant and too_often and now is None:
            yield f"{self._failures} agents failed to finish it, and nobody is told"

"""Checks how each policy handled failures, by deriving the expected result from the events and the policy.

The state machine supplies only the workflow's state before and after each event.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Iterator

from tests.simulation.ledger_history import Case, Seen
from tests.simulation.violation import Violation

from amends.processors.aggregate.workflow import Workflow
from amends.processors.model.state.header import Header, StoredRollback
from amends.processors.model.step_queries import find_open_incident
from amends.schemas.attributes.children import QUEUED_BY
from amends.schemas.commands import Phase
from amends.schemas.contract import Effect
from amends.schemas.facts import (
    LedgerEvent,
    Party,
    StepEvent,
    StepStatus,
    Timeout,
    TimeoutKind,
    WorkflowEvent,
    WorkflowStatus,
)
from amends.schemas.policy import FailedBy, PastPivot

ACTIVE = (Phase.RUNNING, Phase.FINISHING)
_INCIDENT_KINDS = {
    FailedBy.ERROR: "agent_failed",
    FailedBy.SILENCE: "agent_silent",
    FailedBy.DEADLINE: "deadline_passed",
}
_KINDS = {TimeoutKind.HEARTBEAT: FailedBy.SILENCE, TimeoutKind.DEADLINE: FailedBy.DEADLINE}
_KNOWN = (StepStatus.SUCCEEDED, StepStatus.FAILED, StepStatus.NOT_EXECUTED)


def check_policies(case: Case, workflow_ids: Iterable[str]) -> list[Violation]:
    """Return a violation for each failure that was not handled as the workflow's policy requires."""
    violations: list[Violation] = []
    for workflow_id in workflow_ids:
        for workflow in case.runs(workflow_id):
            if workflow.header.started_offset in case.policies:
                violations.extend(_PolicyChecker(case, workflow).violations())
    return violations


def _makes_progress(before: Header, event: LedgerEvent) -> bool:
    """Whether the event shows an agent making progress in the workflow's current epoch."""
    statuses = (WorkflowStatus.SAVEPOINT, WorkflowStatus.SUCCEEDED, WorkflowStatus.CHILD_STARTED)
    if isinstance(event, WorkflowEvent) and (event.status not in statuses or QUEUED_BY in event.attributes):
        return False  # a queued job announces itself, which says nothing of its parent's agent
    return isinstance(event, (StepEvent, WorkflowEvent)) and event.writer is Party.AGENT and event.epoch == before.epoch


class _PolicyChecker:
    """A workflow's history so far: its failed calls, its owner, and how often it was due to be finished."""

    def __init__(self, case: Case, workflow: Workflow) -> None:
        self._case = case
        self._workflow = workflow
        self._run_offset = workflow.header.started_offset
        self._policy = case.policies[self._run_offset]
        self._owner = ""
        self._known: set[str] = set()  # attempts whose outcome was reported
        self._failed: Counter[str] = Counter()  # calls in this epoch, by tool
        self._failures = 0  # past the pivot
        self._since_ms = 0
        self._awaits_agent = False

    def violations(self) -> Iterator[Violation]:
        before = Header(self._workflow.header.workflow_id)
        for seen in self._case.seen[self._run_offset]:
            for message in self._after(before, seen):
                yield Violation(6, f"{before.workflow_id}, {seen.offset}: {message}")
            before = seen.header

    def _after(self, before: Header, seen: Seen) -> Iterator[str]:
        event, after = seen.event, seen.header
        self._awaits_agent = self._awaits_agent and not _makes_progress(before, event)
        ended = after.epoch > before.epoch
        by, must = self._failure(before, seen)
        if (
            isinstance(event, WorkflowEvent)
            and event.attributes.get("on_existing") == "acquire"
            and before.lease.instance
        ):
            is_taken = before.phase is Phase.RUNNING and self._may_take(before, seen)
            if after.lease.instance != (event.instance if is_taken else before.lease.instance):
                owners = f"the owner was {before.lease.instance} and is {after.lease.instance}"
                yield f"{event.instance} tried to acquire it; {owners}"
        asked = isinstance(event, WorkflowEvent) and event.status in (
            WorkflowStatus.ROLLBACK_REQUESTED,
            WorkflowStatus.STARTED,  # a child that starts too late, or after its parent's rollback
        )
        asked = asked or seen in self._case.confirmed
        if before.phase in ACTIVE and not asked:
            counts = by is None or by in self._policy.failed_by
            if ended:
                yield from self._check_rollback(after.rollbacks[-1], seen, by, counts=counts)
            elif must and counts:
                yield f"the workflow failed ({by or 'its budget of failed calls is spent'}), but continues"
            elif must and by is not None and find_open_incident(after.incidents, _INCIDENT_KINDS[by]) is None:
                yield f"the policy tolerates the failure ({by}), but no incident is open"
        elif ended:
            self._awaits_agent = False
            if before.phase is Phase.SUCCEEDED and not asked:
                yield "the workflow was rolled back after its success, without a request"
        if ended:
            self._failed.clear()
        yield from self._check_finishing(before, seen)

    def _failure(self, before: Header, seen: Seen) -> tuple[FailedBy | None, bool]:
        """Return an event's kind of failure, and whether it is certainly a failure.

        The kind is None if no policy can ignore it. This does not check whether a lease or deadline has really expired.
        """
        event = seen.event
        if isinstance(event, Timeout):
            return _KINDS.get(event.kind), False
        if isinstance(event, StepEvent):
            return None, self._is_budget_spent(before, event)
        if not isinstance(event, WorkflowEvent):
            return None, False
        if event.status is WorkflowStatus.STARTED:
            resumes = before.phase is Phase.RUNNING and self._may_take(before, seen)
            if event.parent_workflow_id is not None and not event.detached:
                resumes = resumes and (before.parent_link or ())[:2] == (
                    event.parent_workflow_id,
                    event.parent_workflow_offset,
                )
            if seen.offset == self._run_offset or resumes:
                self._owner, self._awaits_agent = event.instance, False
        if event.status is not WorkflowStatus.FAILED or event.writer is not Party.AGENT:
            return None, False
        is_owners = event.epoch == before.epoch and event.instance == self._owner
        return FailedBy.ERROR, is_owners and not self._awaits_agent

    def _may_take(self, before: Header, seen: Seen) -> bool:
        """Whether a STARTED may take a running workflow. One that acquires needs an owner that seems to be gone."""
        asked = seen.event.attributes
        if asked.get("on_existing") != "acquire":
            return asked.get("on_existing") == "resume"
        if "silent_since" in asked:
            return before.armed_offset < int(asked["silent_since"])
        if before.pause is not None:
            return asked.get("paused_by") == before.lease.instance
        return (
            before.lease.awaits_agent
            or before.lease.stop is not None
            or seen.at_ms - before.armed_at_ms >= before.lease.duration_ms / 2
        )

    def _is_budget_spent(self, before: Header, event: StepEvent) -> bool:
        """Count a call that failed, once, and say whether it was one too many for its workflow or its tool."""
        if event.status not in _KNOWN or event.attempt in self._known:
            return False
        self._known.add(event.attempt)
        if event.status is not StepStatus.FAILED or event.epoch != before.epoch or event.writer is Party.COMPENSATOR:
            return False
        self._failed[event.tool_name] += 1
        step = self._workflow.find(event.step_id)
        contract = None if step is None else self._workflow.contract_of(step)
        of_tool = None if contract is None else contract.failed_calls_max
        of_all = self._policy.failed_calls_max
        return (of_all is not None and self._failed.total() > of_all) or (
            of_tool is not None and self._failed[event.tool_name] > of_tool
        )

    def _check_rollback(
        self, rollback: StoredRollback, seen: Seen, by: FailedBy | None, *, counts: bool
    ) -> Iterator[str]:
        if not counts:
            yield f"the epoch ended for a failure that the policy tolerates ({by})"
        is_left = not rollback.final and rollback.offset >= seen.offset
        if self._policy.past_pivot is PastPivot.FINISH and self._is_past_pivot(seen.offset):
            if not is_left:
                yield "a failure after the pivot rolled back completed steps"
            self._failures += 1
            self._since_ms = self._since_ms or seen.at_ms
            self._awaits_agent = True
        elif not rollback.final:
            yield "a failure before the pivot caused no full rollback"

    def _is_past_pivot(self, offset: int) -> bool:
        """Whether an irreversible call outside any rollback may have taken effect by `offset`."""
        case = self._case
        for attempt, (step_id, at) in case.attempted.items():
            step = self._workflow.find(step_id)
            if step is None or step.effect is not Effect.IRREVERSIBLE or at > offset:
                continue
            if any(
                at < offset and case.is_in_rollback(rollback, step_id, offset)
                for rollback, at in case.rollbacks[self._run_offset]
            ):
                continue
            is_known = case.outcome_offsets[step_id].get(attempt, offset + 1) <= offset
            if not is_known or any(at <= offset for at in case.present[step_id]):
                return True
        return False

    def _check_finishing(self, before: Header, seen: Seen) -> Iterator[str]:
        """Check that the "unfinished" incident opens when the attempts or the time have run out, and not earlier."""
        policy = self._policy
        was, now = (find_open_incident(header.incidents, "unfinished") for header in (before, seen.header))
        too_often = self._failures > policy.finish_attempts_max
        too_late = seen.at_ms >= self._since_ms + policy.finish_within_ms
        if (
            was is None
            and now is not None
            and not ((self._awaits_agent and too_often) or (self._since_ms and too_late))
        ):
            yield "an operator was asked to finish the workflow while agents still could"
        if self._awaits_agent and too_often and now is None:
            yield f"{self._failures} agents failed to finish the workflow, but no incident is open"

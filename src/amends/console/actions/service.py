"""Validates actions against fresh state, writes them, and reads the ledger back to see who was first."""

from __future__ import annotations

import logging
import secrets
import threading
import time
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import partial
from itertools import islice

from amends.common.clock import wall_ms
from amends.common.errors import SettingsWrong
from amends.console.actions.bulk import RESUMED_WITHIN_MS, BulkStore, Lease, Run
from amends.console.actions.interfaces import ROLLBACK_PREFIX, Delivery, Ledger, OperatorEvent, Rollbacks, State
from amends.console.decisions.incidents import Refused
from amends.console.decisions.model import (
    Action,
    ActionOption,
    ActionRequest,
    ActionResult,
    Bulk,
    BulkFilter,
    BulkMember,
    MemberState,
    Outcome,
    Target,
)
from amends.console.decisions.planning import bulk as bulk_rules
from amends.console.decisions.planning.action_table import ACTIONS
from amends.console.decisions.planning.bulk import ExplainLanes, allow_all_lanes
from amends.console.decisions.planning.context import Context
from amends.console.decisions.planning.control_plans import build_breaker_reset
from amends.console.decisions.planning.dispatch import plan_request, require_author, require_text
from amends.console.decisions.planning.options import list_options
from amends.console.decisions.planning.plan import NEEDS_SECOND_MESSAGE, Conflict, NotFound, Plan, judge_written
from amends.console.decisions.planning.retry_risk import KEY_MARGIN_MS
from amends.console.store.database import Database, StoreError
from amends.console.store.database.memory import MemoryDatabase
from amends.kafka.errors import KafkaFault, MaybeWritten
from amends.schemas.attributes.decisions import BULK_ID
from amends.schemas.facts import WorkflowEvent

log = logging.getLogger(__name__)

BATCH_MAX = 1_000
"""How many members are validated and written together. A batch must take far less than `KEY_MARGIN_MS`."""

Planner = Callable[[Context], Plan]

APPROVAL_WAITS = 12
APPROVAL_WAIT_S = 0.25

_MEMBER_STATES = {
    Outcome.WRITTEN: MemberState.WRITTEN,
    Outcome.NEEDS_SECOND: MemberState.NEEDS_SECOND,
    Outcome.NOT_WRITTEN: MemberState.NOT_WRITTEN,
    Outcome.MAYBE_WRITTEN: MemberState.MAYBE_WRITTEN,
}
_UNCONFIRMED = (MemberState.NOT_WRITTEN, MemberState.MAYBE_WRITTEN)
_TO_WRITE = (MemberState.READY, *_UNCONFIRMED)
_REVOKED = "the access of {} has been revoked, or the login settings have changed"
_TO_FOLLOW = (MemberState.WRITTEN, MemberState.NEEDS_SECOND, MemberState.MAYBE_WRITTEN)


class ActionService:
    """Carries out operators' actions. Thread-safe; every method blocks. The caller checks the operator's role.

    Args:
        database: Holds the bulk actions. Without one, they last as long as this object.
        secret: Authenticates the bulk actions in the database.
    """

    def __init__(
        self,
        state: State,
        ledger: Ledger,
        rollbacks: Rollbacks,
        clock: Callable[[], int] = wall_ms,
        *,
        database: Database | None = None,
        secret: bytes = b"",
    ) -> None:
        self._state = state
        self._rollbacks = rollbacks
        self.ledger = ledger
        self.clock = clock
        self._bulks = BulkStore(database or MemoryDatabase(), secret)
        # Only keeps a double click from writing a second, ignored record. Between processes, the ledger decides.
        self._writing = threading.Lock()

    def close(self) -> None:
        self.ledger.close()

    def options(self, target: Target, id: str, by: str = "") -> list[ActionOption]:
        """Return the actions that can be taken on a subject, from the last known state."""
        self._state.poll()
        return [self._admit_option(each, by) for each in list_options(target, id, self._context(by))]

    def _admit_option(self, option: ActionOption, by: str) -> ActionOption:
        """Mark a rollback as unavailable if it needs a second operator."""
        if option.action is not Action.UNDO or option.unavailable or option.version is None:
            return option
        run = option.id, option.version
        return replace(option, unavailable=self._rollbacks.admit([run], by, dry_run=True).get(run, ""))

    def perform(self, request: ActionRequest, by: str, *, dry_run: bool = False) -> ActionResult:
        """Carry out one action. Bad input and Kafka failures are reported in the result."""
        # An agent learns of its approval request up to a checkpoint before the processor publishes it.
        waits = APPROVAL_WAITS if request.action in (Action.APPROVE, Action.REJECT) else 0
        for _ in range(waits):
            result = self.perform_all([request], by, dry_run=dry_run)[0]
            if result.outcome is not Outcome.NOT_FOUND:
                return result
            time.sleep(APPROVAL_WAIT_S)
        return self.perform_all([request], by, dry_run=dry_run)[0]

    def perform_all(self, requests: Sequence[ActionRequest], by: str, *, dry_run: bool = False) -> list[ActionResult]:
        """Carry out several independent actions, and return one result for each."""

        def plan(request: ActionRequest, context: Context) -> Plan:
            require_author(request.action, by, request.reason or ("-" if dry_run else ""))
            planned = plan_request(request, context)
            if planned.risk and not (dry_run or request.accept_risk):
                raise Refused(f"Nothing was written. {planned.risk} To go ahead, confirm that you accept this risk.")
            return planned

        workflows = {r.id for r in requests if r.target is Target.WORKFLOW and r.id.isprintable()}
        planners = [partial(plan, request) for request in requests]
        return self._carry_out(planners, workflows, by, dry_run=dry_run)

    def preview(
        self, action: Action, filter: BulkFilter, by: str, explain_lanes: ExplainLanes = allow_all_lanes
    ) -> Bulk:
        """Freeze the members that match a filter now. Nothing is written. Raises Refused or KafkaFault."""
        if action is Action.UNDO:
            return self._rollbacks.preview(filter, by, explain_lanes)
        self._state.refresh()
        members = bulk_rules.select_members(action, filter, self._context(by), explain_lanes)
        bulk = Bulk(secrets.token_hex(12), action, filter, ACTIONS[action].in_bulk, (), 0)
        bulk = bulk_rules.with_members(bulk, members)
        self._bulks.add(bulk, self.clock())
        return bulk

    def run(self, bulk_id: str, by: str, reason: str, evidence: str = "", *, login: str = "") -> Bulk:
        """Write a preview's decisions. Another run writes only what Kafka did not acknowledge. Raises Refused.

        Args:
            login: The operator's login, which `resume` checks again.
        """
        if bulk_id.startswith(ROLLBACK_PREFIX):
            return self._rollbacks.run(bulk_id, by, reason, login)
        if (action := self._load(bulk_id).action) is Action.UNDO:
            raise Refused("this rollback was previewed before the console was upgraded. Preview it again")
        require_author(action, by, reason)
        require_text(evidence=evidence)
        lease = self._bulks.start(bulk_id, Run(by, reason, evidence, login, self.clock()), self.clock())
        if lease is None:
            bulk = self.progress(bulk_id)
            return replace(bulk, message=f"{bulk.run_by} has already run this action. Nothing was written again.")
        self._write_members(lease, is_resumed=False)
        return self._load(bulk_id)

    def resume(self, may_operate: Callable[[str], bool]) -> None:
        """Continue one run whose process has died, in the name of the operator who started it.

        The run is stopped instead if it is too old, or if `may_operate` rejects its login.
        """
        if (lease := self._bulks.take_over(self.clock())) is None:
            return
        if not may_operate(lease.run.login):
            self._stop(lease, _REVOKED.format(lease.run.by))
        elif self.clock() - lease.run.started_at_ms > RESUMED_WITHIN_MS:
            self._stop(lease, "it began more than an hour ago")
        elif self._load(lease.bulk_id).action is Action.UNDO:
            self._stop(lease, "the console has been upgraded")
        else:
            log.info("continuing bulk action %s, which %s started", lease.bulk_id, lease.run.by)
            self._write_members(lease, is_resumed=True)

    def _stop(self, lease: Lease, why: str) -> None:
        """End an interrupted run, so that an operator can run it again. Its last batch may be in the ledger."""
        note = f"The run was interrupted, and is not continued because {why}. Running it again is safe."
        members = {
            number: replace(member, state=MemberState.MAYBE_WRITTEN, note=note)
            for number, member in enumerate(self._load(lease.bulk_id).members)
            if member.state in _TO_WRITE
        }
        if self._bulks.save(lease, members, self.clock()):
            self._bulks.release(lease)
            log.warning("bulk action %s, with %d members left: %s", lease.bulk_id, len(members), note)

    def delete_expired(self) -> None:
        """Delete the previews and runs that are more than a day old."""
        self._bulks.delete_expired(self.clock())

    def progress(self, bulk_id: str) -> Bulk:
        """Return a bulk action with the results that have arrived. Raises Refused or KafkaFault."""
        if bulk_id.startswith(ROLLBACK_PREFIX):
            return self._rollbacks.follow(bulk_id)
        bulk = self._load(bulk_id)
        if not any(member.state in _TO_FOLLOW for member in bulk.members):
            return bulk
        self._state.poll()
        context = self._context(bulk.run_by)
        members = [
            bulk_rules.advance_member(bulk.action, member, context) if member.state in _TO_FOLLOW else member
            for member in bulk.members
        ]
        self._bulks.save_results(bulk, bulk_rules.with_members(bulk, members))
        return self._load(bulk_id)

    def _load(self, bulk_id: str) -> Bulk:
        bulk, is_writing = self._bulks.get(bulk_id, self.clock())
        return replace(bulk, finished=False) if is_writing else bulk

    def _write_members(self, lease: Lease, *, is_resumed: bool) -> None:
        """Write the outstanding decisions in batches. Unless this gets to the end, the lease expires for `resume`."""
        with self._bulks.renewing(lease, self.clock):
            bulk = self._load(lease.bulk_id)
            unwritten = ((number, member) for number, member in enumerate(bulk.members) if member.state in _TO_WRITE)
            while batch := dict(islice(unwritten, BATCH_MAX)):
                results = list(self._run_batch(bulk, batch, lease.run, is_resumed=is_resumed))
                # No operator awaits the answer to a resumed run, so it keeps trying by itself.
                failed = [each for each in results if each.state in _UNCONFIRMED] if is_resumed else []
                if failed:
                    log.warning("bulk action %s will be continued later. %s", bulk.id, failed[0].note)
                    waiting = partial(replace, state=MemberState.READY, note="Waiting for Kafka. It is tried again.")
                    results = [waiting(each) if each.state in _UNCONFIRMED else each for each in results]
                if not self._bulks.save(lease, dict(zip(batch, results, strict=True)), self.clock()) or failed:
                    return
        self._bulks.release(lease)

    def _run_batch(
        self, bulk: Bulk, numbered: Mapping[int, BulkMember], run: Run, *, is_resumed: bool
    ) -> Iterator[BulkMember]:
        action = bulk.action
        batch = numbered.values()
        marks = {BULK_ID: bulk.id}

        def plan(number: int, context: Context) -> Plan:
            planned = bulk_rules.plan_member(action, numbered[number], run.reason, run.evidence, context)
            return replace(planned, events=tuple(_with_attributes(event, marks) for event in planned.events))

        planners = [partial(plan, number) for number in numbered]
        results = self._carry_out(planners, (), run.by, dry_run=False)  # the preview has fetched the keys
        retried = set[str]()
        reset = set[str]()
        context = self._context(run.by)
        for member, result in zip(batch, results, strict=True):
            state = _MEMBER_STATES.get(result.outcome)
            if state is None and (is_resumed or member.state is MemberState.MAYBE_WRITTEN):
                if bulk_rules.awaits_second(action, member, context):
                    yield replace(member, state=MemberState.NEEDS_SECOND, note=NEEDS_SECOND_MESSAGE)
                    continue
                if result.first_by == run.by:
                    state = MemberState.WRITTEN  # the earlier write had arrived
            if state is None:
                yield bulk_rules.skipped(member, result.message)
                continue
            if state is MemberState.WRITTEN and action in bulk_rules.RETRIES:
                (retried if member.workflow_id else reset).add(member.tool)
            note = "" if state is MemberState.WRITTEN else result.message
            version = member.version if member.workflow_id else result.version or member.version  # breakers move on
            yield replace(member, state=state, note=note, version=version, written=result.written)
        self._reset_breakers(retried - reset, run, bulk.id)

    def _reset_breakers(self, tools: set[str], run: Run, bulk_id: str) -> None:
        """Start a trial in every partition. A retry does that only in its own, and others may hold undos back too."""
        resets = [build_breaker_reset(tool, run.reason, self._context(run.by)) for tool in sorted(tools)]
        with suppress(KafkaFault, SettingsWrong):  # without the reset, each breaker starts its trial a little later
            if resets:
                self.ledger.write([_with_attributes(event, {BULK_ID: bulk_id}) for event in resets])

    def _carry_out(
        self, planners: Sequence[Planner], keys: Collection[str], by: str, *, dry_run: bool
    ) -> list[ActionResult]:
        try:
            self._state.refresh()
            self._state.prefetch(keys)
            with self._writing:
                planned = self._admit(self._plan(planners, by), by, dry_run=dry_run)
                plans = [plan for plan in planned if isinstance(plan, Plan)]
                events = [event for plan in plans for event in plan.events]
                if events:
                    self.ledger.check(events)
                if dry_run or not events:
                    return [_result(p, Outcome.READY, p.consequence) if isinstance(p, Plan) else p for p in planned]
                deliveries = iter(self.ledger.write(events))
                judged = iter(self._judge([(p, list(islice(deliveries, len(p.events)))) for p in plans], by))
        except SettingsWrong as wrong:
            return [ActionResult(Outcome.REFUSED, str(wrong))] * len(planners)
        except (KafkaFault, StoreError) as fault:
            return [ActionResult(Outcome.NOT_WRITTEN, f"Nothing was written: {fault}")] * len(planners)
        return [next(judged) if isinstance(plan, Plan) else plan for plan in planned]

    def _plan(self, planners: Sequence[Planner], by: str) -> list[Plan | ActionResult]:
        """Plan again if the first reads from Kafka took so long that an idempotency key may be about to expire."""
        context = self._context(by)
        planned = [_try_plan(planner, context) for planner in planners]
        if self.clock() - context.now_ms < KEY_MARGIN_MS // 2:
            return planned
        self._state.refresh()
        context = self._context(by)
        return [_try_plan(planner, context) for planner in planners]

    def _admit(self, planned: list[Plan | ActionResult], by: str, *, dry_run: bool) -> list[Plan | ActionResult]:
        """Refuse the rollbacks that need a second operator, and add warnings to the others."""
        runs = {
            number: (plan.history_id, plan.workflow_offset)
            for number, plan in enumerate(planned)
            if isinstance(plan, Plan) and isinstance(plan.events[0], WorkflowEvent)
        }
        refused = self._rollbacks.admit(set(runs.values()), by, dry_run=dry_run) if runs else {}
        results = {
            number: ActionResult(Outcome.REFUSED, f"Nothing was written. {refused[run]}")
            for number, run in runs.items()
            if run in refused
        }
        for number, plan in enumerate(planned):
            if isinstance(plan, Plan) and number in runs:
                warning = self._rollbacks.warn(runs[number])
                planned[number] = replace(plan, consequence=f"{plan.consequence} {warning}".strip(), warning=warning)
        return [results.get(number, plan) for number, plan in enumerate(planned)]

    def _judge(self, written: Sequence[tuple[Plan, list[Delivery]]], by: str) -> list[ActionResult]:
        failures = [_failure(plan, deliveries) for plan, deliveries in written]
        context = self._context(by)
        results = list[ActionResult]()
        try:
            if None in failures:
                self._state.refresh()
            for (plan, deliveries), failure in zip(written, failures, strict=True):
                if failure is None:
                    history = context.history(plan.history_id, plan.workflow_offset)
                    outcome, message, first_by = judge_written(plan, history, deliveries[0].offset, context.now_ms)
                results.append(failure or replace(_result(plan, outcome, message, deliveries), first_by=first_by))
        except (KafkaFault, StoreError) as fault:
            message = f"Recorded, but it is not known whether another operator acted first: {fault}"
            rest = list(zip(written, failures, strict=True))[len(results) :]
            results += [failure or _result(plan, Outcome.WRITTEN, message, sent) for (plan, sent), failure in rest]
        return results

    def _context(self, by: str) -> Context:
        return Context(self._state, by, self.clock())


def _with_attributes(event: OperatorEvent, more: Mapping[str, str]) -> OperatorEvent:
    return replace(event, attributes={**event.attributes, **more})


def _try_plan(planner: Planner, context: Context) -> Plan | ActionResult:
    try:
        return planner(context)
    except Refused as refused:
        if refused.late:
            first_by = refused.first_by if isinstance(refused, Conflict) else ""
            return ActionResult(Outcome.CONFLICT, str(refused), first_by)
        outcome = Outcome.NOT_FOUND if isinstance(refused, NotFound) else Outcome.REFUSED
        return ActionResult(outcome, str(refused), related=refused.related)


def _failure(plan: Plan, deliveries: Sequence[Delivery]) -> ActionResult | None:
    errors = [delivery.error for delivery in deliveries if delivery.error is not None]
    if not errors:
        return None
    if len(errors) == len(deliveries) and not any(isinstance(error, MaybeWritten) for error in errors):
        return _result(plan, Outcome.NOT_WRITTEN, f"Nothing was written: {errors[0]}")
    advice = "Repeating it is safe: it cannot count twice."
    if plan.risk:  # if the retry runs and its answer is lost too, the incident reopens and takes another retry
        advice = "The undo may run. Check the audit trail and the service before you repeat it."
    message = f"The decision may or may not be in the ledger: {errors[0]}. {advice}"
    return _result(plan, Outcome.MAYBE_WRITTEN, message, deliveries)


def _result(plan: Plan, outcome: Outcome, message: str, deliveries: Sequence[Delivery] = ()) -> ActionResult:
    written = tuple(position for delivery in deliveries for position in delivery.positions)
    return ActionResult(
        outcome,
        message,
        risk=plan.risk,
        events=plan.events,
        written=written,
        version=plan.version,
        warning=plan.warning,
    )

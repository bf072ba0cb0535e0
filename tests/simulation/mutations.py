"""Deliberate bugs that each remove one protocol rule. `test_mutations.py` checks that they are detected."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from typing import Any

import pytest
from tests.simulation import agent_behaviour, compensators, pipeline

from amends.compensators.core import compare_and_restore, execute_command, ownership, undo_attempt
from amends.compensators.core import reconciliation as compensator_reconciliation
from amends.compensators.core.effects import MatchesAfterImage
from amends.compensators.core.ownership import Lost, Owned, Released
from amends.processors.aggregate import (
    abandoned_steps,
    agent_undo,
    cut_off_calls,
    dependency_graph,
    doubted_refusals,
    late_findings,
    undo_rechecks,
)
from amends.processors.aggregate.dependency_graph import Claim, ClaimRole, DependencyGraph
from amends.processors.aggregate.safeguards import reliance, withholding
from amends.processors.engines.in_memory import engine
from amends.processors.engines.in_memory.engine import MemoryBroker
from amends.processors.model import policy
from amends.processors.model.idle_gaps import IdleGaps
from amends.processors.model.state.base import NOWHERE
from amends.processors.model.state.step import AttemptState
from amends.processors.model.state.undo import UNDO_DUE, Danger, UndoState
from amends.processors.output import summaries
from amends.processors.planning import batches, compensation_plan
from amends.processors.runtime.owned_partition import OwnedPartition
from amends.processors.state_machine import routing
from amends.processors.state_machine.partition import Partition
from amends.processors.state_machine.routing import Unrouted
from amends.processors.steps import call_attempts, operator_decisions, reconciliation, undo_attempts, undo_edits
from amends.processors.store import changelog
from amends.processors.store.ended_jobs import EndedJobs
from amends.processors.throttling import admission, limits
from amends.processors.throttling.admission import Admission
from amends.processors.transitions import (
    child_side,
    compensation,
    failure_detection,
    failure_policy,
    parent_side,
    reducer,
    rollback,
    unanswered_calls,
    undo_requests,
)
from amends.producers.deduplication import kept_calls
from amends.producers.deduplication.call_log import CallLog
from amends.producers.deduplication.call_matching import CallMatcher
from amends.producers.deduplication.known_steps import KnownStep
from amends.producers.deduplication.open_writes import OpenWrites
from amends.producers.deduplication.rollback_replay import RollbackReplay
from amends.producers.execution.scope import Scope
from amends.producers.execution.scope.status import StatusTracker
from amends.producers.flows import intent, lifecycle, next_attempt, tool_call
from amends.producers.model import effects, outcome
from amends.producers.model.call_results import CallResults
from amends.producers.undoing.receipts import Receipt
from amends.schemas import keys
from amends.schemas.attributes.jobs import AFTER_RUN
from amends.schemas.attributes.undo_requests import UNDO_REQUEST
from amends.schemas.commands import Phase
from amends.schemas.facts import Party, StepStatus, UndoEvent, WorkflowStatus
from amends.schemas.policy import Around
from amends.schemas.rules import approvals, jobs
from amends.schemas.rules.undo_requests import WITHDRAW

Break = Callable[[pytest.MonkeyPatch], None]


def no_ownership_check(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(execute_command, "check_undo_ownership", lambda *given: Owned())


def undo_events_name_no_attempt(patch: pytest.MonkeyPatch) -> None:
    real = undo_attempts.apply_undo_event

    def mutated(step: Any, event: Any, *rest: Any) -> Any:
        undo = step.undo
        if undo is not None:
            event = replace(event, generation=undo.generation, attempt=undo.attempt, owner=undo.owner or event.owner)
        return real(step, event, *rest)

    patch.setattr(undo_attempts, "apply_undo_event", mutated)


def first_in_first_out(patch: pytest.MonkeyPatch) -> None:
    built_on, bases_of = DependencyGraph.built_on, DependencyGraph.bases_of
    patch.setattr(DependencyGraph, "built_on", bases_of)
    patch.setattr(DependencyGraph, "bases_of", built_on)


def data_flow_is_ignored(patch: pytest.MonkeyPatch) -> None:
    nothing = frozenset({Claim(dependency_graph.ANY, ClaimRole.READS)})
    patch.setattr(dependency_graph, "claims_of", lambda step, contract: nothing)


def independence_is_inferred_from_ids(patch: pytest.MonkeyPatch) -> None:
    """Take whatever looks like an id for the resources of a tool that declares none, as releases up to 0.6.0 did."""
    real = dependency_graph.claims_of

    def claims(step: Any, contract: Any) -> Any:
        if step.flow is None or step.flow.touches:
            return real(step, contract)
        return real(replace(step, flow=step.flow._replace(touches=step.flow.uses)), None)

    patch.setattr(dependency_graph, "claims_of", claims)
    patch.setattr("amends.processors.aggregate.workflow.STEPS_MAX", 0)


def short_ids_in_results_are_ignored(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(dependency_graph, "is_id", lambda text: True)


def unknown_is_failed(patch: pytest.MonkeyPatch) -> None:
    patch.setitem(call_attempts._END, StepStatus.UNKNOWN, AttemptState.FAILED)


def attempt_in_the_undo_key(patch: pytest.MonkeyPatch) -> None:
    _with_entry(patch, lambda entry: replace(entry, key=f"{entry.key}-{entry.attempt}"))


def verify_is_not_asked_first(patch: pytest.MonkeyPatch) -> None:
    _with_entry(patch, lambda entry: replace(entry, verify_first=False))


def a_check_outweighs_a_reported_success(patch: pytest.MonkeyPatch) -> None:
    real = compensation_plan.entry

    def entry(workflow: Any, step: Any, *rest: Any) -> Any:
        return real(workflow, replace(step, undo=step.undo and replace(step.undo, reported_done=False)), *rest)

    patch.setattr(compensation_plan, "entry", entry)


def a_record_keeps_its_id(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(compare_and_restore, "MatchesAfterImage", lambda is_missing: MatchesAfterImage())


def _with_entry(patch: pytest.MonkeyPatch, change: Callable[[Any], Any]) -> None:
    real = compensation_plan.entry
    patch.setattr(compensation_plan, "entry", lambda *given: change(real(*given)))


def an_owner_is_a_host(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(compensators.CompensatorProcess, "next_owner", lambda worker: "the-only-host")


def no_visibility_delay(patch: pytest.MonkeyPatch) -> None:
    for module in (reconciliation, batches, compensation):
        patch.setattr(module, "settles_at_ms", lambda *given: 0)


def evidence_speaks_for_every_attempt(patch: pytest.MonkeyPatch) -> None:
    real = call_attempts.apply_evidence

    def mutated(step: Any, event: Any, *rest: Any) -> Any:
        return real(step, replace(event, attempts=tuple(a.name for a in step.attempts)), *rest)

    patch.setattr(call_attempts, "apply_evidence", mutated)
    patch.setattr(late_findings, "apply_evidence", mutated)


def new_steps_do_not_release_undos(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(ownership, "_stale_plan_reason", lambda *given: None)


def failures_do_not_release(patch: pytest.MonkeyPatch) -> None:
    real = ownership._stale_plan_reason
    patch.setattr(
        ownership,
        "_stale_plan_reason",
        lambda event, *given: None if isinstance(event, UndoEvent) else real(event, *given),
    )


def wider_rollbacks_do_not_release_undos(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(ownership, "_may_widen_rollback", lambda *given: False)


def zombies_may_checkpoint(patch: pytest.MonkeyPatch) -> None:
    real = MemoryBroker.commit

    def commit(self: Any, transactional_id: str, epoch: int, *rest: Any) -> None:
        real(self, transactional_id, self._epochs[transactional_id], *rest)

    patch.setattr(MemoryBroker, "commit", commit)


def incidents_are_sent_before_their_checkpoint(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(engine, "OwnedPartition", lambda *given, incidents_topic: OwnedPartition(*given))


def compensators_ignore_the_clock(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(undo_attempt, "half_lease_elapsed", lambda *given: False)
    patch.setattr(compensator_reconciliation, "half_lease_elapsed", lambda *given: False)


def agents_have_no_fence(patch: pytest.MonkeyPatch) -> None:
    def open_fence(*given: Any, **named: Any) -> Any:
        yield effects.ReadStatus()
        yield effects.ReadClock()

    patch.setattr(tool_call, "fenced", open_fence)


def success_overtakes_pending_writes(patch: pytest.MonkeyPatch) -> None:
    real = Scope._looked_for

    def looked_for(self: Any, effect: Any) -> Any:
        look, within_ms = real(self, effect)
        return ((lambda: True), within_ms) if isinstance(effect, effects.AwaitPendingWrites) else (look, within_ms)

    patch.setattr(Scope, "_looked_for", looked_for)


def success_by_self_report(patch: pytest.MonkeyPatch) -> None:
    def claim(terms: Any, **options: Any) -> Any:
        status = yield effects.AwaitStatus()
        yield effects.WriteEvent(intent.workflow_event(terms, status, WorkflowStatus.SUCCEEDED, 0))
        return lifecycle.Succeeded()

    patch.setattr("tests.simulation.agent_behaviour.succeed_flow", claim)


def no_output_after_a_restore(patch: pytest.MonkeyPatch) -> None:
    real = Partition.restored

    def restored(self: Any, folded_to: int) -> None:
        real(self, folded_to)
        self._touched.clear()

    patch.setattr(Partition, "restored", restored)


def commands_are_sent_once(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(pipeline, "REPEAT_MS", 10**9)


def non_idempotent_undos_are_retried(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(undo_attempts, "can_be_tried_again", lambda *given: True)


def open_attempts_do_not_block_the_undo(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(compensation, "_is_blocked", lambda step: False)
    patch.setattr(batches, "has_open_attempt", lambda step: False)


def owners_of_outcomes_are_not_checked(patch: pytest.MonkeyPatch) -> None:
    real = undo_attempts.apply_undo_event

    def mutated(step: Any, event: Any, *rest: Any) -> Any:
        return real(step, replace(event, owner=step.undo.owner or event.owner) if step.undo else event, *rest)

    patch.setattr(undo_attempts, "apply_undo_event", mutated)


def non_owners_can_release_an_undo(patch: pytest.MonkeyPatch) -> None:
    owners_of_outcomes_are_not_checked(patch)
    real = execute_command._check_ownership

    def mutated(*given: Any) -> Any:
        found = real(*given)
        return Released("lost") if isinstance(found, Lost) else found

    patch.setattr(execute_command, "_check_ownership", mutated)


def idle_gaps_extend_no_lease(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(IdleGaps, "heartbeat_due_ms", lambda self, armed_at_ms, lease_ms, *rest: armed_at_ms + lease_ms)


def rollbacks_name_no_epoch(patch: pytest.MonkeyPatch) -> None:
    """Mark every step after a savepoint for compensation, whatever its epoch."""

    def is_marked(step: Any, rollbacks: Any) -> bool:
        return any(
            (each.offset == NOWHERE and each.final) or any(a.started_offset > each.offset for a in step.attempts)
            for each in rollbacks
        )

    patch.setattr("amends.processors.aggregate.workflow.is_marked", is_marked)


def only_full_rollbacks_mark_steps(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(
        "amends.processors.aggregate.workflow.is_marked", lambda step, rollbacks: any(each.final for each in rollbacks)
    )


def triggers_name_no_epoch(patch: pytest.MonkeyPatch) -> None:
    real = failure_detection.classify_event
    patch.setattr(
        failure_detection, "classify_event", lambda header, event: real(header, replace(event, epoch=header.epoch))
    )


def savepoints_are_never_void(patch: pytest.MonkeyPatch) -> None:
    real = rollback.take_savepoint

    def take(workflow: Any, *rest: Any) -> None:
        real(workflow, *rest)
        sound = tuple(savepoint._replace(void=False) for savepoint in workflow.header.rollback.savepoints)
        workflow.put_header(replace(workflow.header, rollback=replace(workflow.header.rollback, savepoints=sound)))

    patch.setattr(rollback, "take_savepoint", take)


def savepoints_move_with_their_repeats(patch: pytest.MonkeyPatch) -> None:
    real = rollback.take_savepoint
    patch.setattr(
        rollback, "take_savepoint", lambda workflow, name, epoch, offset, behind: real(workflow, name, epoch, offset)
    )


def steps_survive_savepoints(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(KnownStep, "marked", lambda step, rollbacks: False)


def agents_continue_during_a_rollback(patch: pytest.MonkeyPatch) -> None:
    def closed(status: Any, epoch: int, as_of: int) -> Any:
        return status.latest if status.latest is not None and status.latest.epoch > epoch else None

    patch.setattr(StatusTracker, "if_plan_closed", closed)
    wider_rollbacks_do_not_release_undos(patch)  # that rule would mask the mutation


def stale_status_confirms_a_rollback(patch: pytest.MonkeyPatch) -> None:
    real = StatusTracker.if_plan_closed
    patch.setattr(StatusTracker, "if_plan_closed", lambda status, epoch, as_of: real(status, epoch, -1))


def rollbacks_may_fall_short(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(RollbackReplay, "has_left_a_call", lambda *given: False)


def reports_list_every_step_as_undone(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(summaries, "fate", lambda workflow, step: "undone")


def zombie_resends_mark_kept_steps(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(call_attempts, "_is_known", lambda step, contract: False)


def heartbeats_of_old_epochs_are_ignored(patch: pytest.MonkeyPatch) -> None:
    real = reducer._renews

    def renews(workflow: Any, event: Any, at_ms: int) -> bool:
        return bool(real(workflow, event, at_ms)) and (
            event.epoch == workflow.header.epoch or event.status is WorkflowStatus.STARTED
        )

    patch.setattr(reducer, "_renews", renews)


def undos_write_over_others(patch: pytest.MonkeyPatch) -> None:
    _with_entry(patch, lambda entry: replace(entry, compares=False))


def keys_are_assumed_never_to_expire(patch: pytest.MonkeyPatch) -> None:
    patch.setattr("amends.schemas.contract._reusable_ms", lambda *given: None)


def irreversible_calls_have_no_strict_fence(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(intent, "is_strict", lambda contract, *, approved: False)


def runs_share_step_ids(patch: pytest.MonkeyPatch) -> None:
    real = keys.step_id
    patch.setattr(
        "amends.producers.deduplication.call_log.step_id",
        lambda workflow_id, offset, *rest: real(workflow_id, 0, *rest),
    )


def events_of_evicted_runs_are_orphaned(patch: pytest.MonkeyPatch) -> None:
    real = routing.route_event

    def place(*given: Any) -> Any:
        found = real(*given)
        return Unrouted.NOBODY if found is Unrouted.FORGOTTEN else found

    patch.setattr("amends.processors.state_machine.apply.route_event", place)


def decisions_name_no_version(patch: pytest.MonkeyPatch) -> None:
    real = operator_decisions.apply_undo_decision
    patch.setattr(
        operator_decisions,
        "apply_undo_decision",
        lambda step, event, *rest: real(step, replace(event, version=None), *rest),
    )


def restored_state_loses_its_offset(patch: pytest.MonkeyPatch) -> None:
    """Drop the last applied offset from a restored workflow."""
    real = changelog.decode_header
    patch.setattr(changelog, "decode_header", lambda data: replace(real(data), applied_to=NOWHERE))


# --- child workflows --------------------------------------------------------------------------------------------------


def children_have_no_undo_order(patch: pytest.MonkeyPatch) -> None:
    real = DependencyGraph._claims
    nothing = frozenset({Claim(dependency_graph.ANY, ClaimRole.READS)})

    def claims(self: Any, step: Any) -> Any:
        return real(self, step) if step.child is None else nothing

    patch.setattr(DependencyGraph, "_claims", claims)
    patch.setattr("amends.processors.aggregate.workflow.STEPS_MAX", 0)


def waiting_children_count_as_undone(patch: pytest.MonkeyPatch) -> None:
    patch.setitem(parent_side._ENDS, Phase.TURNED.value, UndoState.UNDONE)


def unstarted_children_are_forgotten(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(child_side, "is_placeholder_for", lambda header, event: False)


def a_childs_success_is_final(patch: pytest.MonkeyPatch) -> None:
    """Ignore a parent's rollback once the child has succeeded."""
    real = failure_detection.classify_event

    def signal_of(header: Any, event: Any) -> Any:
        is_parents = getattr(event, "writer", None) is Party.PARENT
        return None if is_parents and header.phase is Phase.SUCCEEDED else real(header, event)

    patch.setattr(failure_detection, "classify_event", signal_of)


# --- limits -----------------------------------------------------------------------------------------------------------


def breakers_are_forgotten_at_a_restart(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(Admission, "restore", lambda self, tool, value: None)


def no_concurrency_limits(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(Admission, "admit", lambda self, slot, workflow, commands, *rest: commands)


# --- deferred work and approvals --------------------------------------------------------------------------------------


def accepted_calls_count_as_done(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(outcome, "is_accepted", lambda *given: False)


def pending_undos_are_resent(patch: pytest.MonkeyPatch) -> None:
    """Resend an undo that the service has accepted and not yet finished."""
    _with_entry(patch, lambda entry: replace(entry, polls=False))


def approvals_are_not_checked(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(tool_call, "check_accepted", lambda started, status: "")


def approvals_never_expire(patch: pytest.MonkeyPatch) -> None:
    real = approvals.use_grant
    patch.setattr(
        approvals,
        "use_grant",
        lambda approval, terms, attempt, epoch, at_ms, sent: real(approval, terms, attempt, epoch, 0, sent=sent),
    )


def approved_calls_have_no_strict_fence(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(intent, "is_strict", lambda contract, *, approved: False)


# --- repeated plans, detached workflows and bulk rollbacks ------------------------------------------------------------


def calls_planned_again_are_new(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(CallMatcher, "_equal", lambda self, call: None)


def detached_workflows_are_children(patch: pytest.MonkeyPatch) -> None:
    real_parent_link, announced = child_side.parent_link_from, parent_side.announced
    patch.setattr(child_side, "parent_link_from", lambda event: real_parent_link(replace(event, detached=False)))
    patch.setattr(
        parent_side,
        "announced",
        lambda workflow, event, *rest: announced(workflow, replace(event, detached=False), *rest),
    )


def operators_cannot_roll_back_a_success(patch: pytest.MonkeyPatch) -> None:
    """Ignore an operator's rollback once the workflow has succeeded."""
    real = failure_detection.classify_event

    def signal_of(header: Any, event: Any) -> Any:
        is_operators = getattr(event, "writer", None) is Party.PERSON
        return None if is_operators and header.phase is Phase.SUCCEEDED else real(header, event)

    patch.setattr(failure_detection, "classify_event", signal_of)


def edits_keep_their_key(patch: pytest.MonkeyPatch) -> None:
    """Send edited arguments under the old idempotency key."""
    real = operator_decisions.regrant_undo
    patch.setattr(undo_edits, "regrant_undo", lambda *given, fresh: real(*given, fresh=not fresh))


# --- policies -------------------------------------------------------------------------------------------------------


def failures_past_the_pivot_undo(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(failure_policy, "is_past_pivot", lambda workflow: False)


def failed_calls_are_not_counted(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(failure_policy, "count_failed_call", lambda *given: None)


def halt_policy_is_ignored(patch: pytest.MonkeyPatch) -> None:
    _override_undo_policy(patch, around_waiting=Around.GO_ON, before_irreversible=Around.GO_ON)


def nothing_is_held_back(patch: pytest.MonkeyPatch) -> None:
    patch.setattr("amends.processors.aggregate.safeguards.overwrites.find_held_back", lambda workflow: {})


def held_calls_hold_nothing(patch: pytest.MonkeyPatch) -> None:
    list_needs = reliance.list_needs
    patch.setattr(
        reliance, "list_needs", lambda step: set() if step.undo and step.undo.state is UNDO_DUE else list_needs(step)
    )


def accepted_losses_keep_unrelated_calls(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(reliance, "list_needs", lambda step: {"any"})
    patch.setattr(reliance, "list_provisions", lambda step, contract: {"any"})


def accepted_losses_keep_nothing(patch: pytest.MonkeyPatch) -> None:
    patch.setattr("amends.processors.transitions.compensation.list_kept_with", lambda workflow, step: [])


def sequential_policy_is_ignored(patch: pytest.MonkeyPatch) -> None:
    _override_undo_policy(patch, parallel_undos=True)


def _override_undo_policy(patch: pytest.MonkeyPatch, **changes: Any) -> None:
    real = policy.policy_of
    for module in ("aggregate.workflow", "model.policy"):
        patch.setattr(f"amends.processors.{module}.policy_of", lambda header: replace(real(header), **changes))


# --- covering undos, and agents' own undos ----------------------------------------------------------------------------


def covered_steps_are_undone_alone(patch: pytest.MonkeyPatch) -> None:
    for module in ("aggregate.covered_steps", "aggregate.workflow"):
        patch.setattr(f"amends.processors.{module}.is_covered_by_another", lambda workflow, step: False)


def covered_steps_block_nothing(patch: pytest.MonkeyPatch) -> None:
    patch.setattr("amends.processors.aggregate.workflow.Workflow.kept_back", lambda workflow: ())


def covered_steps_are_never_undone_alone(patch: pytest.MonkeyPatch) -> None:
    patch.setattr("amends.processors.aggregate.covered_order.with_alone_flag", lambda workflow, step, at_ms: step)


def agent_undos_are_ignored(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(agent_undo, "close_undone_by_agent", lambda *given: [])


# --- abandoned calls ------------------------------------------------------------------------------------------------


def abandoned_calls_are_kept(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(CallResults, "abandoned", lambda results, status: [])


def repeated_calls_are_abandoned(patch: pytest.MonkeyPatch) -> None:
    def abandoned(results: CallResults, status: Any) -> list[str]:
        return [step_id for step_id, call in results._current(status) if StepStatus.UNKNOWN in call.attempts.values()]

    patch.setattr(CallResults, "abandoned", abandoned)


def dependents_of_abandoned_calls_are_ignored(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(abandoned_steps, "_builds_on", lambda *given: False)


# --- late requests --------------------------------------------------------------------------------------------------


def no_rechecks_after_undos(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(undo_rechecks, "can_recheck", lambda contract: False)


def cut_off_calls_are_closed_without_an_undo(patch: pytest.MonkeyPatch) -> None:
    real = compensation.advance_step

    def advance(workflow: Any, number: int, offset: int, at_ms: int) -> None:
        real(workflow, number, offset, at_ms)
        step = workflow.steps[number]
        if workflow.header.chat.interruption and step.undo is not None and step.undo.state is UndoState.DUE:
            workflow.put(agent_undo.close_step(step, agent_undo.UndoneSpan(offset + 1, offset + 1), "", at_ms))

    patch.setattr(compensation, "advance_step", advance)


def cut_off_calls_stay_on_their_probes_word(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(cut_off_calls, "has_returned", lambda step: step.present)


def agents_late_undos_are_repeated(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(batches, "may_be_undone_late", lambda *given: False)


def no_rechecks(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(late_findings, "RECHECKS_MS", ())


def late_findings_are_the_calls_own(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(late_findings, "_may_be_next_try", lambda *given: False)


def replies_are_not_noted(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(unanswered_calls, "note_reply", lambda *given: None)


def verify_is_believed_at_once(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(undo_attempts, "_may_land_late", lambda *given: False)


def successes_wait_for_abandoned_calls(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(abandoned_steps, "find_released", lambda workflow: set())


# --- rebuilt state ----------------------------------------------------------------------------------------------------


def a_stale_command_is_obeyed(patch: pytest.MonkeyPatch) -> None:
    """Ignore the events between a command's `as_of` and the compensator's own STARTED."""
    real = ownership.check_undo_ownership

    def mutated(command: Any, *rest: Any) -> Any:
        return real(replace(command, as_of=1 << 60), *rest)

    patch.setattr(execute_command, "check_undo_ownership", mutated)


# --- progress ---------------------------------------------------------------------------------------------------------


def every_undo_is_withheld(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(withholding, "_find_danger", lambda *given: (Danger.NOT_OURS, "it might do harm"))


def unanswered_undos_are_never_retried(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(undo_attempts, "can_be_tried_again", lambda *given: False)


def one_undo_takes_every_trial(patch: pytest.MonkeyPatch) -> None:
    """Use the circuit breaker of 0.7.0."""

    def begin_trial(limiter: Any, *trial: Any) -> None:
        limiter.probe = trial
        limiter.put_off = None

    patch.setattr(limits.Limiter, "begin_trial", begin_trial)
    patch.setattr(limits.WaitQueue, "choose_trial", lambda queue: next(iter(queue)))
    patch.setattr(Admission, "_may_skip_breaker", lambda *given: False)
    patch.setattr(admission, "_find_priority", lambda run, _: limits.QueuePriority(0, run.header.rollback.at_ms, 0))


# --- refusals ---------------------------------------------------------------------------------------------------------


def every_refusal_is_believed(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(outcome, "may_follow_landed_try", lambda refusal: False)


def findings_after_a_refusal_are_undone(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(doubted_refusals, "apply_answer", lambda _, *answer: call_attempts.apply_evidence(*answer))


# --- retried jobs -----------------------------------------------------------------------------------------------------


def jobs_are_never_retried(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(routing, "_follows_undone_run", lambda *given: False)


def retries_do_not_wait_for_the_rollback(patch: pytest.MonkeyPatch) -> None:
    def judge(status: Any) -> jobs.Attempt:
        return jobs.Attempt.UNDONE if status.phase is Phase.TURNED else jobs.judge_attempt(status)

    patch.setattr(next_attempt, "judge_attempt", judge)
    every_retry_begins_a_run(patch)


def every_retry_begins_a_run(patch: pytest.MonkeyPatch) -> None:
    """Let two workers that have seen the same undone run both follow it."""
    patch.setattr(routing, "_follows_undone_run", lambda slots, key, started, at: AFTER_RUN in started.attributes)


def retries_forget_the_kept_calls(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(CallLog, "remember", lambda *given: None)
    patch.setattr(CallLog, "keep", lambda *given: None)


def choices_are_forgotten(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(kept_calls, "find_kept_choices", lambda history: {})


def uncommitted_calls_are_replayed(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(OpenWrites, "mark", lambda writes, outcome, started=None: outcome)


def retries_do_not_ask_verify(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(kept_calls, "list_built_on", lambda calls: {each.started.step_id for each in calls})


def ended_jobs_are_forgotten(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(EndedJobs, "add", lambda *given: None)


def fail_on_is_ignored(patch: pytest.MonkeyPatch) -> None:
    real = agent_behaviour.keeps_calls_for_retry
    patch.setattr(agent_behaviour, "keeps_calls_for_retry", lambda scope, error, fail_on: real(scope, error, ()))


def queued_jobs_outlive_their_calls(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(abandoned_steps, "follow_its_call", lambda workflow, job: job)


# --- the application's undos ------------------------------------------------------------------------------------------


def withdrawals_are_ignored(patch: pytest.MonkeyPatch) -> None:
    real = undo_requests.apply_request

    def apply(workflow: Any, event: Any, *at: int) -> None:
        if event.attributes[UNDO_REQUEST] != WITHDRAW:
            real(workflow, event, *at)

    patch.setattr(undo_requests, "apply_request", apply)


def only_the_newest_turn_is_undone(patch: pytest.MonkeyPatch) -> None:
    patch.setattr("amends.processors.transitions.undo_order.note_older_tasks", lambda *given: None)


def older_turns_do_not_wait(patch: pytest.MonkeyPatch) -> None:
    patch.setattr("amends.processors.model.state.undo_request.UndoOrder.is_held", False)


def later_turns_never_rely_on_older_ones(patch: pytest.MonkeyPatch) -> None:
    patch.setattr("amends.producers.undoing.work.find_reliance", lambda calls, kept: {})


def pending_undos_are_shown_as_undone(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(Receipt, "is_undone", property(lambda receipt: not receipt.refusal))


def dry_checks_run_own_undos(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(compensators.OWN_UNDO, "is_ready_made", True)


def no_call_is_final(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(undo_requests, "is_pivot", lambda *given: False)

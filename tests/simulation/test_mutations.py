"""Checks that the simulation notices when a protocol rule is removed.

For each mutation, some seed must violate the guarantee that depends on the rule, and keep it with the rule in place. A
seed that is known to fail is tried first; if it no longer fails, the test searches for another.

Random runs rarely or never expose some mutations. For these, `BY_UNIT_TEST` names a test that must fail without the
rule, which is why this module imports other test modules. The simulation misses them for these reasons:

- Idempotency keys never expire: two attempts would have to be further apart than the key's lifetime.
- No strict fence for irreversible calls: a failure would have to fall in the milliseconds between a status record and a
  STARTED event.
- The owner of an undo outcome is not checked: a compensator that loses the ownership check writes nothing, so this only
  shows if losers write RELEASED.
- Undo events have no generation or attempt: idempotency keys and the DEAD state mask it.
- Operator decisions name no version: an operator would have to decide late, on an undo that was retried and given up
  again.
- Evidence applies to every attempt: a paused agent's late send would have to become unknown in the milliseconds between
  a probe and its response.
- Open attempts do not block the undo: the late effect is undone in the end anyway.
- A success report overtakes pending writes: FINISHING re-sends nothing, so it cannot cause an effect that the agent was
  told did not happen.
- A rollback may fall short: an agent would have to be resumed twice, around a rollback that it then replays.

No mutation covers rewriting DONE in the idempotency registry, because there is no such rule. Compensators do not trust
DONE; the ownership check decides.
"""

from __future__ import annotations

import inspect
from collections.abc import Callable
from dataclasses import dataclass

import pytest
from tests.scenarios import test_resumed_rollbacks
from tests.simulation import mutations as m
from tests.simulation.external_services import World
from tests.simulation.run import play
from tests.simulation.shrink import shrunk
from tests.simulation.violation import NO_PROGRESS, STATE_MACHINE_RAISED
from tests.support.partition_ledger import Ledger
from tests.support.shop_tools import WORLD
from tests.unit.compensators.core import test_ownership
from tests.unit.processors.aggregate import test_covered_order
from tests.unit.processors.transitions import test_corner_cases, test_reducer, test_savepoints
from tests.unit.producers.execution import test_scope
from tests.unit.producers.flows import test_fencing

from amends.producers.testing import memory_runtime
from amends.schemas.facts import UndoStatus
from amends.testing import Sandbox

pytestmark = pytest.mark.slow

SEARCH_MAX = 2_000


@dataclass(frozen=True, slots=True)
class Mutation:
    """A deliberate bug, the number of the guarantee that it violates, and a run that exposes it."""

    apply: m.Break
    violates: int
    family: str
    seed: int
    layers: tuple[str, ...] = ()


SAVEPOINTS = ("savepoints",)
SPECIAL_TOOLS = ("special tools",)
EVICTION = ("eviction",)
CHILDREN = ("children",)
EVICTED_CHILDREN = ("children", "eviction")
LIMITS = ("limits",)
DEFERRED = ("deferred work",)
APPROVALS = ("approvals",)
PLANNED = ("plans",)
EDITED = ("editing",)
REBUILDS = ("rebuilds",)
DETACHED = ("children", "detached")
BULK_ROLLBACKS = ("bulk rollbacks",)
POLICIES = ("policies",)
COVERED = ("covering", "covered dependencies")
AGENT_UNDOS = ("agent undos",)
ABANDONING = ("abandoning",)
LATE_REQUESTS = ("late requests",)
PROGRESS = ("progress",)
JOBS = ("retried jobs",)
RESOURCES = ("declared resources",)
HELD_CHAIN = (
    "approvals",
    "stored",
    "shards",
    "continued jobs",
    "kept turns",
    "compaction",
    "parallel calls",
    "lapses",
    "cut-off calls",
    "defaults",
)
SHORT_IDS = ("short ids",)
UNDO = ("undo",)

MUTATIONS = (
    Mutation(m.no_ownership_check, 2, "compensators", 0),
    Mutation(m.a_check_outweighs_a_reported_success, 2, "compensators", 5, ("lagging checks",)),
    Mutation(m.a_record_keeps_its_id, 2, "compensators", 14, ("new ids",)),
    Mutation(m.first_in_first_out, 3, "mixed", 4),
    Mutation(m.data_flow_is_ignored, 3, "mixed", 10, RESOURCES),
    Mutation(m.independence_is_inferred_from_ids, 3, "compensators", 57, SHORT_IDS),
    Mutation(m.short_ids_in_results_are_ignored, 3, "compensators", 214, SHORT_IDS + RESOURCES),
    Mutation(m.wider_rollbacks_do_not_release_undos, 3, "compensators", 875, SAVEPOINTS + EDITED),
    Mutation(m.unknown_is_failed, 1, "mixed", 16),
    Mutation(m.attempt_in_the_undo_key, 2, "compensators", 2),
    Mutation(m.an_owner_is_a_host, 2, "compensators", 89),
    Mutation(m.verify_is_not_asked_first, 2, "compensators", 40),
    Mutation(m.no_visibility_delay, 1, "mixed", 233, ABANDONING),
    Mutation(m.new_steps_do_not_release_undos, 3, "processors", 123),
    Mutation(m.zombies_may_checkpoint, 4, "processors", 111, SAVEPOINTS),
    Mutation(m.incidents_are_sent_before_their_checkpoint, 1, "processors", 72, POLICIES),
    Mutation(m.compensators_ignore_the_clock, 2, "compensators", 230),
    Mutation(m.idle_gaps_extend_no_lease, 4, "mixed", 58),
    Mutation(m.agents_have_no_fence, 5, "agents", 34),
    Mutation(m.success_by_self_report, 7, "agents", 27),
    Mutation(m.no_output_after_a_restore, 6, "processors", 48),
    Mutation(m.commands_are_sent_once, 6, "compensators", 34),
    Mutation(m.non_idempotent_undos_are_retried, 2, "compensators", 18),
    Mutation(m.non_owners_can_release_an_undo, 2, "compensators", 967),
    Mutation(m.rollbacks_name_no_epoch, 4, "mixed", 0, SAVEPOINTS),
    Mutation(m.only_full_rollbacks_mark_steps, 7, "mixed", 0, SAVEPOINTS),
    Mutation(m.triggers_name_no_epoch, 4, "agents", 17, SAVEPOINTS),
    Mutation(m.savepoints_are_never_void, 5, "mixed", 54, SAVEPOINTS),
    # No seed with the current protocol is known for this one.
    Mutation(m.stale_status_confirms_a_rollback, 7, "mixed", 2_517, (*SAVEPOINTS, "beside 0.5")),
    Mutation(m.steps_survive_savepoints, 7, "mixed", 86, SAVEPOINTS),
    Mutation(m.agents_continue_during_a_rollback, 3, "compensators", 162, SAVEPOINTS),
    Mutation(m.reports_list_every_step_as_undone, 7, "compensators", 12, SAVEPOINTS),
    Mutation(m.heartbeats_of_old_epochs_are_ignored, 4, "processors", 4, SAVEPOINTS),
    Mutation(m.zombie_resends_mark_kept_steps, 4, "agents", 186, SAVEPOINTS),
    Mutation(m.restored_state_loses_its_offset, 1, "processors", 0),
    Mutation(m.undos_write_over_others, 2, "mixed", 14, SPECIAL_TOOLS),
    Mutation(m.runs_share_step_ids, 2, "mixed", 4, EVICTION),
    Mutation(m.events_of_evicted_runs_are_orphaned, 6, "processors", 21, EVICTED_CHILDREN),
    Mutation(m.children_have_no_undo_order, 3, "processors", 73, CHILDREN),
    Mutation(m.waiting_children_count_as_undone, 1, "mixed", 2, CHILDREN),
    Mutation(m.unstarted_children_are_forgotten, 1, "mixed", 47, CHILDREN),
    Mutation(m.a_childs_success_is_final, 1, "compensators", 0, CHILDREN),
    Mutation(m.breakers_are_forgotten_at_a_restart, 6, "compensators", 13, LIMITS),
    Mutation(m.accepted_calls_count_as_done, 1, "mixed", 9, DEFERRED),
    Mutation(m.later_turns_never_rely_on_older_ones, 4, "mixed", 94, ("older turns",)),
    Mutation(m.pending_undos_are_resent, 2, "agents", 18, DEFERRED),
    Mutation(m.approvals_are_not_checked, 8, "compensators", 8, APPROVALS),
    Mutation(m.approvals_never_expire, 8, "compensators", 8, APPROVALS),
    Mutation(m.approved_calls_have_no_strict_fence, 8, "compensators", 8, APPROVALS),
    Mutation(m.calls_planned_again_are_new, 2, "mixed", 2, PLANNED),
    Mutation(m.detached_workflows_are_children, 4, "mixed", 1, DETACHED),
    Mutation(m.operators_cannot_roll_back_a_success, 1, "mixed", 3, BULK_ROLLBACKS),
    Mutation(m.a_stale_command_is_obeyed, 2, "mixed", 4, REBUILDS),
    Mutation(m.edits_keep_their_key, 2, "compensators", 0, EDITED),
    Mutation(m.failures_past_the_pivot_undo, 6, "compensators", 1, POLICIES),
    Mutation(m.failed_calls_are_not_counted, 6, "mixed", 17, POLICIES),
    Mutation(m.halt_policy_is_ignored, 3, "compensators", 36, POLICIES),
    Mutation(m.nothing_is_held_back, 3, "compensators", 1, (*SPECIAL_TOOLS, "defaults")),
    Mutation(m.accepted_losses_keep_nothing, 3, "compensators", 81, (*SPECIAL_TOOLS, "defaults")),
    Mutation(m.held_calls_hold_nothing, 3, "mixed", 17100717039, HELD_CHAIN),
    Mutation(m.accepted_losses_keep_unrelated_calls, 1, "compensators", 138, (*SPECIAL_TOOLS, "defaults")),
    Mutation(m.sequential_policy_is_ignored, 3, "mixed", 19, POLICIES + RESOURCES),
    Mutation(m.covered_steps_block_nothing, 3, "compensators", 8, COVERED + RESOURCES),
    Mutation(m.covered_steps_are_never_undone_alone, 3, "compensators", 391, COVERED),
    Mutation(m.agent_undos_are_ignored, 2, "mixed", 4, AGENT_UNDOS),
    Mutation(m.no_concurrency_limits, 6, "mixed", 293, LIMITS + RESOURCES),
    Mutation(m.abandoned_calls_are_kept, 1, "mixed", 56, ABANDONING),
    Mutation(m.repeated_calls_are_abandoned, 7, "mixed", 40, ABANDONING),
    Mutation(m.dependents_of_abandoned_calls_are_ignored, 3, "mixed", 8, ABANDONING),
    Mutation(m.agents_late_undos_are_repeated, 2, "mixed", 130, LATE_REQUESTS + AGENT_UNDOS),
    Mutation(m.cut_off_calls_stay_on_their_probes_word, 7, "agents", 279, (*ABANDONING, "kept turns", "cut-off calls")),
    Mutation(m.cut_off_calls_are_closed_without_an_undo, 1, "agents", 2, (*ABANDONING, "kept turns")),
    Mutation(m.no_rechecks, 1, "mixed", 28, LATE_REQUESTS),
    Mutation(m.no_rechecks_after_undos, 1, "mixed", 284, LATE_REQUESTS),
    Mutation(m.late_findings_are_the_calls_own, 4, "mixed", 57, LATE_REQUESTS),
    Mutation(m.replies_are_not_noted, 4, "mixed", 108, LATE_REQUESTS),
    Mutation(m.verify_is_believed_at_once, 2, "compensators", 102, LATE_REQUESTS),
    Mutation(m.successes_wait_for_abandoned_calls, 6, "mixed", 2, LATE_REQUESTS + ABANDONING),
    Mutation(m.every_undo_is_withheld, NO_PROGRESS, "compensators", 0, PROGRESS),
    Mutation(m.unanswered_undos_are_never_retried, NO_PROGRESS, "compensators", 1, PROGRESS),
    Mutation(m.one_undo_takes_every_trial, NO_PROGRESS, "compensators", 0, (*PROGRESS, "broken undos")),
    Mutation(m.every_refusal_is_believed, 1, "agents", 0, (*LATE_REQUESTS, "retrying clients")),
    Mutation(m.findings_after_a_refusal_are_undone, 4, "agents", 0, (*LATE_REQUESTS, "retrying clients")),
    Mutation(m.jobs_are_never_retried, NO_PROGRESS, "compensators", 0, JOBS + PROGRESS),
    Mutation(m.retries_do_not_wait_for_the_rollback, 4, "compensators", 0, JOBS),
    Mutation(m.every_retry_begins_a_run, 4, "agents", 1, JOBS),
    Mutation(m.retries_forget_the_kept_calls, 2, "agents", 0, (*JOBS, "continued jobs")),
    Mutation(m.choices_are_forgotten, 7, "agents", 0, (*JOBS, "continued jobs", "choices")),
    Mutation(m.uncommitted_calls_are_replayed, 7, "agents", 2, (*JOBS, "continued jobs", "transactions")),
    Mutation(m.retries_do_not_ask_verify, 7, "agents", 19, (*JOBS, "continued jobs", "lapses")),
    Mutation(m.ended_jobs_are_forgotten, 4, "agents", 8, (*JOBS, "remembered jobs")),
    Mutation(m.fail_on_is_ignored, 1, "agents", 0, (*JOBS, "continued jobs", "fail_on")),
    Mutation(m.queued_jobs_outlive_their_calls, 1, "agents", 83, (*ABANDONING, "kept turns", "queued jobs")),
    Mutation(m.withdrawals_are_ignored, 4, "mixed", 17, UNDO),
    Mutation(m.only_the_newest_turn_is_undone, 1, "compensators", 6, ("long undos",)),
    Mutation(m.older_turns_do_not_wait, 3, "compensators", 9, ("long undos",)),
    Mutation(m.no_call_is_final, 4, "mixed", 24, UNDO),
    Mutation(m.dry_checks_run_own_undos, 4, "mixed", 28, UNDO),
    Mutation(m.pending_undos_are_shown_as_undone, 7, "mixed", 8, UNDO),
)


def calls_are_made_while_an_outcome_is_pending() -> None:
    WORLD.clear()
    with memory_runtime() as memory:
        test_scope.test_an_outcome_that_cannot_be_written_stays_pending_and_blocks_further_calls(memory.ledger)


def an_older_attempt_turns_out_to_have_failed() -> None:
    failed = test_ownership.undo_event(UndoStatus.FAILED, attempt=1)
    test_ownership.test_each_event_before_the_own_started_event_has_one_verdict("released", failed)


def a_resumed_agent_replays_a_call_after_a_new_savepoint() -> None:
    with Sandbox() as sandbox:
        agency = test_resumed_rollbacks.Agency()
        test_resumed_rollbacks.test_a_rollback_that_leaves_a_replayed_call_undoes_the_whole_workflow(agency, sandbox)


BY_UNIT_TEST: dict[m.Break, Callable[[], None]] = {
    m.rollbacks_may_fall_short: a_resumed_agent_replays_a_call_after_a_new_savepoint,
    m.failures_do_not_release: an_older_attempt_turns_out_to_have_failed,
    m.keys_are_assumed_never_to_expire: test_corner_cases.test_an_operator_may_retry_an_undo_whose_key_has_expired,
    m.irreversible_calls_have_no_strict_fence: (
        test_fencing.test_a_lagging_processor_fails_the_call_before_its_lease_expires
    ),
    m.owners_of_outcomes_are_not_checked: (test_reducer.test_an_outcome_from_a_non_owner_of_the_attempt_is_ignored),
    m.undo_events_name_no_attempt: test_reducer.test_an_outcome_from_a_non_owner_of_the_attempt_is_ignored,
    m.covered_steps_are_undone_alone: test_covered_order.test_the_dependency_waits_for_the_outermost_covering_undo,
    m.savepoints_move_with_their_repeats: lambda: (
        test_savepoints.test_a_savepoint_that_is_redelivered_after_later_calls_keeps_its_position(Ledger())
    ),
    m.decisions_name_no_version: test_reducer.test_a_decision_on_an_outdated_state_does_nothing,
    m.evidence_speaks_for_every_attempt: test_reducer.test_evidence_applies_only_to_the_attempts_it_names,
    m.open_attempts_do_not_block_the_undo: test_reducer.test_nothing_is_undone_while_an_attempt_of_its_call_is_open,
    m.success_overtakes_pending_writes: calls_are_made_while_an_outcome_is_pending,
}


def violated_by(mutation: Mutation, seed: int) -> set[int]:
    violations = play(seed, family=mutation.family, layers=frozenset(mutation.layers)).violations
    found = {each.guarantee for each in violations}
    assert STATE_MACHINE_RAISED not in found, "the state machine raised: update the mutation to fit the code"
    return found


@pytest.mark.parametrize("mutation", MUTATIONS, ids=lambda mutation: mutation.apply.__name__)
def test_the_simulation_detects_the_mutation(mutation: Mutation) -> None:
    with pytest.MonkeyPatch.context() as patch:
        mutation.apply(patch)
        seeds = (mutation.seed, *range(SEARCH_MAX))
        seen = next((seed for seed in seeds if mutation.violates in violated_by(mutation, seed)), None)
    assert seen is not None, f"no seed violates guarantee {mutation.violates} with this mutation"
    assert violated_by(mutation, seen) == set(), f"seed {seen} also fails without the mutation"


def test_a_failing_run_is_shrunk_and_still_breaks_the_guarantee(monkeypatch: pytest.MonkeyPatch) -> None:
    assert shrunk(0, family="compensators") is None
    m.no_ownership_check(monkeypatch)
    seed = next(seed for seed in range(SEARCH_MAX) if play(seed, family="compensators").violations)
    whole, short = play(seed, family="compensators", trace=True), shrunk(seed, family="compensators")
    assert short is not None
    assert {each.guarantee for each in short.violations} & {each.guarantee for each in whole.violations}
    assert 0 < len(short.timeline) < len(whole.timeline)


def test_a_run_that_raises_is_shrunk_and_shows_the_exception(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(World, "call", lambda *given, refuse: 1 / 0)
    short = shrunk(0, family="compensators")
    assert short is not None
    assert short.timeline
    assert "ZeroDivisionError" in short.violations[0].message


@pytest.mark.parametrize("mutate", BY_UNIT_TEST, ids=lambda mutate: mutate.__name__)
def test_a_fixed_event_sequence_detects_the_mutation(mutate: m.Break, monkeypatch: pytest.MonkeyPatch) -> None:
    BY_UNIT_TEST[mutate]()
    mutate(monkeypatch)
    with pytest.raises((AssertionError, pytest.fail.Exception)):
        BY_UNIT_TEST[mutate]()


def test_every_mutation_has_a_test_that_detects_it() -> None:
    written = {
        found
        for name, found in vars(m).items()
        if inspect.isfunction(found) and found.__module__ == m.__name__ and not name.startswith("_")
    }
    assert written == {mutation.apply for mutation in MUTATIONS} | BY_UNIT_TEST.keys()

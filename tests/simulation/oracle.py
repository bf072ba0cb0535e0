"""Judges a run from the outside, once a truthful operator has decided every open incident.

It reads the services' books, what agents, users and operators were told, and the published incidents. It reads no
ledger and imports nothing from the state machine, so a wrong rule in amends cannot excuse itself here. The
operator looks only at the calls that the incidents name.

A finding fails the run unless it names a `Limit`. Each limit is a sentence of docs/concepts.md. To excuse a new kind of
result, first tell users of it there.
"""

from __future__ import annotations

import math
from collections import defaultdict
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from enum import Enum
from itertools import combinations
from typing import NamedTuple

from tests.simulation.diary import Diary, Ending, Parent, Report, RunId, Sent, Worker
from tests.simulation.external_services import BY_AGENT, BY_HAND, KEY, LAPSED, AppliedEffect, Tool, World
from tests.simulation.violation import NO_PROGRESS, Violation

from amends.schemas.commands import Incident, IncidentState, Phase

UNDONE = (Phase.COMPENSATED, Phase.CLOSED_WITH_LOSS)
CLOCK_ERROR_MS = 20


class Limit(Enum):
    """What the manual says that amends cannot do, in the words of docs/concepts.md."""

    FROZEN_SENDER = "No process freezes for more than half a lease just before it sends a request."
    HIDDEN_FIRST_TRY = "A client's own retry can break this assumption."
    NEXT_PAYMENT = "A probe that searches by arguments can mistake the customer's next payment for the lost one"
    LATE_REQUEST = (
        "Until amends has found a late request, its reports and the order of its undos leave that request out."
    )
    LATE_OVERWRITE = (
        "If it overwrites a newer value, an undo restores the value from before the request was sent, and the newer "
        "one is lost."
    )
    LATE_UNDER_COVER = "If the service adds that item to the deleted cart late, it stays without an incident."
    WRITE_DURING_CALL = "Another writer's change looks like the call's own if it comes during the call"
    RACE = (
        "Workflows see each other's intermediate effects, and amends takes no lock, so only an idempotency key "
        "protects against two processes that race."
    )
    LATE_CHILD = (
        "That run still shows as undone while the child's call waits for an operator, but both have an incident."
    )
    PAST_AN_OPERATOR = (
        "If amends sees no such link, or the two calls are in different workflows, it still refunds the payment"
    )
    LEFT_BY_A_SAVEPOINT = (
        "If a rollback to a savepoint leaves an undo waiting, that undo may run after the agent's next calls. "
        "`undo_to` reports it as waiting, but a resumed agent can make calls without having seen that report."
    )
    UNDONE_BY_BOTH = (
        "If `undo_to` reports a call as not undone and the agent then undoes it itself, an unanswered undo may also "
        "take effect."
    )
    STARTED_DURING_ROLLBACK = "A call that starts just as the rollback begins is undone too, but possibly out of order"
    COVERED_ONLY = "If only an earlier step's undo can still revert a call, the call is undone together with that step."
    FROZEN_TURN = (
        "If 0.8.0 has begun a turn that freezes beyond its lease, the turn can keep a call that gave it an "
        "error, without an incident."
    )
    REPLACED_IN_OLD_RUN = (
        "If 0.9.0 or an earlier release has begun a workflow, a call that an agent makes after it was replaced can "
        "stay without an incident."
    )
    LATE_SUCCESS = (
        "If an agent freezes in a call, and reports that call's success only after the undo has begun, an incident can "
        "open although the effect is gone. In a child workflow, that incident also holds up the parent."
    )
    LATE_COMMIT_REPORT = (
        "If the report of a tool's database commit reaches Kafka late or twice, an incident can open although the undo "
        "came after the commit."
    )
    DEAD_HOLD = "If a hold has lapsed and its service remembers the key, every retry of the job fails"
    EXPIRED = "Once a workflow's events and snapshots have expired from the ledger, amends cannot undo or rebuild it."


class Finding(NamedTuple):
    guarantee: int
    message: str
    limit: Limit | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class Setup:
    """What the installation's users have declared, and which of its assumptions the run keeps."""

    tools: Mapping[str, Tool] = field(default_factory=dict)
    keeps_a1: bool = True
    ledger_expires: bool = False
    keeps_turns: bool = False
    finishes_calls: bool = False
    remembered_jobs: frozenset[str] = frozenset()
    demands_progress: bool = False
    retried_jobs: frozenset[str] = frozenset()


def judge(world: World, diary: Diary, setup: Setup) -> list[Violation]:
    """Return the findings that no stated limit excuses."""
    findings = Oracle(world, diary, setup).list_findings()
    return [Violation(each.guarantee, each.message, is_from_oracle=True) for each in findings if each.limit is None]


class Oracle:
    def __init__(self, world: World, diary: Diary, setup: Setup) -> None:
        self._world = world
        self._diary = diary
        self._setup = setup
        self._effects: dict[RunId, list[AppliedEffect]] = defaultdict(list)
        self._parents: dict[RunId, Parent | None] = {}
        self._unannounced: list[AppliedEffect] = []
        for effect in (*world.effects, *world.first_tries.values()):
            sent = diary.find_sent(effect.reference)
            if sent is None:
                self._unannounced.append(effect)
            else:
                self._effects[sent.run].append(effect)
        for sent in diary.announced.values():
            self._parents.setdefault(sent.run, sent.worker.parent)
        for worker in diary.workers:
            self._parents.setdefault(worker.run, worker.parent)

    def list_findings(self) -> list[Finding]:
        checks = (
            self._check_harm,
            self._check_approvals,
            self._check_closed,
            self._check_rollbacks,
            self._check_successes,
            self._check_kept_calls,
            self._check_endings,
            self._check_results,
            self._check_retries,
            self._check_reports,
            self._check_receipts,
            self._check_console,
            self._check_order,
            self._check_jobs,
            self._check_incidents,
        )
        return [finding for check in checks for finding in check()]

    # --- the books ----------------------------------------------------------------------------------------------------

    def _check_harm(self) -> Iterator[Finding]:
        """Nothing is undone twice, and nothing of another's is undone."""
        for message in (*self._world.overwritten, *self._world.key_conflicts):
            yield Finding(2, message)
        for effect in (*self._world.effects, *self._world.first_tries.values()):
            if len(effect.undone) > 1:
                relies_on_timing = self._setup.tools[effect.tool].kind.verify and not self._setup.keeps_a1
                limit = Limit.FROZEN_SENDER if relies_on_timing else self._find_limit_of_second_undo(effect)
                yield Finding(2, f"{effect} was undone by {' and '.join(done.by for done in effect.undone)}", limit)
        for payment in self._world.next_payments.values():
            if payment.undone:
                yield Finding(4, f"the user's next payment {payment.number} was undone", Limit.NEXT_PAYMENT)

    def _find_limit_of_second_undo(self, effect: AppliedEffect) -> Limit | None:
        """Excuse an agent's own undo after a report, if an operator hears that the unanswered undo may have worked."""
        own = [done for done in effect.undone if done.key == BY_AGENT]
        if len(effect.undone) != 2 or len(own) != 1:
            return None
        step_id = self._sent(effect).step_id
        was_reported = any(step_id in each.left and each.at_ms <= own[0].at_ms for each in self._diary.reports)
        has_incident = any((each.step_id, each.kind) == (step_id, "contradiction") for each in self._diary.incidents)
        return Limit.UNDONE_BY_BOTH if was_reported and has_incident else None

    def _check_approvals(self) -> Iterator[Finding]:
        for effects in self._effects.values():
            for effect in effects:
                approved_ms = self._diary.approved_ms.get(self._sent(effect).step_id, math.inf)
                if self._setup.tools[effect.tool].kind.approval and effect.landed_at_ms < approved_ms:
                    yield Finding(8, f"{effect} was made before any approval")

    def _check_closed(self) -> Iterator[Finding]:
        """Every effect belongs to a run, and every run has ended."""
        for effect in self._unannounced:
            yield Finding(1, f"{effect} was made by no agent's call")
        for run, effects in self._effects.items():
            if run not in self._diary.shown and any(map(self._is_loose, effects)):
                yield Finding(1, f"the console does not know {run}, which has effects", self._find_limit_of_run(run))
        for run, shown in self._diary.shown.items():
            if shown.phase not in (Phase.SUCCEEDED, Phase.NONE, *UNDONE):
                has_incident = any(_run_of(each) == run for each in self._diary.open_at_end)
                limit = Limit.FROZEN_SENDER if has_incident and not self._setup.keeps_a1 else None
                yield Finding(6, f"{run} is still {shown.phase}", limit or self._find_limit_of_run(run))

    def _check_rollbacks(self) -> Iterator[Finding]:
        """Work that is undone has left only what an operator has accepted."""
        for run, effects in self._effects.items():
            why = self._why_unwanted(run)
            for effect in filter(self._is_loose, effects if why else ()):
                if not self._world.was_restored_past(effect):
                    yield Finding(1, f"{effect} remains, although {why}", self._find_limit(effect))

    def _check_successes(self) -> Iterator[Finding]:
        """An agent has reported each success, and no call of it was made twice."""
        for run, effects in self._effects.items():
            if self._phase(run) is not Phase.SUCCEEDED:
                continue
            workers = self._list_workers(run)
            if not self._setup.keeps_turns and not any(worker.reported_success_ms for worker in workers):
                yield Finding(7, f"{run} has succeeded, although no agent has reported that")
            kept = (each for each in effects if self._is_loose(each) and not self._world.was_restored_past(each))
            for first, second in combinations(kept, 2):
                if (first.tool, first.names) == (second.tool, second.names):
                    limit = self._find_limit(first) or self._find_limit(second)
                    yield Finding(2, f"{run} has succeeded with both {first} and {second}", limit)

    def _check_kept_calls(self) -> Iterator[Finding]:
        """Each call that an interrupted turn keeps is whole, and was begun by an agent."""
        if not (self._setup.keeps_turns and self._setup.finishes_calls):
            return
        agents = {worker.name for worker in self._diary.workers}
        for run, effects in self._effects.items():
            workers = self._list_workers(run)
            if self._phase(run) is not Phase.SUCCEEDED or any(worker.reported_success_ms for worker in workers):
                continue
            for effect in filter(self._is_loose, effects):
                if self._setup.tools[effect.tool].kind.later:  # its service does the work, and reports the end
                    continue
                if effect.reference not in self._world.run_to_end:
                    yield Finding(7, f"{run} keeps {effect}, whose tool was cut off", self._find_limit(effect))
                if effect.attempt.partition("/")[0] not in agents:
                    yield Finding(7, f"{run} keeps {effect}, which only a re-send has made", self._find_limit(effect))

    # --- what agents and users were told ------------------------------------------------------------------------------

    def _check_endings(self) -> Iterator[Finding]:
        """What an agent was told at its end has come true, and work that it gave up is not kept."""
        for worker in self._diary.workers:
            if worker.ending is Ending.SUCCEEDED_BEFORE and not self._has_ever_succeeded(worker.workflow_id):
                yield Finding(7, f"{worker.name} was told that its job had succeeded, but it has not")
            if worker.run is None:
                continue
            phase = self._phase(worker.run)
            if (
                worker.ending is Ending.SUCCEEDED
                and phase is not Phase.SUCCEEDED
                and not self._may_be_revoked(worker.run)
            ):
                yield Finding(7, f"{worker.name} was told of a success, but {worker.run} is {phase}")
            if worker.ending is Ending.ROLLED_BACK and phase is Phase.SUCCEEDED:
                yield Finding(7, f"{worker.name} was told of a rollback, but {worker.run} has succeeded")
            if worker.ending is Ending.LOST_WORK and not self._has_lost_work(worker):
                yield Finding(7, f"{worker.name} was told that some of its work is undone, but none is")
            if worker.has_given_up and phase is Phase.SUCCEEDED and not self._has_failed_too_late(worker):
                is_overruled = self._had_rival(worker) and not self._is_kept_by_interruption(worker.run)
                limit = Limit.RACE if is_overruled else self._find_limit_of_replaced(worker)
                if not (self._is_all_work_of_successors(worker) or self._has_left_nothing_loose(worker)):
                    yield Finding(1, f"{worker.name} gave up, but {worker.run} has succeeded", limit)

    def _check_results(self) -> Iterator[Finding]:
        """An agent that has succeeded has the effects on which it relies, and none that it takes to be absent."""
        for worker in self._diary.workers:
            if worker.ending is not Ending.SUCCEEDED or self._phase(worker.run) is not Phase.SUCCEEDED:
                continue
            for effect in self._effects.get(worker.run, ()):
                if effect.id in worker.results.values():
                    if effect.undone and effect.undone[0].key != BY_AGENT:
                        message = f"{worker.name} relies on {effect}, which {effect.undone[0].by} has undone"
                        yield Finding(7, message, self._find_limit(effect))
                elif self._is_loose(effect) and effect.tool not in worker.unsure:
                    if effect.id in worker.dropped:
                        if not self._world.was_restored_past(effect):
                            yield Finding(7, f"{effect} remains, although {worker.name} went back to before it")
                    elif self._sent(effect).worker is worker and effect.attempt.startswith(f"{worker.name}/"):
                        message = f"{effect} remains, although {worker.name} has succeeded without its result"
                        winners = (each for each in self._list_workers(worker.run) if each.may_have_succeeded)
                        is_wanted = effect.id in worker.superseded or any(_relies_on(it, effect) for it in winners)
                        if not (is_wanted or self._world.was_restored_past(effect)):
                            yield Finding(1, message, self._find_limit_of_unanswered(effect))

    def _check_retries(self) -> Iterator[Finding]:
        """A job that has succeeded has its rows, and has kept the choice on which its earlier tries had acted."""
        workers = {worker.name: worker for worker in self._diary.workers}
        for worker in self._diary.workers:
            if worker.ending is not Ending.SUCCEEDED or self._phase(worker.run) is not Phase.SUCCEEDED:
                continue
            for tool in sorted(worker.row_writers.intersection(worker.results)):
                if (worker.workflow_id, tool) not in self._world.rows:
                    yield Finding(7, f"{worker.name} has succeeded without the row of {tool}")
            earlier = (each for each in self._effects.get(worker.run, ()) if each.landed_at_ms < worker.chose_ms)
            known = (each for each in earlier if each is not self._world.first_tries.get(each.reference))
            known = (each for each in known if not self._is_settled_for(worker, each))
            makers = {each.attempt: workers.get(each.attempt.partition("/")[0]) for each in known}
            choices = sorted({each.choice for each in makers.values() if each})
            if choices and worker.choice not in choices:
                message = f"{worker.name} has chosen anew, although its job had acted on {', '.join(choices)}"
                limits = {self._find_limit_of_replaced(each, attempt) for attempt, each in makers.items() if each}
                yield Finding(7, message, None if None in limits else limits.pop())

    def _is_settled_for(self, worker: Worker, effect: AppliedEffect) -> bool:
        """Whether a replaced worker made a call that its successor has asked for too, or that was not left loose."""
        maker = next((each for each in self._diary.workers if effect.attempt.startswith(f"{each.name}/")), None)
        if maker is None or not _called_after_takeover(maker, effect.attempt, worker):
            return False
        return _relies_on(worker, effect) or effect.tool in worker.unsure or not self._is_loose(effect)

    def _check_reports(self) -> Iterator[Finding]:
        """A report lists each call since its savepoint that is still in effect, unless an earlier report has."""
        listed: dict[Worker, set[str]] = defaultdict(set)
        for report in self._diary.reports:
            listed[report.worker] |= report.left
            for effect in self._effects.get(report.worker.run, ()):
                if self._is_later_call_of_rival(effect, report):
                    continue
                sent = self._sent(effect)
                is_since = sent.worker is report.worker and report.since_ms < sent.at_ms <= report.at_ms
                if is_since and sent.step_id not in listed[report.worker] and self._stood(effect, report.at_ms):
                    message = f"{report.worker.name} was told that {effect} is undone, while it remained"
                    yield Finding(7, message, self._find_limit_at(effect))

    def _check_receipts(self) -> Iterator[Finding]:
        """A user who is told that all is undone finds nothing left of what was sent before the click."""
        for receipt in self._diary.receipts:
            for run, effects in self._effects.items():
                if receipt.runs.isdisjoint(self._list_lineage(run)):
                    continue
                for effect in effects:
                    if self._sent(effect).at_ms < receipt.asked_ms and self._stood(effect, receipt.at_ms):
                        message = f"a user was told that all is undone, while {effect} remained"
                        yield Finding(7, message, self._find_limit_at(effect))

    def _check_console(self) -> Iterator[Finding]:
        """A run that the console showed as COMPENSATED had left nothing, whatever an operator has repaired since."""
        diary = self._diary
        compensated = {run for run, shown in diary.shown_at_rest.items() if shown.phase is Phase.COMPENSATED}
        for run, effects in self._effects.items():
            shown_undone = compensated.intersection(self._list_lineage(run))
            for effect in effects if shown_undone else ():
                if self._stood(effect, diary.rest_ms) and not self._was_run_replaced_before(run, effect):
                    message = f"the console showed a workflow as COMPENSATED, while {effect} remained"
                    is_of_late_child = all(self._reports_late_child(each, effect) for each in shown_undone)
                    yield Finding(1, message, Limit.LATE_CHILD if is_of_late_child else self._find_limit_at(effect))

    # --- order, jobs and incidents ------------------------------------------------------------------------------------

    def _check_order(self) -> Iterator[Finding]:
        """No effect is undone beneath a later one that uses its id or its account, and is undone afterwards."""
        for effects in self._effects.values():
            for base, later in combinations(effects, 2):
                if not base.undone or base.undone[0].key in (BY_AGENT, BY_HAND, LAPSED) or base.undone[0].of >= 0:
                    continue
                at_ms = base.undone[0].at_ms
                is_built_on = base.id in later.names or (base.account and base.account == later.account)
                repeat = self._diary.announced.get(base.undone[0].repeat_key)
                is_later = (repeat.at_ms if repeat else base.landed_at_ms) < self._diary.announced[
                    later.reference
                ].at_ms
                if not (is_built_on and is_later and later.undone and self._stood(later, at_ms)):
                    continue
                limit = self._find_limit_at(later) or self._find_limit_at(base)
                if self._was_held_up(later, at_ms):
                    limit = Limit.PAST_AN_OPERATOR
                elif self._has_gone_on_past(base, later) or self._has_resumed_past(base, later):
                    limit = Limit.LEFT_BY_A_SAVEPOINT
                elif self._was_interrupted_by_rollback(later):
                    limit = Limit.STARTED_DURING_ROLLBACK
                elif later.undone[0].of >= 0 and self._setup.tools[later.tool].kind.window_ms:
                    limit = Limit.COVERED_ONLY
                yield Finding(3, f"{base} was undone beneath {later}", limit)

    def _check_jobs(self) -> Iterator[Finding]:
        """A remembered job succeeds at most once, and a job that only meets passing faults succeeds."""
        for job in sorted(self._setup.remembered_jobs):
            runs = [run for run in self._diary.shown if run[0] == job and self._phase(run) is Phase.SUCCEEDED]
            if len(runs) > 1:
                yield Finding(4, f"the remembered job {job} has succeeded in {len(runs)} runs")
        for job in sorted(self._setup.retried_jobs) if self._setup.demands_progress else ():
            phases = [shown.phase for run, shown in self._diary.shown.items() if run[0] == job]
            if phases.count(Phase.SUCCEEDED) != 1:
                limit = Limit.DEAD_HOLD if Phase.SUCCEEDED not in phases and self._ended_on_dead_hold(job) else None
                yield Finding(NO_PROGRESS, f"the runs of job {job} ended as {', '.join(phases)}", limit)

    def _check_incidents(self) -> Iterator[Finding]:
        """Every incident can be closed, survives compaction, and had a reason."""
        for incident in self._diary.open_at_end:
            limit = self._find_limit_of_run(_run_of(incident)) if self._setup.keeps_a1 else Limit.FROZEN_SENDER
            yield Finding(6, f"{incident.kind} is still open: {incident.summary}", limit)
        for incident in self._diary.changed_by_compaction:
            yield Finding(1, f"compaction has hidden or reopened {incident.kind}: {incident.summary}")
        for incident in self._diary.open_at_rest if self._setup.demands_progress else ():
            if self._is_about_skipped_call(incident) or self._is_about_late_row(incident):
                continue
            is_of_loser = incident.kind in ("failed_after_success", "effect_after_success", "duplicate_effect")
            has_raced = any(map(self._had_rival, self._list_workers(_run_of(incident))))
            limit = Limit.RACE if is_of_loser and has_raced else self._find_limit_of_run(_run_of(incident))
            if self._is_about_late_success(incident):
                limit = Limit.LATE_SUCCESS
            elif self._is_about_late_commit_report(incident):
                limit = Limit.LATE_COMMIT_REPORT
            yield Finding(NO_PROGRESS, f"{incident.kind} needed an operator: {incident.summary}", limit)

    # --- effects ------------------------------------------------------------------------------------------------------

    def _sent(self, effect: AppliedEffect) -> Sent:
        return self._diary.find_sent(effect.reference)

    def _is_loose(self, effect: AppliedEffect) -> bool:
        """Whether an effect remains, and no operator has accepted it. An agent's own undo is no effect."""
        return effect.remains and effect.undid < 0 and effect.number not in self._diary.accepted

    def _stood(self, effect: AppliedEffect, at_ms: int) -> bool:
        is_there = effect.landed_at_ms < at_ms and (effect.remains or effect.gone_at_ms > at_ms)
        return is_there and effect.undid < 0 and not self._world.was_restored_past(effect, at_ms)

    def _find_limit(self, effect: AppliedEffect) -> Limit | None:
        """Return why amends may never know of an effect."""
        if not self._setup.keeps_a1:
            return Limit.FROZEN_SENDER
        if self._world.is_hidden(effect):
            return Limit.NEXT_PAYMENT
        if effect is self._world.first_tries.get(effect.reference):
            return Limit.HIDDEN_FIRST_TRY
        if self._has_landed_after_its_cover(effect):
            return Limit.LATE_UNDER_COVER
        if self._world.was_restored_past_newer_value(effect, self._sent(effect).at_ms):
            return Limit.LATE_OVERWRITE
        if self._was_restored_past_other_writer(effect):
            return Limit.WRITE_DURING_CALL
        return self._find_limit_of_run(self._sent(effect).run)

    def _has_landed_after_its_cover(self, effect: AppliedEffect) -> bool:
        """Whether a queued request has landed after a covering undo that has removed another try of the same call."""
        if effect.attempt not in self._world.late_senders:
            return False
        bases = (each for each in self._world.effects if each.id in effect.names and each.undone)
        covers = (each for each in bases if effect.tool in self._setup.tools[each.tool].extras.covers)
        gone = {each.number for each in covers if each.undone[0].at_ms < effect.landed_at_ms}
        tries = (each for each in self._world.effects if each.reference == effect.reference)
        return any(undo.of in gone for each in tries for undo in each.undone)

    def _was_restored_past_other_writer(self, effect: AppliedEffect) -> bool:
        """Whether another writer has replaced this value during a parallel call, whose undo has then removed both."""
        world = self._world
        if not effect.register or world.read(effect.register) == effect.id:
            return False
        later = (each for each in world.effects if each.register == effect.register and each.number > effect.number)
        parallel = next(later, None)
        if parallel is None or parallel.overwrote not in world.other_writes_ms:
            return False
        began_ms = self._diary.announced[parallel.reference].at_ms
        is_during_call = began_ms <= world.other_writes_ms[parallel.overwrote]
        return is_during_call and any(done.restored == effect.overwrote for done in parallel.undone)

    def _find_limit_of_unanswered(self, effect: AppliedEffect) -> Limit | None:
        """Return why amends may keep a call that its agent has left out of its success."""
        sent = self._sent(effect)
        if self._diary.shown[sent.run].is_interrupted and not self._setup.finishes_calls:
            return Limit.FROZEN_TURN
        return self._find_limit_of_replaced(sent.worker, effect.attempt) or self._find_limit(effect)

    def _find_limit_of_replaced(self, worker: Worker, attempt: str = "") -> Limit | None:
        """Excuse a call, or any call, that an agent has made after it was replaced in a run of an earlier release."""
        others = (each for each in self._diary.workers if each.workflow_id == worker.workflow_id)
        calls = [attempt] if attempt else worker.call_offsets
        has_missed = any(_called_after_takeover(worker, call, each) for each in others for call in calls)
        return Limit.REPLACED_IN_OLD_RUN if has_missed and not self._setup.finishes_calls else None

    def _find_limit_at(self, effect: AppliedEffect) -> Limit | None:
        """Return why amends may not have known of an effect while it acted."""
        return Limit.LATE_REQUEST if effect.attempt in self._world.late_senders else self._find_limit(effect)

    # --- runs ---------------------------------------------------------------------------------------------------------

    def _phase(self, run: RunId | None) -> Phase:
        """Return how a run has ended, or NONE. Status records say no more of a run once its id has a later one."""
        if run not in self._diary.shown:
            return Phase.NONE
        phase = self._diary.shown[run].phase
        has_successor = any(id == run[0] and offset > run[1] for id, offset in self._diary.shown)
        is_stale = phase is Phase.SUCCEEDED and has_successor and self._may_be_revoked(run)
        is_intact = all(map(self._is_loose, self._effects.get(run, ())))
        return Phase.NONE if is_stale and not is_intact else phase

    def _was_run_replaced_before(self, run: RunId, effect: AppliedEffect) -> bool:
        """Whether a run's id had begun a later run before this call, so that no status record shows that run."""
        later = (each for each in self._diary.workers if each.run and each.run[0] == run[0] and each.run > run)
        return any(each.began_ms <= self._sent(effect).at_ms for each in later)

    def _reports_late_child(self, ancestor: RunId, effect: AppliedEffect) -> bool:
        """Whether a run was replaced before its child's call, and both that run and the call have an open incident."""
        incidents = self._diary.open_at_rest
        is_waiting = any(each.kind == "child_waits" and _run_of(each) == ancestor for each in incidents)
        is_named = any(each.step_id == self._sent(effect).step_id for each in incidents)
        return is_waiting and is_named and self._was_run_replaced_before(ancestor, effect)

    def _find_parent(self, run: RunId) -> Parent | None:
        return self._parents.get(run)

    def _list_lineage(self, run: RunId) -> list[RunId]:
        """Return a run and its ancestors."""
        parent = self._find_parent(run)
        return [run, *(self._list_lineage(parent.run) if parent else ())]

    def _list_workers(self, run: RunId) -> list[Worker]:
        return [worker for worker in self._diary.workers if worker.run == run]

    def _why_unwanted(self, run: RunId) -> str:
        """Return why nothing of a run may remain, or ""."""
        for each in self._list_lineage(run):
            if self._phase(each) in UNDONE:
                return f"{each} is {self._phase(each)}"
            if each in self._diary.ordered_undone:
                return f"an operator has rolled {each} back"
        parent = self._find_parent(run)
        for effect in self._effects.get(parent.run, ()) if parent else ():
            is_undone_by_amends = effect.undone and effect.undone[0].key not in (BY_AGENT, BY_HAND, LAPSED)
            if effect.reference == parent.key and is_undone_by_amends:
                return f"{effect}, whose call has queued {run}, is undone"
        return ""

    def _may_be_revoked(self, run: RunId) -> bool:
        """Whether a person has asked to undo a success, or its parent has been rolled back in whole or in part."""
        lineage = self._list_lineage(run)
        if any(id in self._diary.asked_to_undo for id, _ in lineage):
            return True
        if any(self._diary.shown[each].epoch for each in lineage[1:] if each in self._diary.shown):
            return True
        parent = self._find_parent(run)
        if not (parent and parent.key):
            return False
        queuing = (each for each in self._effects.get(parent.run, ()) if each.reference == parent.key)
        return not any(map(self._is_loose, queuing))  # a job must stay while the call that has queued it does

    def _has_lost_work(self, worker: Worker) -> bool:
        effects = self._effects.get(worker.run, ())
        has_lost_result = any(each.id in worker.results.values() and not self._is_loose(each) for each in effects)
        pending = (each for each in effects if each.tool in worker.unsure and self._setup.tools[each.tool].kind.later)
        has_lost_pending = any(each.undone and self._sent(each).worker is worker for each in pending)
        # A resumed agent cannot succeed over an earlier agent's result whose undo waits for an operator.
        earlier = (each for each in self._diary.workers if 0 < each.ended_ms <= worker.began_ms)
        inherited = {id for each in earlier for id in each.results.values()}
        incidents = (each for each in self._diary.incidents if each.opened_at_ms <= worker.ended_ms)
        failed = {each.step_id for each in incidents if each.kind == "undo_failed"}
        has_lost_result |= any(each.id in inherited and self._sent(each).step_id in failed for each in effects)
        # Nor can one that was replaced, or whose turn had ended, over such a result that is undone. It may have
        # continued from a checkpoint.
        later = (each for each in self._list_workers(worker.run) if each.is_plain_resume)
        was_replaced = any(worker.began_ms < each.began_ms <= worker.ended_ms for each in later)
        has_found_it_ended = self._diary.shown[worker.run].is_interrupted and not worker.results
        if (worker.is_plain_resume and was_replaced) or (worker.resumes and has_found_it_ended):
            undone = (each for each in effects if each.undone and each.undone[0].key not in (BY_AGENT, LAPSED))
            undone = (each for each in undone if was_replaced or each.undone[0].at_ms <= worker.ended_ms)
            has_lost_result |= any(each.id in inherited and each.tool not in worker.results for each in undone)
        return has_lost_result or has_lost_pending or self._diary.shown[worker.run].epoch > 0

    def _ended_on_dead_hold(self, job: str) -> bool:
        """Whether a job's last run is undone, and its last try got as far as a keyed call whose effect had lapsed.

        A late redelivery that fails on purpose does not count as that run.
        """
        runs = sorted(each for each in self._diary.shown if each[0] == job)
        last = self._list_workers(runs[-1]) if runs else []
        is_on_purpose = last and all(each.has_failed_on_purpose for each in last)
        is_undone = is_on_purpose and self._phase(runs[-1]) is Phase.COMPENSATED
        return any(map(self._has_dead_hold, runs[-2:] if is_undone else runs[-1:]))

    def _has_dead_hold(self, run: tuple[str, int]) -> bool:
        if self._phase(run) is not Phase.COMPENSATED or not (workers := self._list_workers(run)):
            return False
        last = max(workers, key=lambda each: each.ended_ms)
        missing = [each for each in self._effects.get(run, ()) if each.tool not in last.results]
        return bool(missing) and all(
            self._setup.tools[each.tool].kind.call is KEY and each.undone and each.undone[0].key == LAPSED
            for each in missing
        )

    def _was_confirmed(self, worker: Worker) -> bool:
        return worker.ending is Ending.SUCCEEDED

    def _has_ever_succeeded(self, workflow_id: str) -> bool:
        workers = (worker for worker in self._diary.workers if worker.workflow_id == workflow_id)
        return any(worker.reported_success_ms or self._setup.keeps_turns for worker in workers)

    def _is_kept_by_interruption(self, run: RunId) -> bool:
        """Whether a turn of this release has kept its calls although no agent has reported its success."""
        return self._setup.finishes_calls and not any(each.reported_success_ms for each in self._list_workers(run))

    def _had_rival(self, worker: Worker) -> bool:
        """Whether another process of the run was at work before this one had ended."""
        others = (each for each in self._list_workers(worker.run) if each is not worker)
        return any(
            each.began_ms <= (worker.ended_ms or math.inf) and worker.began_ms <= (each.ended_ms or math.inf)
            for each in others
        )

    def _was_held_up(self, effect: AppliedEffect, at_ms: int) -> bool:
        """Whether operators had been told by then of a problem with this call, with a later one, or with its service.

        A call also waits with a later write to its record, with its agent's own undo, and with a call that covers it.
        A later call without an answer waits for its service's outage, even if it proves to have had no effect.
        """
        sent = self._sent(effect)
        since_ms = self._diary.announced[effect.reference].at_ms
        calls = [each for each in self._diary.announced.values() if each.run == sent.run and each.at_ms >= since_ms]
        effects = self._effects[sent.run]
        covering = [each for each in effects if effect.tool in self._setup.tools[each.tool].extras.covers]
        steps = {*(each.step_id for each in (*calls, *map(self._sent, covering)))}
        tools = {each.tool for each in effects if self._sent(each).step_id in steps}
        tools |= {each.tool for each in self._diary.unanswered.values() if each.step_id in steps}
        for incident in self._diary.incidents:
            if incident.state is not IncidentState.OPEN or incident.opened_at_ms > at_ms + CLOCK_ERROR_MS:
                continue
            is_outage = incident.kind == "breaker_open" and incident.tool_name in tools
            if is_outage or (incident.step_id in steps and incident.kind != "approval"):
                return True
        return False

    def _is_later_call_of_rival(self, effect: AppliedEffect, report: Report) -> bool:
        """Whether an effect is only that of another process's try, which began after the request for this rollback.

        Equal calls share a key, so `_sent` names the process that tried first, even if the service refused that try.
        """
        worker, step_id = report.worker, self._sent(effect).step_id
        is_unanswered = any(each.step_id == step_id for each in self._diary.unanswered.values())
        if report.request_offset is None or is_unanswered or effect.reference in worker.accepted_keys:
            return False
        rivals = (each for each in self._list_workers(worker.run) if each is not worker)
        return any(each.call_offsets.get(effect.attempt, -1) > report.request_offset for each in rivals)

    def _has_gone_on_past(self, base: AppliedEffect, later: AppliedEffect) -> bool:
        """Whether the agent made a call after a report had told it that an earlier one's undo waits for an operator."""
        sent = self._sent(later)
        earlier = (each for each in self._diary.reports if each.worker is sent.worker and each.at_ms <= sent.at_ms)
        return any(self._sent(base).step_id in each.left for each in earlier)

    def _has_resumed_past(self, base: AppliedEffect, later: AppliedEffect) -> bool:
        """Whether a later agent made a call after the console had shown that an undo waits behind an incident."""
        first, sent = self._sent(base), self._sent(later)
        is_successor = first.worker.began_ms < sent.worker.began_ms
        was_waiting = self._diary.waiting_ms.get(first.step_id, math.inf) <= sent.at_ms
        return is_successor and was_waiting and self._was_held_up(base, sent.at_ms)

    def _was_interrupted_by_rollback(self, effect: AppliedEffect) -> bool:
        """Whether its agent made this call after another party's rollback had begun, and then stopped."""
        sent = self._sent(effect)
        is_last = not any(each.worker is sent.worker and each.at_ms > sent.at_ms for each in self._diary.sent.values())
        is_late = sent.at_ms + CLOCK_ERROR_MS >= self._diary.rollback_ms.get(sent.run, math.inf)
        is_unconfirmed = sent.worker.ending is None and sent.worker.may_have_succeeded
        has_stopped = sent.worker.ending is Ending.ROLLED_BACK or is_unconfirmed or sent.worker.has_left_open
        return is_last and is_late and has_stopped

    def _has_failed_too_late(self, worker: Worker) -> bool:
        """Whether the run had succeeded before the agent failed, so that guarantee 4 keeps it."""
        is_second = any(0 < each.reported_success_ms < worker.ended_ms for each in self._list_workers(worker.run))
        reports = (each for each in self._diary.incidents if each.kind == "failed_after_success")
        has_called = any(sent.worker is worker for sent in self._diary.announced.values())
        has_found_turn_ended = self._setup.keeps_turns and not has_called
        return is_second or has_found_turn_ended or worker.run in map(_run_of, reports)

    def _is_all_work_of_successors(self, worker: Worker) -> bool:
        """Whether the run had sent nothing when this agent ended, and an agent that began later has succeeded."""
        sent = (each for each in self._diary.sent.values() if worker.run in self._list_lineage(each.run))
        later = (each for each in self._list_workers(worker.run) if each.began_ms > worker.ended_ms)
        return all(each.at_ms > worker.ended_ms for each in sent) and any(map(self._was_confirmed, later))

    def _has_left_nothing_loose(self, worker: Worker) -> bool:
        """Whether another agent began before this one ended, and their interrupted turn has no unaccepted effect."""
        others = (each for each in self._diary.workers if each.workflow_id == worker.workflow_id)
        was_replaced = any(worker.began_ms < each.began_ms < worker.ended_ms for each in others)
        effects = (it for run, made in self._effects.items() if worker.run in self._list_lineage(run) for it in made)
        return was_replaced and self._diary.shown[worker.run].is_interrupted and not any(map(self._is_loose, effects))

    def _is_about_skipped_call(self, incident: Incident) -> bool:
        """Whether a job has gone on without this call's result, so that its own records would call it failed."""
        workers = (each for each in self._list_workers(_run_of(incident)) if each.reported_success_ms)
        is_skipped = any(incident.tool_name in each.unsure - each.results.keys() for each in workers)
        has_landed = any(each.tool == incident.tool_name for each in self._effects[_run_of(incident)])
        return incident.kind == "abandoned_call" and is_skipped and has_landed

    def _is_about_late_row(self, incident: Incident) -> bool:
        """Whether an incident names a tool whose row was committed after its call's undo, and has therefore stayed."""
        undone = self._list_doubted_rows(incident)
        return any(each.undone[0].at_ms < self._world.committed_ms.get(each.reference, 0) for each in undone)

    def _is_about_late_commit_report(self, incident: Incident) -> bool:
        """Whether an incident names a tool whose commit was reported, perhaps again, after its call's undo."""
        undone = self._list_doubted_rows(incident)
        return any(each.undone[0].at_ms < self._diary.commit_reported_ms.get(each.reference, 0) for each in undone)

    def _list_doubted_rows(self, incident: Incident) -> list[AppliedEffect]:
        """Return the undone effects of the tool whose rows, as an incident says, its undo may have missed."""
        if incident.kind != "contradiction" or incident.step_id:
            return []
        effects = self._effects.get(_run_of(incident), ())
        named = (each for each in effects if f"{each.tool} may have been undone before its" in incident.detail)
        return [each for each in named if each.undone and each.undone[0].key not in (BY_AGENT, LAPSED)]

    def _is_about_late_success(self, incident: Incident) -> bool:
        """Whether an incident doubts an undo that had worked before the call's agent came back with the result.

        A parent's incident counts if its child has such incidents, and no others.
        """
        if incident.kind == "child_waits":
            causes = self._list_incidents_of_child(incident)
            return bool(causes) and all(map(self._is_about_late_success, causes))
        if incident.kind != "undo_failed" or "its success was reported after its undo" not in incident.detail:
            return False
        of_run = self._effects.get(_run_of(incident), ())
        effects = [each for each in of_run if self._sent(each).step_id == incident.step_id]
        return bool(effects) and all(
            each.undone and each.undone[0].at_ms < self._sent(each).worker.ended_ms for each in effects
        )

    def _list_incidents_of_child(self, waiting: Incident) -> list[Incident]:
        """Return the open incidents of the child that a `child_waits` incident names."""
        named = (each for each in self._diary.open_at_rest if waiting.tool_name == f"workflow {each.workflow_id}")
        return [each for each in named if _run_of(waiting) in self._list_lineage(_run_of(each))[1:]]

    def _find_limit_of_run(self, run: RunId) -> Limit | None:
        kinds = ("start_gone", "child_gone", "stray") if self._setup.ledger_expires else ()
        expired = (each for each in self._diary.incidents if each.kind in kinds)
        offsets = {each.workflow_offset for each in expired if each.workflow_id == run[0]}
        # An orphan event names no run. A repeated start may have begun an empty run, which a rebuild then forgets.
        is_concerned = offsets & {run[1], -1} or (offsets and not self._effects.get(run))
        return Limit.EXPIRED if is_concerned else None


def _relies_on(worker: Worker, effect: AppliedEffect) -> bool:
    """Whether an agent has an effect's result, or was told that the service had accepted the same request."""
    is_promised = effect.tool in worker.unsure and effect.reference in worker.accepted_keys
    return is_promised or effect.id in worker.results.values()


def _called_after_takeover(replaced: Worker, attempt: str, successor: Worker) -> bool:
    """Whether an agent announced a call after its successor had taken over, and sent it."""
    return replaced.start_offset < successor.start_offset < replaced.call_offsets.get(attempt, -1)


def _run_of(incident: Incident) -> RunId:
    return incident.workflow_id, incident.workflow_offset

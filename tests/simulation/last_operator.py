"""The operator who comes when a run is at rest, and decides every open incident as its runbook says.

It looks only at the call that an incident names, and tells the truth about it. With that call's loss, it accepts the
other calls that the console lists. Any other effect therefore stays for the oracle to find. Its decisions are built by
the console's own code.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from random import Random

from tests.simulation.decoding import decoded, encoded
from tests.simulation.diary import Ending, RunId, Shown
from tests.simulation.external_services import AppliedEffect
from tests.simulation.ledger_history import Case
from tests.simulation.pipeline import Pipeline
from tests.simulation.reliance import list_bases
from tests.simulation.schedule import Process

from amends.console.decisions.incidents import IncidentDecision, Refused, build_resolutions
from amends.console.decisions.rollback import OperatorRequest, RollbackTarget, build_rollback_event
from amends.console.views.read_model import LatestByKey
from amends.console.views.steps import LedgerEntry
from amends.processors.aggregate.safeguards.reliance import list_kept_with
from amends.processors.engines.in_memory.engine import StoredRecord
from amends.schemas.commands import Incident, IncidentState, Phase
from amends.schemas.facts import Decision, LedgerEvent
from amends.schemas.keys import breaker_reset_key, forward_key
from amends.schemas.rules.incident_decisions import ACKNOWLEDGED, decision_names
from amends.schemas.rules.interrupted_turns import is_interrupted

DECISIONS_MAX = 60
TRIES_MAX = 3
"""The processor ignores the retry of an undo that lacks its arguments, and another decision is then needed.

The console also refuses for a while if the ledger has kept only a late duplicate of a call's start.
"""
WAITS_MS = 10_000
"""After this long, the requests that were in flight have arrived."""
CLOSE_BY_THEMSELVES = frozenset({"approval", "breaker_open", "child_waits", "paused", "start_gone"})
NEED_A_ROLLBACK = frozenset({"agent_failed", "agent_silent", "deadline_passed", "unfinished", "shared_work"})


class LastOperator(Process):
    """Args: `settle` runs the system for at least this many milliseconds, and returns whether it came to rest."""

    def __init__(
        self, pipeline: Pipeline, rng: Random, settle: Callable[[int], bool], *, breakers_lost_at_ms: int
    ) -> None:
        super().__init__("person", "erin")
        self._breakers_lost_at_ms = breakers_lost_at_ms  # in a rebuild that did not replay their failures
        self._pipeline = pipeline
        self._rng = rng
        self._settle = settle
        self._tries: Counter[tuple[str, int]] = Counter()
        self._retried: set[str] = set()

    def decide_all(self) -> bool:
        """Decide one incident at a time, and return whether the system has come to rest after each."""
        for _ in range(DECISIONS_MAX):
            if not self._list_undecided():
                return True
            if not self._settle(max(WAITS_MS, self._pipeline.outage_until_ms - self._pipeline.schedule.now_ms)):
                return False
            if undecided := self._list_undecided():
                self._decide(self._rng.choice(undecided))
                if not self._settle(WAITS_MS):
                    return False
        return True

    def _list_undecided(self) -> list[Incident]:
        incidents = read_open_incidents(self._pipeline)
        lost = [it for it in incidents if it.kind == "breaker_open" and it.opened_at_ms < self._breakers_lost_at_ms]
        waiting = (each for each in incidents if each.kind not in CLOSE_BY_THEMSELVES or each in lost)
        return [each for each in waiting if self._tries[each.incident_id, each.version] < TRIES_MAX]

    def _decide(self, incident: Incident) -> None:
        pipeline = self._pipeline
        self._tries[incident.incident_id, incident.version] += 1
        pipeline.schedule.log(self.name, f"looks at {incident.kind}: {incident.summary}")
        if incident.kind == "breaker_open":
            (retry,) = self._build(incident, Decision.RETRY)
            key = breaker_reset_key(incident.tool_name)
            for partition in range(pipeline.mix.partitions):
                pipeline.broker.append(pipeline.topics.ledger, key=key, value=encoded(retry), partition=partition)
            return
        effects = self._look_up(incident)
        for decision in () if incident.kind in NEED_A_ROLLBACK else self._list_truthful_decisions(incident, effects):
            if events := self._build(incident, decision):
                self._act(incident, decision, effects)
                for event in events:
                    self._write(event)
                return
        if not self._has_succeeded(incident) or incident.kind == "shared_work":  # it would hide a wrong success
            self._roll_back(incident)

    def _roll_back(self, incident: Incident) -> None:
        """Roll back a workflow that nobody will finish, or on whose incident the console accepts no true decision."""
        diary, run = self._pipeline.diary, (incident.workflow_id, incident.workflow_offset)
        diary.asked_to_undo.add(incident.workflow_id)
        diary.ordered_undone.add(run)
        request = OperatorRequest(self.name, "nobody will finish it")
        self._write(build_rollback_event(RollbackTarget(*run, None), request, self._pipeline.schedule.now_ms))

    def _look_up(self, incident: Incident) -> list[AppliedEffect]:
        """Return every effect that the incident's call has had. A duplicate's incident also names the equal calls."""
        world, diary = self._pipeline.world, self._pipeline.diary
        effects = [*world.effects, *world.first_tries.values()]
        if incident.kind != "duplicate_effect":
            return [each for each in effects if incident.step_id and each.reference == forward_key(incident.step_id)]
        run = incident.workflow_id, incident.workflow_offset
        dropped = {id for worker in diary.workers for id in worker.dropped - set(worker.results.values())}
        equal = (each for each in effects if each.tool == incident.tool_name and each.id not in dropped)
        return [each for each in equal if diary.find_sent(each.reference).run == run]

    def _list_truthful_decisions(self, incident: Incident, effects: list[AppliedEffect]) -> Iterator[Decision]:
        """Yield the decisions that would be true, of which the console may refuse some."""
        remaining = [each for each in effects if each.remains]
        if incident.kind == "unknown" and not effects:
            yield Decision.MARK_ABSENT
        elif incident.kind == "unknown" and remaining:
            yield Decision.PRESENT
        if not remaining:
            yield Decision.MARK_UNDONE
            yield Decision.PRESENT
            return
        if "retry" in decision_names(incident.kind) and incident.incident_id not in self._retried:
            self._retried.add(incident.incident_id)
            if incident.kind != "unknown" and self._rng.random() < 0.5:
                yield Decision.RETRY
        if self._list_revertible(incident, effects) and self._rng.random() < 0.7:
            yield Decision.MARK_UNDONE
        yield Decision.ACCEPT_LOSS

    def _list_revertible(self, incident: Incident, effects: list[AppliedEffect]) -> list[AppliedEffect]:
        """Return what to revert by hand. After a notice, that leaves out what a successful run may rely on."""
        diary = self._pipeline.diary
        remaining = [each for each in effects if each.remains]
        if any(each.undid >= 0 for each in remaining):  # a refund cannot be taken back
            return []
        run = incident.workflow_id, incident.workflow_offset
        if incident.kind not in ACKNOWLEDGED or not self._has_succeeded(incident):
            return remaining
        winners = (each for each in diary.workers if each.run == run and each.ending is Ending.SUCCEEDED)
        relied_on = {id for worker in winners for id in worker.results.values()}
        unwanted = [each for each in remaining if each.id not in relied_on]
        return unwanted[1:] if incident.kind == "duplicate_effect" and unwanted == remaining else unwanted

    def _has_succeeded(self, incident: Incident) -> bool:
        shown = read_statuses(self._pipeline).get((incident.workflow_id, incident.workflow_offset))
        return shown is not None and shown.phase is Phase.SUCCEEDED

    def _act(self, incident: Incident, decision: Decision, effects: list[AppliedEffect]) -> None:
        """Do at the service what the decision says."""
        pipeline = self._pipeline
        if decision is Decision.ACCEPT_LOSS:
            kept = [] if incident.kind in ACKNOWLEDGED else list_effects_kept_with(pipeline, incident)
            pipeline.diary.accepted.update(each.number for each in effects + kept if each.remains)
        elif decision is Decision.MARK_UNDONE:
            for effect in self._list_revertible(incident, effects):
                pipeline.schedule.log(self.name, f"reverts {effect} by hand")
                pipeline.world.undo_by_hand(pipeline.tools[effect.tool], effect, self.name, pipeline.schedule.now_ms)

    def _build(self, incident: Incident, decision: Decision) -> list[LedgerEvent]:
        pipeline = self._pipeline
        records = pipeline.broker.read(pipeline.topics.ledger, pipeline.partition_of(incident.workflow_id))
        own = (each for each in records if each.key == incident.workflow_id.encode())
        entries = [LedgerEntry(each.offset, each.appended_at_ms, decoded(each.value)) for each in own]
        shown = read_statuses(pipeline).get((incident.workflow_id, incident.workflow_offset))
        request = IncidentDecision(decision, self.name, "looked at the service")
        try:
            return build_resolutions(
                incident, request, phase=shown and shown.phase, entries=entries, unread=(), now_ms=0
            )
        except Refused as refusal:
            pipeline.schedule.log(self.name, f"may not decide {decision}: {refusal}")
            return []

    def _write(self, event: LedgerEvent) -> None:
        self._pipeline.write(self, event, lambda result: None)


def list_effects_kept_with(pipeline: Pipeline, incident: Incident) -> list[AppliedEffect]:
    """Return the effects of the other calls that the console names now, before an operator accepts a loss.

    The operator accepts only those on which the lost call does rely. If amends keeps any other, the oracle finds it.
    """
    if not pipeline.mix.finishes_calls:  # its runs have older rules
        return []
    number = pipeline.partition_of(incident.workflow_id)
    case = Case(pipeline.broker.whole(pipeline.topics.ledger, number), pipeline.config, set(), number)
    runs = (each for each in case.runs(incident.workflow_id) if each.header.started_offset == incident.workflow_offset)
    references = set()
    for run in runs:
        if (step := run.find(incident.step_id or "")) is not None:
            named = {each.step_id for each in list_kept_with(run, step)}
            references.update(map(forward_key, named & list_bases(case, pipeline.world, run, {step.step_id})))
    effects = (*pipeline.world.effects, *pipeline.world.first_tries.values())
    return [each for each in effects if each.reference in references and each.remains]


def read_open_incidents(pipeline: Pipeline) -> list[Incident]:
    """Return the open incidents of a console that has read every record, and note how a restarted one differs."""
    records = pipeline.list_records(pipeline.topics.incidents)
    complete = _list_open(records)
    compacted = _list_open({(each.partition, each.key): each for each in records}.values())
    for id in complete.keys() ^ compacted.keys():
        if (incident := complete.get(id) or compacted[id]) not in pipeline.diary.changed_by_compaction:
            pipeline.diary.changed_by_compaction.append(incident)
    return list(complete.values())


def _list_open(records: Iterable[StoredRecord]) -> dict[str, Incident]:
    table = LatestByKey(Incident)
    for record in sorted(records, key=lambda each: (each.partition, each.offset)):
        table.apply_record(record)
    return {each.incident_id: each for each in table.rows() if each.state is IncidentState.OPEN}


def read_rollback_times(pipeline: Pipeline) -> dict[RunId, int]:
    """Return when a status record first showed that each run is rolled back."""
    records = sorted(pipeline.list_records(pipeline.topics.workflows), key=lambda each: each.appended_at_ms)
    times: dict[RunId, int] = {}
    for record in records:
        if record.value and (status := decoded(record.value)).phase is Phase.TURNED:
            times.setdefault((status.workflow_id, status.workflow_offset), record.appended_at_ms)
    return times


def read_waiting_times(pipeline: Pipeline) -> dict[str, int]:
    """Return when a status record first showed that each step waits to be undone, in a run that goes on."""
    records = sorted(pipeline.list_records(pipeline.topics.workflows), key=lambda each: each.appended_at_ms)
    times: dict[str, int] = {}
    for record in records:
        if record.value and (status := decoded(record.value)).phase is Phase.RUNNING:
            for step in status.steps:
                if step.fate == "waits to be undone":
                    times.setdefault(step.step_id, record.appended_at_ms)
    return times


def read_statuses(pipeline: Pipeline) -> dict[RunId, Shown]:
    """Return each run as a console shows it that has read every status record."""
    statuses = (decoded(each.value) for each in pipeline.list_records(pipeline.topics.workflows) if each.value)
    ordered = sorted(statuses, key=lambda status: status.folded_to)
    return {
        (each.workflow_id, each.workflow_offset): Shown(each.phase, each.epoch, is_interrupted(each))
        for each in ordered
    }

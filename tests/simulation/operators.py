"""Simulated operators, and third parties who write to the same services as the agents."""

from __future__ import annotations

from collections import Counter
from functools import partial
from random import Random

from tests.simulation.agent_behaviour import AgentKnowledge
from tests.simulation.decoding import decoded
from tests.simulation.external_services import APPROVAL_MS, AppliedEffect
from tests.simulation.last_operator import list_effects_kept_with
from tests.simulation.pipeline import Pipeline
from tests.simulation.schedule import Process

from amends.console.decisions.rollback import UNDOABLE, OperatorRequest, build_rollback_event, target_from_status
from amends.console.views.read_model import LatestByKey, WorkflowFilter
from amends.processors.engines.in_memory.engine import StoredRecord
from amends.schemas.attributes.decisions import DESTROYED_NOTHING
from amends.schemas.commands import Incident, IncidentState, StatusRecord
from amends.schemas.facts import Decision, Party, Resolution, WorkflowEvent, WorkflowStatus
from amends.schemas.keys import forward_key
from amends.schemas.payload.codec import encode_payload
from amends.schemas.rules.approvals import APPROVAL_INCIDENT
from amends.schemas.rules.incident_decisions import decisions_for

DECIDES_AFTER_MS = 4_000
DECIDED_KINDS = frozenset(
    {"undo_failed", "irreversible", "unknown", "window_closed", "changed_since", "arguments_missing"}
)

EDITS_MAX = 20
"""For one incident. A refused edit raises the incident's version, which an operator would otherwise answer forever."""
EDITED_BY = "by"
"""The argument that names the operator who edited an undo. Services ignore it."""


class Operator(Process):
    """Checks the services and decides undo incidents correctly, though sometimes twice or too late.

    It acts `DECIDES_AFTER_MS` after an incident opens, when all requests in flight have arrived.
    """

    def __init__(self, pipeline: Pipeline, knowledge_by_id: dict[str, AgentKnowledge]) -> None:
        super().__init__("person", "alice")
        self._pipeline = pipeline
        self._knowledge_by_id = knowledge_by_id
        self._unanswered = 0
        self._edits = Counter()

    def is_busy(self) -> bool:
        """Whether a decision is still on its way to the ledger, which then lags behind the services' books."""
        return self._unanswered > 0

    def start(self) -> None:
        pipeline = self._pipeline
        pipeline.broker.listeners.setdefault(pipeline.topics.incidents, []).append(self._on_record)
        if pipeline.rng.random() < 0.6:
            workflow_id = pipeline.rng.choice(list(self._knowledge_by_id))
            pipeline.schedule.after(
                pipeline.rng.randint(10, pipeline.rng.choice((100, 250, 8_000))), lambda: self._ask(workflow_id)
            )

    def _ask(self, workflow_id: str) -> None:
        event = WorkflowEvent(
            workflow_id, 0, WorkflowStatus.ROLLBACK_REQUESTED, writer=Party.PERSON, by="alice", reason="wrong order"
        )
        if self._knowledge_by_id[workflow_id].processes:
            self._pipeline.diary.asked_to_undo.add(workflow_id)
            self._pipeline.write(self, event, lambda result: None)

    def _on_record(self, record: StoredRecord) -> None:
        incident = decoded(record.value)
        assert isinstance(incident, Incident)
        if incident.state is IncidentState.OPEN and incident.step_id is not None and incident.kind in DECIDED_KINDS:
            self._pipeline.schedule.after(DECIDES_AFTER_MS, lambda: self._decide(incident), self)

    def _decide(self, incident: Incident) -> None:
        pipeline, rng = self._pipeline, self._pipeline.rng
        in_flight_ms = pipeline.slow_service.busy_until_ms - pipeline.schedule.now_ms
        if in_flight_ms > 0:
            pipeline.schedule.after(in_flight_ms, lambda: self._decide(incident), self)
            return
        assert incident.step_id is not None
        reference = forward_key(incident.step_id)
        effects = (*pipeline.world.effects, *pipeline.world.first_tries.values())
        there = [each for each in effects if each.reference == reference and each.remains]
        if there and incident.kind == "undo_failed":
            decision = rng.choice((Decision.RETRY, Decision.RETRY, Decision.ACCEPT_LOSS))
        elif there and incident.kind == "irreversible" and rng.random() < 0.5 and there[-1].undid < 0:
            self._revert(there)
            decision = Decision.MARK_UNDONE
        elif there:
            decision = Decision.ACCEPT_LOSS
        else:
            decision = Decision.MARK_UNDONE
        arguments = self._edited(incident, there)
        if arguments is not None:
            decision = Decision.EDIT_ARGS
        is_harmless = False
        if decision is Decision.ACCEPT_LOSS:
            kept = list_effects_kept_with(pipeline, incident)
            is_harmless = bool(kept) and rng.random() < 0.3
            pipeline.diary.accepted.update(each.number for each in (there if is_harmless else there + kept))
        event = Resolution(
            incident.workflow_id,
            decision,
            Party.PERSON,
            "alice",
            step_id=incident.step_id,
            workflow_offset=incident.workflow_offset,
            version=incident.version,
            reason="looked at the remote",
            undo_arguments=arguments,
            attributes={DESTROYED_NOTHING: "true"} if is_harmless else {},
        )
        for _ in range(rng.choice((1, 1, 2))):  # a second click
            self._unanswered += 1
            pipeline.write(self, event, self._on_written)

    def _on_written(self, result: StoredRecord | bool) -> None:
        self._unanswered -= 1

    def _revert(self, there: list[AppliedEffect]) -> None:
        """Revert a call's latest effect by hand, and also the effect of its client's hidden first try.

        Any other duplicate stays for the oracle to find, because this incident does not report it.
        """
        pipeline = self._pipeline
        hidden = [each for each in there if each is pipeline.world.first_tries.get(each.reference)]
        ordinary = [each for each in there if each not in hidden]
        for effect in (*ordinary[-1:], *hidden):
            pipeline.world.undo_by_hand(pipeline.tools[effect.tool], effect, self.name, pipeline.schedule.now_ms)

    def _edited(self, incident: Incident, there: list[AppliedEffect]) -> bytes | None:
        """Sometimes return different undo arguments that refer to the same effect.

        This uses its own random stream, so that it does not shift the rest of the run.
        """
        tool = self._pipeline.tools.get(incident.tool_name)
        takes = Decision.EDIT_ARGS in decisions_for(incident.kind)
        if not there or not takes or tool is None or tool.kind.compares:
            return None
        rng = Random(f"{incident.incident_id} {incident.version} {self._pipeline.schedule.now_ms}")
        if rng.random() >= self._pipeline.mix.edits or self._edits[incident.incident_id] >= EDITS_MAX:
            return None
        self._edits[incident.incident_id] += 1
        meant = {"subject": there[-1].subject} if tool.kind.from_input else {"number": there[-1].number}
        return encode_payload(meant | {EDITED_BY: "alice", "at": self._pipeline.schedule.now_ms})


class ConcurrentWriter:
    """A third party that occasionally overwrites values that agents have set."""

    def __init__(self, pipeline: Pipeline, rate: float) -> None:
        self._pipeline = pipeline
        self._rate = rate
        self._count = 0

    def start(self) -> None:
        self._pipeline.world.on_set = self._seen

    def _seen(self, register: str) -> None:
        pipeline = self._pipeline
        if not pipeline.faults_stopped and pipeline.rng.random() < self._rate:
            delay_ms = pipeline.rng.choice((1, 10, 100, 1_000, 5_000))
            pipeline.schedule.after(delay_ms, lambda: self._set(register))

    def _set(self, register: str) -> None:
        self._count += 1
        self._pipeline.world.write_other(register, f"theirs-{self._count}", self._pipeline.schedule.now_ms)
        self._pipeline.schedule.log("other writer", f"sets {register}")


class Approver(Process):
    """An operator who grants or denies approvals promptly, too late or never, and sometimes twice."""

    def __init__(self, pipeline: Pipeline, rng: Random) -> None:
        super().__init__("person", "bob")
        self._pipeline = pipeline
        self._rng = rng

    def start(self) -> None:
        pipeline = self._pipeline
        pipeline.broker.listeners.setdefault(pipeline.topics.incidents, []).append(self._on_record)

    def _on_record(self, record: StoredRecord) -> None:
        incident = decoded(record.value)
        assert isinstance(incident, Incident)
        if incident.state is IncidentState.OPEN and incident.kind == APPROVAL_INCIDENT:
            after_ms = self._rng.choice((10, 500, 500, 3_000, APPROVAL_MS - 200, APPROVAL_MS + 500))
            self._pipeline.schedule.after(after_ms, lambda: self._decide(incident), self)

    def _decide(self, incident: Incident) -> None:
        rng, asked, now_ms = self._rng, incident.attributes, self._pipeline.schedule.now_ms
        approves = rng.random() < self._pipeline.mix.approvals
        if not approves and rng.random() < 0.3:
            return
        if approves:
            self._pipeline.diary.approved_ms.setdefault(incident.step_id, now_ms)
        event = Resolution(
            incident.workflow_id,
            Decision.APPROVE if approves else Decision.REJECT,
            Party.PERSON,
            "bob",
            step_id=incident.step_id,
            workflow_offset=incident.workflow_offset,
            version=int(asked["version"]),
            step_epoch=int(asked["epoch"]),
            argument_digest=asked["argument_digest"],
            expires_at_ms=now_ms + rng.choice((100, 2_000, 20_000)),
            reason="looked at it",
        )
        for _ in range(rng.choice((1, 1, 2))):
            self._pipeline.write(self, event, lambda result: None)


class BulkRollbackOperator(Process):
    """An operator who rolls back all workflows of one or all agents, including finished ones, as `amends contain` does.

    It also targets finished child workflows, which an operator can do by id.
    """

    def __init__(self, pipeline: Pipeline, rng: Random) -> None:
        super().__init__("person", "carol")
        self._pipeline = pipeline
        self._rng = rng
        self._unanswered = 0

    def is_busy(self) -> bool:
        """Whether a request is still on its way to the ledger, as during an outage."""
        return self._unanswered > 0

    def start(self, times: int) -> None:
        for _ in range(times):
            self._pipeline.schedule.after(self._rng.choice((200, 3_000, 12_000, 30_000)), self._roll_back_all, self)

    def _roll_back_all(self) -> None:
        pipeline, table = self._pipeline, LatestByKey(StatusRecord)
        for number in range(pipeline.mix.partitions):
            for record in pipeline.broker.read(pipeline.topics.workflows, number):
                table.apply_record(record)
        rows = sorted(table.rows(), key=lambda row: row.workflow_id)
        if not rows:
            return
        agent = self._rng.choice((None, *(row.agent_id for row in rows)))
        since_ms = self._rng.choice((None, None, pipeline.schedule.now_ms - 5_000))
        wanted = WorkflowFilter(UNDOABLE, agent, self._rng.random() < 0.2, started_since_ms=since_ms)
        request = OperatorRequest("carol", "a bad agent")
        for row in filter(wanted.wants, rows):
            pipeline.diary.asked_to_undo.add(row.workflow_id)
            pipeline.diary.ordered_undone.add((row.workflow_id, row.workflow_offset))
            self._ask(build_rollback_event(target_from_status(row), request, pipeline.schedule.now_ms))

    def _ask(self, event: WorkflowEvent) -> None:
        """Write the request, and retry until it is acknowledged."""
        self._unanswered += 1
        self._pipeline.write(self, event, partial(self._on_written, event))

    def _on_written(self, event: WorkflowEvent, result: StoredRecord | bool) -> None:
        self._unanswered -= 1
        if not isinstance(result, StoredRecord):
            self._ask(event)

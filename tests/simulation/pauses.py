"""An operator who pauses, resumes and hurries undos, and the check that no undo starts during a pause."""

from __future__ import annotations

from collections.abc import Set
from random import Random

from tests.simulation.decoding import decoded, encoded
from tests.simulation.pipeline import Pipeline
from tests.simulation.schedule import Process
from tests.simulation.violation import Violation

from amends.processors.engines.in_memory.engine import StoredRecord
from amends.schemas.attributes.lanes import WITHDRAWN
from amends.schemas.facts import Resolution, Timeout, TimeoutKind, UndoEvent, UndoStatus
from amends.schemas.rules import operator_actions as actions
from amends.schemas.rules.operator_actions import Target


class PausingOperator(Process):
    """Pauses a tool or lane for a while, sometimes twice, and presses "retry now" and "redrive" after failures."""

    def __init__(self, pipeline: Pipeline, rng: Random) -> None:
        super().__init__("person", "dave")
        self._pipeline = pipeline
        self._rng = rng
        self._lane = min(pipeline.config.lanes)
        self._decision_fields = {"by": "dave", "reason": "an outage", "now_ms": 0}
        self._delayed = 0

    def is_busy(self) -> bool:
        """Whether a decision, such as the resume that ends a pause, is waiting for the end of a ledger outage."""
        return self._delayed > 0

    def start(self) -> None:
        pipeline, rng = self._pipeline, self._rng
        pipeline.broker.listeners.setdefault(pipeline.topics.ledger, []).append(self._on_record)
        target = rng.choice((Target("lane", self._lane), Target("tool", rng.choice(sorted(pipeline.tools)))))
        at_ms = 0
        for version in range(0, 2 * rng.choice((1, 1, 2)), 2):
            at_ms += rng.choice((1, 100, 300, 3_000))
            self._write(at_ms, actions.build_pause(target, version, **self._decision_fields))
            at_ms += rng.choice((50, 2_000, 10_000))
            self._write(at_ms, actions.build_resume(target, version + 1, **self._decision_fields))

    def _on_record(self, record: StoredRecord) -> None:
        event = decoded(record.value)
        if isinstance(event, UndoEvent) and event.status in (UndoStatus.FAILED, UndoStatus.UNKNOWN):
            named = event.workflow_id, event.workflow_offset, event.step_id, event.generation, event.attempt + 1
            self._write(self._rng.choice((1, 20, 500)), actions.build_retry_now(*named, **self._decision_fields))
            if self._rng.random() < 0.2:
                self._write(1, actions.build_lane_redrive(self._lane, **self._decision_fields))

    def _write(self, after_ms: int, event: Resolution) -> None:
        pipeline = self._pipeline

        def append_after_outage() -> None:
            self._delayed -= 1
            append()

        def append() -> None:
            if pipeline.schedule.now_ms < pipeline.outage_until_ms:
                self._delayed += 1
                pipeline.schedule.after(pipeline.outage_until_ms - pipeline.schedule.now_ms + 1, append_after_outage)
                return
            pipeline.schedule.log(self.name, f"decides {event.attributes}")
            for key, partition in actions.destinations(event, pipeline.mix.partitions):
                number = pipeline.partition_of(event.workflow_id) if partition is None else partition
                pipeline.broker.append(pipeline.topics.ledger, key=key, value=encoded(event), partition=number)

        # A rebuild takes a stale pause for a new one if the resume between them has just expired. Only the simulated
        # retention of seconds makes that likely.
        stale_ms = 5 if pipeline.mix.retention_ms and actions.action_of(event) is actions.Action.PAUSE else 4_000
        for again_ms in self._rng.choice(((0,), (0, 5), (0, stale_ms))):  # a second click, or a stale page
            pipeline.schedule.after(after_ms + again_ms, append)


def check_pauses(ledger: list[StoredRecord], reached: Set[tuple[str, str]]) -> list[Violation]:
    """An undo that starts during a pause reaches its service only if it overtook the withdrawal of its command."""
    events = [(record.offset, decoded(record.value)) for record in ledger]
    versions: dict[Target, int] = {}
    since: dict[Target, int] = {}
    seen: set[tuple[str, str]] = set()
    violations = []
    for offset, event in events:
        if isinstance(event, Resolution) and (target := actions.target_of(event)) and event.version:
            if event.version > versions.get(target, 0):
                versions[target], since[target] = event.version, offset
        elif isinstance(event, UndoEvent) and event.status is UndoStatus.STARTED:
            paused = [t for t, v in versions.items() if v % 2 and (t.kind == "lane" or t.name == event.tool_name)]
            delivery = event.owner, event.step_id
            is_first = delivery not in seen  # a record can be in the ledger twice
            seen.add(delivery)
            if not paused or not is_first or delivery not in reached:
                continue
            withdrawn = (at for at, each in events if _withdraws(each, event.step_id) and at > since[paused[0]])
            if next(withdrawn, -1) < offset:
                violations.append(Violation(6, f"the undo of {event.step_id} ran at {offset}, during a pause"))
    return violations


def _withdraws(event: object, step_id: str) -> bool:
    is_for_undo = isinstance(event, Timeout) and event.kind is TimeoutKind.WINDOW  # the other kind is for a re-send
    return is_for_undo and WITHDRAWN in event.attributes and event.step_id == step_id

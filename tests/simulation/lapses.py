"""Effects that vanish between the tries of a job: rows that are rolled back, and holds that lapse."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from types import SimpleNamespace
from typing import Any

from tests.simulation.decoding import decoded
from tests.simulation.diary import Worker
from tests.simulation.external_services import KEY, LAPSED, NATURAL, SETTLE_MS, AppliedUndo, Tool
from tests.simulation.pipeline import Pipeline
from tests.simulation.scripts import Script

from amends.producers.execution.scope import Scope
from amends.schemas.attributes.jobs import COMMITTED
from amends.schemas.facts import WorkflowEvent
from amends.schemas.keys import forward_key
from amends.tools import StillThere, Undone


class Transaction:
    """A job's database transaction, in which each keyed tool writes a row. A kill rolls it back without a word."""

    def __init__(self, pipeline: Pipeline, scope: Scope, worker: Worker) -> None:
        self._pipeline = pipeline
        self._scope = scope
        self._worker = worker
        self._rows: list[tuple[str, str, Callable[[bool], None]]] = []

    def has_row(self, tool: Tool) -> bool:
        is_used = self._pipeline.mix.has_transactions and self._scope.config.retry_within_ms
        return bool(is_used) and tool.kind.call is KEY and tool.kind.key_ttl_ms is None

    def write_row(self, tool: Tool, step_id: str) -> None:
        if self.has_row(tool):
            self._rows.append((tool.name, forward_key(step_id), self._scope.events.begin_write(step_id)))

    def commit_sometimes(self) -> None:
        if self._rows and self._pipeline.rng.random() < 0.3:
            self.end(is_committed=True)

    def end(self, *, is_committed: bool) -> None:
        rows, self._rows = self._rows, []
        for tool_name, key, end in rows:
            if is_committed:
                self._pipeline.world.rows.add((self._worker.workflow_id, tool_name))
                self._pipeline.world.committed_ms[key] = self._pipeline.schedule.now_ms
            end(is_committed)


def read_commit_report_times(pipeline: Pipeline) -> dict[str, int]:
    """Return, by call key, when the last copy of the report of a commit reached the ledger."""
    times: dict[str, int] = {}
    for record in pipeline.list_records(pipeline.topics.ledger) if pipeline.world.committed_ms else ():
        event = record.value and decoded(record.value)
        if isinstance(event, WorkflowEvent) and COMMITTED in event.attributes:
            times[forward_key(event.attributes[COMMITTED])] = record.appended_at_ms
    return times


def build_verify(pipeline: Pipeline, tool: Tool) -> Any:
    """Return the verify handler that a worker has, in a run whose effects may lapse."""
    if not (pipeline.mix.lapses and tool.kind.verify):
        return None

    def call(arguments: dict[str, object], **_: object) -> Undone | StillThere:
        lag_ms = SETTLE_MS // 2 if tool.kind.lags else 0
        return Undone() if pipeline.world.is_gone(tool, arguments, pipeline.schedule.now_ms - lag_ms) else StillThere()

    return SimpleNamespace(tool_name=tool.name, takes_key=False, is_ready_made=False, call=call)


def let_effect_lapse(pipeline: Pipeline, script: Script, agents: Sequence[Any]) -> None:
    """Before a retry, let a service drop the effect of the job's last call, as it drops a hold.

    A later call may have used an effect up, so amends does not check it then. Only an undo that can be repeated allows
    for a lapse, and only a job that gives up at a failed call would notice one.
    """
    earlier = [each for each in agents if each.script.workflow_id == script.workflow_id]
    is_plain = script.on_failure == "fail" and not (script.savepoints or script.parallel or script.own_undos)
    if not (pipeline.mix.lapses and earlier and is_plain) or any(each.alive and not each.over for each in earlier):
        return
    worker = earlier[-1].worker
    calls = [key for key, sent in pipeline.diary.announced.items() if sent.run == worker.run]
    effect = next((each for each in reversed(pipeline.world.effects) if [each.reference] == calls[-1:]), None)
    if effect is None or not effect.remains or worker.results.get(effect.tool) != effect.id or not worker.ended_ms:
        return
    kind = pipeline.tools[effect.tool].kind
    can_lapse = kind.verify and kind.undo is NATURAL and effect.tool not in worker.row_writers
    is_over = any(each.worker.reported_success_ms for each in earlier)
    if can_lapse and not is_over and pipeline.happens(pipeline.mix.lapses):
        effect.undone.append(AppliedUndo(pipeline.schedule.now_ms - SETTLE_MS, LAPSED, LAPSED))
        pipeline.schedule.log("service", f"lets effect {effect.number} lapse")

"""An application whose users take finished work back with the real `Undoing` flow, and type on meanwhile.

Its lookups go through the ledger to the simulated processors. `undo_requests.py` judges the results.
"""

from __future__ import annotations

import json
from collections import deque
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from functools import partial
from random import Random
from typing import Any

from tests.simulation import diary
from tests.simulation.agents import AgentProcess, LedgerReader, as_write
from tests.simulation.decoding import decoded
from tests.simulation.pipeline import Pipeline
from tests.simulation.scripts import Script

from amends.processors.engines.in_memory.engine import StoredRecord
from amends.producers.execution import clock
from amends.producers.execution.task_lookup import _read_index
from amends.producers.model.effects import Acknowledged, ReadClock, ReadHistory, ReadLastStatus, WriteEvent
from amends.producers.model.error_messages import ROLLBACK_PHASES
from amends.producers.undoing.exchange import AwaitRecord
from amends.producers.undoing.flow import Undoing, receipt_flow
from amends.producers.undoing.receipts import Receipt
from amends.producers.undoing.turns import Flow, ListThread, LookUp
from amends.producers.undoing.work import Request, Work
from amends.schemas.attributes.calls import UNDO_ABANDONED
from amends.schemas.attributes.chats import THREAD
from amends.schemas.attributes.undo_requests import UNDO_REQUEST
from amends.schemas.commands import Phase, StatusRecord
from amends.schemas.facts import StepEvent, WorkflowEvent, WorkflowStatus
from amends.schemas.keys import digest
from amends.schemas.rules import undo_requests as rules
from amends.schemas.rules.lookups import Lookup
from amends.schemas.rules.threads import ThreadHistory
from amends.tools.errors import LedgerUnavailable, LedgerUncertain

CLIENTS_MAX = 12


@dataclass(slots=True)
class Click:
    """One call of `undo`. It has no receipt if it raised, or if its process was killed."""

    work: Work
    began_ms: int
    overwritten: set[int]  # the effects that another writer had overwritten before the click
    receipt: Receipt | None = None


class Client(LedgerReader):
    """A process of the application that runs one flow. Faults hit it as they hit agents."""

    def __init__(self, pipeline: Pipeline, name: str) -> None:
        super().__init__(pipeline, name)
        self._listen()

    def run(self, flow: Flow[None]) -> None:
        self._run(self._drive(flow))

    def _drive(self, flow: Flow[None]) -> Flow[None]:
        result = None
        with suppress(StopIteration, LedgerUnavailable, LedgerUncertain):
            while True:
                result = yield from self._perform(flow.send(result))
        self.over = True

    def _perform(self, effect: object) -> Flow[Any]:
        match effect:
            case LookUp(id):
                answer = yield from self._ask(id, "")
                return answer.value and decoded(answer.value)
            case ListThread(key):  # No simulated thread outgrows its index.
                return (yield from self._perform(Lookup("", 0, "", key))), ThreadHistory()
            case Lookup(workflow_id=joining, thread=key):
                tasks = _read_index([(yield from self._ask(joining, key))])
                for id, status in tasks.items():
                    tasks[id] = status or (yield from self._perform(LookUp(id)))
                return list(filter(None, tasks.values()))
            case ReadLastStatus(id):
                return self.last_status(id)
            case ReadHistory(first, last, id):
                return self.history(id, first, last)
            case WriteEvent(event):
                self._heard.setdefault(event.workflow_id.encode(), deque())
                return as_write((yield partial(self._pipeline.write, self, event)))
            case AwaitRecord(id, within_ms):
                record = yield partial(self._await, id.encode(), within_ms)
                return record and record.value and decoded(record.value)
        assert isinstance(effect, ReadClock), effect
        return clock.now()


class Application:
    """Starts clicks when a workflow comes to rest, and their rivals when an undo is announced."""

    def __init__(
        self,
        pipeline: Pipeline,
        scripts: Sequence[Script],
        resume: Callable[[Script], None],
        agents: Sequence[AgentProcess],
    ) -> None:
        self.clicks: dict[str, Click] = {}  # by the `by` of their events
        self.relied_on: list[tuple[StatusRecord, str, int]] = []  # a turn, the one that builds on it, and until when
        self._pipeline = pipeline
        self._scripts = {script.workflow_id: script for script in scripts}
        self._resume = resume
        self._agents = agents
        self._rng = Random()
        self._clients: list[Client] = []
        self._seen: set[tuple[object, ...]] = set()

    def start(self) -> None:
        pipeline = self._pipeline
        self._rng.seed(pipeline.rng.random())
        pipeline.broker.listeners.setdefault(pipeline.topics.workflows, []).append(self._on_status)

    def is_busy(self) -> bool:
        return any(client.alive and not client.over for client in self._clients)

    def _on_status(self, record: StoredRecord) -> None:
        rng, task = self._rng, record.value and decoded(record.value)
        if not task or task.workflow_id not in self._scripts:
            return
        offer = rules.read_offer(task)
        is_announced = bool(offer and offer.intent)
        state = task.workflow_id, task.workflow_offset, task.phase, bool(offer), is_announced
        if state in self._seen:
            return
        self._seen.add(state)
        script = self._scripts[task.workflow_id]
        if is_announced:
            self._maybe(0.3, self._click, task, 0)
            self._maybe(0.3, self._send_message, task, 0)
            if script.pauses and rng.random() < 0.6:
                self._pipeline.schedule.after(rng.randint(0, 30), partial(self._resume, script))
        elif self._pipeline.mix.dying_callers:  # an earlier click would find the other turns running
            if offer and task.phase not in ROLLBACK_PHASES:
                for after_ms in (1_900, 6_000, 14_000):
                    self._maybe(0.7, self._click, task, after_ms)
        elif task.phase is Phase.SUCCEEDED or (offer and task.phase is Phase.RUNNING):
            after_ms = rng.choice((0, 200, 1_900, 6_000))
            self._maybe(0.8, self._click, task, after_ms)
            self._maybe(0.3, self._send_message, task, after_ms)
            self._maybe(0.4, self._confirm_blindly, task, rng.choice((after_ms, 3_000)))
            self._maybe(0.4, self._click, task, after_ms + 8_000)
        elif self._pipeline.mix.thread:
            self._maybe(0.1, self._click, task, 0)
            if self._pipeline.mix.undoes_silent_turns and task.phase is Phase.RUNNING:
                self._maybe(0.6, self._kill_and_click, task, rng.choice((20, 50, 200)))
                self._maybe(0.8, self._click_if_running, task, 700)
        else:  # a job can be undone while it runs
            self._maybe(0.3, self._click, task, rng.choice((0, 50, 200, 1_900)))

    def _maybe(self, rate: float, flow: Callable[..., Flow[None]], task: StatusRecord, after_ms: int) -> None:
        if self._rng.random() < rate and len(self._clients) < CLIENTS_MAX:
            client = Client(self._pipeline, f"app-{len(self._clients)}")
            self._clients.append(client)
            after_ms += self._rng.randint(0, 30)
            self._pipeline.schedule.after(after_ms, partial(client.run, flow(client.name, task)))

    def _click(self, name: str, task: StatusRecord) -> Flow[None]:
        pipeline, rng, world = self._pipeline, self._rng, self._pipeline.world
        request = Request(
            task.workflow_id,
            pipeline.mix.thread,
            later=rng.random() < (0.9 if pipeline.mix.dying_callers else 0.5),
            again=rng.random() < 0.3,
            run=digest(task.scope.encode())[:8],
            by=name,
            within_ms=rng.choice((300, 10_000, 10_000)),
        )
        work = Work(request._replace(keep_later=pipeline.mix.keeps_later_turns and not request.later))
        overwritten = {it.number for it in world.effects if world.read(it.register).startswith("theirs")}
        click = self.clicks[f"application:{name}"] = Click(work, clock.wall_ms(), overwritten)
        pipeline.schedule.log(name, f"asks to undo {task.workflow_id}")
        pipeline.diary.asked_to_undo.update(
            self._scripts if request.later and pipeline.mix.thread else [task.workflow_id]
        )
        steps = Undoing(work, clock.elapsed_ms()).run()
        if pipeline.mix.dying_callers and rng.random() < pipeline.mix.dying_callers:
            steps = _die_in(steps, rng)
        click.receipt = yield from receipt_flow(work, steps)
        if click.receipt.is_undone:
            runs = frozenset((each.workflow_id, each.workflow_offset) for each in (work.own, *work.tasks))
            pipeline.diary.receipts.append(diary.Receipt(runs, click.began_ms, clock.wall_ms()))
        pipeline.schedule.log(name, f"is told: {click.receipt}")

    def _kill_and_click(self, name: str, task: StatusRecord) -> Flow[None]:
        """Kill a turn's agent before the click, because a random kill seldom leaves time for one within the lease."""
        for agent in self._agents:
            if agent.script.workflow_id == task.workflow_id and agent.alive and not agent.over:
                self._pipeline.schedule.log(agent.name, "is killed")
                self._pipeline.schedule.kill(agent)
        yield from self._click_if_running(name, task)

    def _click_if_running(self, name: str, task: StatusRecord) -> Flow[None]:
        """Undo a turn that takes long, because its agent is killed, frozen or in a slow call."""
        latest = yield ReadLastStatus(task.workflow_id)
        if latest and latest.phase is Phase.RUNNING and not rules.read_offer(latest):
            yield from self._click(name, task)

    def _send_message(self, name: str, task: StatusRecord) -> Flow[None]:
        """Begin a turn as `protect` does: join the thread, withdraw an intent, and rely on what is not being undone."""
        if not (thread := self._pipeline.mix.thread):
            return
        yield AwaitRecord("", 2 * self._pipeline.mix.jitter_ms)  # turns are ordered by their append times
        attributes = {THREAD: thread, UNDO_ABANDONED: "true"}
        yield from _write(WorkflowEvent(name, 0, WorkflowStatus.STARTED, lease_ms=90_000, attributes=attributes))
        listed = yield Lookup(name, 0, "", thread)
        found = next((it for it in listed if it.workflow_id == task.workflow_id), None)
        if found and (offer := rules.read_offer(found)) and offer.intent:
            yield from _write(rules.build_request(found, rules.WITHDRAW, clock.wall_ms()))
            found = yield LookUp(task.workflow_id)
        yield AwaitRecord("", self._rng.choice((10, 500, 3_000)))
        if found and found.phase not in ROLLBACK_PHASES and found.workflow_offset == task.workflow_offset:
            self.relied_on.append((found, name, clock.wall_ms()))
        yield from _write(WorkflowEvent(name, 0, WorkflowStatus.SUCCEEDED))

    def _confirm_blindly(self, name: str, task: StatusRecord) -> Flow[None]:
        """Act as a faulty client, which has every call checked and then confirms, whatever the offer says."""
        history = yield ReadHistory(task.workflow_offset, task.folded_to, task.workflow_id)
        checks = json.dumps({event.step_id: "" for _, event in history if isinstance(event, StepEvent)})
        self._pipeline.diary.asked_to_undo.add(task.workflow_id)
        request = partial(rules.build_request, task, now_ms=clock.wall_ms())
        offset = yield from _write(request(rules.INTEND, checks=checks))
        yield AwaitRecord("", self._rng.choice((1, 200, 2_500)))
        if self._rng.random() < 0.5:
            yield from _write(request(rules.WITHDRAW))
        yield from _write(replace(request(rules.CONFIRM, intent_offset=str(offset)), by=name))


def _die_in(steps: Flow[None], rng: Random) -> Flow[None]:
    """End a flow after any of its operations, and most often after a confirmation."""
    result = None
    with suppress(StopIteration):
        while True:
            effect = steps.send(result)
            result = yield effect
            match effect:
                case WriteEvent(event) if event.attributes[UNDO_REQUEST] == rules.CONFIRM:
                    rate = 0.5
                case _:
                    rate = 0.01
            if rng.random() < rate:
                raise LedgerUnavailable("its process has died")


def _write(event: WorkflowEvent) -> Flow[int]:
    if not isinstance(write := (yield WriteEvent(event)), Acknowledged):
        raise LedgerUncertain("no acknowledgement")
    return write.offset

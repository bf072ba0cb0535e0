"""How a worker runs one delivery, without and with amends. Both make the same calls and retries."""

from __future__ import annotations

import itertools
from collections.abc import Callable
from contextlib import suppress
from functools import partial

import httpx

from amends.integrations import answering
from amends.integrations.tool_loop import Task, protect
from amends.producers import workflow
from amends.tools import AlreadyEnded, AmendsError
from bench.fleet.application import Tools
from bench.fleet.delivery import Delivery, RunError
from bench.fleet.scenario import Action, Job, Mishap
from bench.fleet.world import World

THINKING_MS = 2_000
RETRY_DELAYS_MS = (1_000, 4_000)


class Worker:
    def __init__(self, tools: Tools) -> None:
        self._tools = tools

    def run(self, delivery: Delivery) -> None:
        _perform(delivery, self._call)

    def _call(self, job: Job, action: Action) -> bool:
        try:
            self._tools[action](job.id)
        except (httpx.HTTPError, AmendsError):
            return False
        return True


class ProtectedWorker(Worker):
    def __init__(self, tools: Tools) -> None:
        super().__init__(tools)
        self._chat = protect({each.value: tool for each, tool in tools.items()}, chat=True, unclassified="allow")
        self._call_ids = itertools.count()

    def run(self, delivery: Delivery) -> None:
        job = delivery.job
        if job.is_chat:
            with answering(job.id), self._chat.task(thread=job.id) as task:
                _perform(delivery, partial(self._call_as_model, task))
                task.finish("It is done.")
        else:
            with suppress(AlreadyEnded), workflow(job.id, on_existing="retry"):
                super().run(delivery)

    def _call_as_model(self, task: Task, job: Job, action: Action) -> bool:
        [result] = task.call_tools([(action.value, {"job": job.id}, f"call_{next(self._call_ids)}")])
        return not result.is_error


def _perform(delivery: Delivery, call: Callable[[Job, Action], bool]) -> None:
    for action in delivery.job.actions:
        _think(delivery, action)
        delays_ms = list(RETRY_DELAYS_MS)
        while not call(delivery.job, action):
            if not delays_ms:
                raise RunError(f"every try of {action} has failed")
            World.current.timeline.sleep(delays_ms.pop(0))
        World.current.let_colleague_edit(delivery.job, action)
    _think(delivery, None)


def _think(delivery: Delivery, next_action: Action | None) -> None:
    World.current.timeline.sleep(THINKING_MS)
    delivery.risk(Mishap.FAILURE, next_action)
    delivery.risk(Mishap.KILL_BETWEEN_CALLS, next_action)

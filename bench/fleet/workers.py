"""How a worker runs one delivery, without and with amends. Both make the same calls and retries."""

from __future__ import annotations

import itertools
from collections.abc import Callable
from dataclasses import replace
from functools import partial
from typing import Literal

import httpx

from amends.integrations import answering
from amends.integrations.tool_loop import Task, protect
from amends.producers import once, undo, workflow
from amends.tools import AlreadyEnded, AmendsError
from bench.fleet.application import Tools
from bench.fleet.delivery import Delivery, FinalError, RunError
from bench.fleet.scenario import WITH_OFFER, Action, Job, Mishap
from bench.fleet.world import World

THINKING_MS = 2_000
RETRY_DELAYS_MS = (1_000, 4_000)
REMEMBER_FOR = "14d"
SOLD_OUT = "422 Unprocessable"  # a model sees only the text of an error


class Worker:
    def __init__(self, tools: Tools) -> None:
        self._tools = tools

    def run(self, delivery: Delivery) -> None:
        _perform(delivery, self._call)

    def reject(self, job: Job) -> None:
        """Take a finished job back. Retries alone cannot."""

    def _call(self, delivery: Delivery, action: Action) -> str | None:
        """Call a tool, and return its error, if any."""
        try:
            self._tools[action](**_build_arguments(delivery, action))
        except (httpx.HTTPError, AmendsError) as error:
            return str(error)
        return None


class ProtectedWorker(Worker):
    def __init__(self, tools: Tools, retry_within: str | None) -> None:
        super().__init__(tools)
        self._retry_within = retry_within
        chat: Literal["keep", True] = "keep" if retry_within else True
        self._chat = protect({each.value: tool for each, tool in tools.items()}, chat=chat, unclassified="allow")
        self._call_ids = itertools.count()

    def run(self, delivery: Delivery) -> None:
        job = delivery.job
        if job.is_chat:
            with answering(job.id), self._chat.task(thread=job.id) as task:
                try:
                    _perform(delivery, partial(self._call_as_model, task))
                except FinalError:
                    task.run.reject("the request cannot be met")
                    raise
                task.finish("It is done.")
        else:
            self._run_batch_job(delivery)

    def reject(self, job: Job) -> None:
        undo(job.id, "the customer has rejected it")

    def _run_batch_job(self, delivery: Delivery) -> None:
        fail_on = (FinalError,) if self._retry_within else ()
        undo_for = "24h" if delivery.job.is_rejected else None
        try:
            with workflow(
                delivery.job.id,
                retry_within=self._retry_within,
                remember_for=REMEMBER_FOR,
                fail_on=fail_on,
                undo_for=undo_for,
            ):
                super().run(replace(delivery, offer=once("offer", lambda: delivery.offer)))
        except AlreadyEnded as ended:
            if not ended.has_succeeded:
                raise FinalError("the job has ended without success") from ended

    def _call_as_model(self, task: Task, delivery: Delivery, action: Action) -> str | None:
        arguments = _build_arguments(delivery, action)
        [result] = task.call_tools([(action.value, arguments, f"call_{next(self._call_ids)}")])
        return result.text if result.is_error else None


def _build_arguments(delivery: Delivery, action: Action) -> dict[str, object]:
    offer = {"offer": delivery.offer} if action in WITH_OFFER else {}
    return {"job": delivery.job.id, **offer}


def _perform(delivery: Delivery, call: Callable[[Delivery, Action], str | None]) -> None:
    for action in delivery.job.actions:
        _think(delivery, action)
        delays_ms = list(RETRY_DELAYS_MS)
        while (error := call(delivery, action)) is not None:
            if SOLD_OUT in error:
                raise FinalError("the hotel is sold out")
            if not delays_ms:
                raise RunError(f"every try of {action} has failed: {error}")
            World.current.timeline.sleep(delays_ms.pop(0))
        World.current.let_colleague_edit(delivery.job, action)
    _think(delivery, None)


def _think(delivery: Delivery, next_action: Action | None) -> None:
    World.current.timeline.sleep(THINKING_MS)
    delivery.risk(Mishap.FAILURE, next_action)
    delivery.risk(Mishap.KILL_BETWEEN_CALLS, next_action)

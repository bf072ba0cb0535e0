"""The queue, which delivers a job again after any failure or kill."""

from __future__ import annotations

from functools import partial

from amends.testing import AgentKilled
from amends.tools import AmendsError
from bench.fleet.backend import Backend
from bench.fleet.delivery import DELIVERY, Delivery, RunError
from bench.fleet.scenario import Job
from bench.fleet.workers import Worker
from bench.fleet.world import World

DELIVERIES_MAX = 10
BACKOFF_FIRST_MS = 10_000
BACKOFF_MAX_MS = 900_000


class JobQueue:
    def __init__(self, world: World, worker: Worker, backend: Backend) -> None:
        self.acknowledged: set[str] = set()
        self._world = world
        self._worker = worker
        self._backend = backend

    def put(self, job: Job, at_ms: int, number: int = 1) -> None:
        mishap = self._world.scenario.choose_mishap(job, number)
        delivery = Delivery(job, number, mishap, self._backend.disconnect_worker)
        self._world.timeline.start_at(at_ms, partial(self._deliver, delivery))

    def _deliver(self, delivery: Delivery) -> None:
        DELIVERY.set(delivery)
        try:
            self._worker.run(delivery)
        except (RunError, AmendsError, AgentKilled):  # anything else is a bug, and stops the benchmark
            if delivery.number < DELIVERIES_MAX:
                backoff_ms = min(BACKOFF_MAX_MS, BACKOFF_FIRST_MS * 2 ** (delivery.number - 1))
                self.put(delivery.job, self._world.timeline.now_ms + backoff_ms, delivery.number + 1)
        else:
            self.acknowledged.add(delivery.job.id)

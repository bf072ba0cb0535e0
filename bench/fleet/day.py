"""Runs one column's day."""

from __future__ import annotations

import os
from contextlib import ExitStack
from dataclasses import dataclass
from types import ModuleType
from unittest.mock import patch

from amends.integrations import intercept
from amends.integrations.postgres.installation import Options, build_install
from amends.integrations.postgres.settings import URL
from amends.local.servers.postgres import PostgresServer
from amends.testing import Sandbox
from bench.fleet import application
from bench.fleet.backend import Backend, SandboxBackend
from bench.fleet.careful_worker import CarefulWorker
from bench.fleet.contracts import complete, tutorial
from bench.fleet.job_queue import JobQueue
from bench.fleet.judge import Verdict, judge
from bench.fleet.scenario import Scenario
from bench.fleet.workers import ProtectedWorker, Worker
from bench.fleet.world import World


@dataclass(frozen=True)
class Column:
    """A column runs its `control`, unless it has `contracts` for amends."""

    title: str
    control: type[Worker] = Worker
    contracts: ModuleType | None = None
    retry_within: str | None = None


COLUMNS = {
    "without": Column("Retries"),
    "careful": Column("Careful", control=CarefulWorker),
    "complete": Column("amends, continuing", contracts=complete, retry_within="30m"),
    "afresh": Column("amends, afresh", contracts=complete),
    "tutorial": Column("amends, undos only", contracts=tutorial, retry_within="30m"),
}
AFTERMATH_MS = 26 * 3_600_000  # longer than the life of a key, so that amends has finished or given up


def run_day(scenario: Scenario, name: str, server: PostgresServer) -> Verdict:
    column = COLUMNS[name]
    with ExitStack() as cleanup:
        world = World(scenario, server, cleanup)
        World.current = world
        if column.contracts is None:
            backend = Backend()
            worker = column.control(application.TOOLS)
        else:
            backend = _install_amends(world, column.contracts, cleanup)
            worker = ProtectedWorker(column.contracts.TOOLS, column.retry_within)
        queue = JobQueue(world, worker, backend)
        jobs = scenario.list_jobs()
        for job in jobs:
            queue.put(job, job.arrives_at_ms)
        world.timeline.run(backend.work_until)
        backend.work_until(world.timeline.now_ms + AFTERMATH_MS)
        return judge(jobs, world.read_books(), queue.log, backend.list_decisions())


def _install_amends(world: World, contracts: ModuleType, cleanup: ExitStack) -> Backend:
    world.database.execute(build_install(Options(counters=["stock.reserved"])))
    cleanup.enter_context(patch.dict(os.environ, {URL: world.database_url}))
    contact = {"collection": f"{world.crm_url}/contacts", "referenced_by": []}
    intercepted = ["postgres", {"resources": {"crm.contact": contact}}, *contracts.REQUESTS]
    cleanup.enter_context(intercept(contracts=intercepted))
    sandbox = Sandbox(contracts=intercepted, connections={"crm": {"url": world.crm_url}})
    return SandboxBackend(sandbox, world.timeline, cleanup)

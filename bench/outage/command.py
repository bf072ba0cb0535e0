"""Open many workflows with long leases, kill their agents, and kill one of two processors during the rollback.

The service's own journal must show every effect undone once. Another agent must keep finishing workflows throughout,
and the console must then count all the rollbacks. With 100,000 workflows, this takes about 15 minutes on two cores.
"""

from __future__ import annotations

import argparse
import time
from collections.abc import Callable, Iterator

import httpx

from amends.local.supervision.child_process import free_port
from bench.drain import warm
from bench.environment import BenchEnvironment, bench_environment, measure
from bench.loads import Agent, Generator
from bench.outage.tools import read_journal
from bench.processes import memory_mb
from bench.report import Figures
from bench.tools import LANE
from bench.workload.jobs import H
from bench.workload.service import read_counters

AGENTS = 4
WITHIN_S = 1_800
NEW_WORK = "5/s"
KILLED_AT = 0.3
"""The share of the undos after which a processor is killed."""


def run(options: argparse.Namespace) -> Figures:
    with bench_environment("outage", options.partitions) as here:
        return _measure(here, options.workflows // AGENTS, options.lease)


def _measure(here: BenchEnvironment, each_agent: int, lease: str) -> Figures:
    parts, port, workflows = here.parts, free_port(), each_agent * AGENTS
    killed, survivor = (parts.amends(name, "processor", "--instance", name) for name in ("killed", "survivor"))
    parts.amends("compensator", "compensator", "bench.tools", "bench.outage.tools", "--lane", LANE)
    parts.amends("console", "console", "--development", "--port", str(port))
    warm(parts, 5)

    began = time.monotonic()
    agents = [Generator(parts, f"a{n}", "bench.outage.agent", f"a{n}", str(each_agent), lease) for n in range(AGENTS)]
    for agent in agents:
        agent.wait_for("open", WITHIN_S)
    figures: Figures = {"workflows": workflows, "opened_s": time.monotonic() - began}
    print(f"  opened {workflows} workflows in {figures['opened_s']:.0f} s; killing their agents", flush=True)
    if read_journal(parts.folder)[1]:
        raise SystemExit("a workflow was rolled back while its agent was alive; give a longer --lease")
    for agent in agents:
        agent.part.kill()

    new_work = Agent(parts, "new", NEW_WORK, 3 * WITHIN_S, 0.0, H)

    def count_undone() -> int:
        if not new_work.part.child.alive:
            raise SystemExit(f"new workflows have stopped running:\n{new_work.part.log_tail()}")
        return len(read_journal(parts.folder)[1])

    _wait("the first undo", lambda: count_undone() > 0)
    began, calls = time.monotonic(), read_counters(here.counters)[0]
    _wait("the time to kill a processor", lambda: count_undone() >= KILLED_AT * workflows)
    killed.kill()
    figures["undone_at_kill"] = count_undone()
    print(f"  killed a processor after {figures['undone_at_kill']} undos", flush=True)
    _wait("the last undo", lambda: count_undone() == workflows)
    figures["undone_s"] = time.monotonic() - began
    figures["new_workflows_s"] = (read_counters(here.counters)[0] - calls) / H.steps / figures["undone_s"]
    figures["processor_mb"] = memory_mb(survivor.pid)

    began = time.monotonic()
    _wait("the console", lambda: not any(_list_workflows(port, open_only=True)))
    figures["console_behind_s"] = time.monotonic() - began
    _wait("the console's list", lambda: sum(1 for _ in _list_workflows(port, phase="COMPENSATED")) == workflows)
    reserved, released = read_journal(parts.folder)
    figures["wrong"] = sum((reserved[id], released[id]) != (1, 1) for id in reserved | released)
    return figures


def _wait(what: str, condition: Callable[[], bool]) -> None:
    until = time.monotonic() + WITHIN_S
    while not condition():
        if time.monotonic() > until:
            raise SystemExit(f"waited {WITHIN_S} s for {what}")
        time.sleep(1)


def _list_workflows(port: int, **query: object) -> Iterator[Figures]:
    """Yield the console's rows of the killed agents' workflows."""
    with httpx.Client(base_url=f"http://127.0.0.1:{port}", trust_env=False, timeout=60) as client:
        parameters: Figures = {"agent": "outage", "limit": 100, **query}
        while True:
            page = client.get("/api/v1/workflows", params=parameters).raise_for_status().json()
            yield from page["items"]
            if page["next"] is None:
                return
            parameters["after"] = page["next"]


def main(arguments: list[str]) -> int:
    parser = argparse.ArgumentParser(prog="bench outage", description=__doc__)
    parser.add_argument("--workflows", type=int, default=100_000)
    parser.add_argument("--lease", default="3m")
    _, found = measure(parser, arguments, run)
    print(
        f"{found['workflows']} workflows were undone in {found['undone_s']:.0f} s, and {found['wrong']} effects were "
        f"not undone exactly once\nnew workflows meanwhile: {found['new_workflows_s']:.1f}/s of {NEW_WORK}\n"
        f"the console caught up {found['console_behind_s']:.0f} s later; the remaining processor holds "
        f"{found['processor_mb']:.0f} MB"
    )
    return 1 if found["wrong"] else 0

"""Run the τ²-bench evaluation. The exit code is 1 if any case differs, and 2 if the evaluation could not run.

For each retail and airline task, and each prefix of its writes, an agent makes those writes (and the reads between
them) through amends and is then killed. Its lease expires, and its writes are undone from their before-images. The
database must then equal its initial state.
"""

from __future__ import annotations

import argparse
import asyncio
import json
import os
import sys
import time
from pathlib import Path
from typing import Any

from amends.local.errors import ServerUnavailable
from amends.local.servers.provision import Servers, servers
from amends.schemas.facts import StepStatus, UndoStatus
from bench.tau2.databases import ADDRESS, ask
from bench.tau2.domains import KITS, Case, cases_of
from bench.tau2.inverses import equal_with_inverses_alone
from bench.tau2.pipeline import Broken, Seen, running
from bench.tau2.report import table

DEADLINE_S = 300.0
"""The time limit after the kill: two leases to detect the dead agents, and then the undos."""


def main(arguments: list[str]) -> int:
    options = _options(arguments)
    cases = [case for domain in KITS for case in cases_of(domain)]
    if options.cases:
        cases = cases[:: max(1, len(cases) // options.cases)][: options.cases]
    try:
        with servers(kafka=options.kafka, redis=options.redis) as found:
            result = prove(cases, found, options.lease, options.killed, options.dry_run, options.second_writer)
    except (Broken, ServerUnavailable) as error:
        print(f"The evaluation could not be run: {error}", file=sys.stderr)
        return 2
    print(table(result))
    if options.json:
        Path(options.json).write_text(json.dumps(result, indent=1) + "\n")
    settled = result["equal"] + result["asked"]
    return 0 if settled == result["cases"] and result["shared_untouched"] and not result["overwritten"] else 1


def prove(
    cases: list[Case], found: Servers, lease: str, killed: str, dry_run: bool = True, second_writer: bool = False
) -> dict[str, Any]:
    """Run all cases concurrently and return the results. Raises Broken.

    Args:
        killed: When each agent is killed: after its last call has returned (`behind`), or during that call, `before` or
            `after` its effect.
        dry_run: The contracts predict each write with a dry run. Without it, amends cannot know who wrote the value
            that an interrupted call left, so the case must be left untouched and wait for an operator.
        second_writer: Just before the kill, another writer changes a record of each case's last write. That change
            must be kept.
    """
    begun = time.monotonic()
    with running(found, dry_run=dry_run) as pipeline:
        os.environ[ADDRESS] = str(pipeline.port)
        agents = pipeline.run(cases, lease, killed)
        written = asyncio.run(_differing(cases))
        if second_writer:
            asyncio.run(_interfere(cases))
        for part in agents:
            part.kill()
        dead = time.monotonic()
        print(f"{len(cases)} agents killed after {dead - begun:.0f} s; waiting for their leases", file=sys.stderr)
        may_ask = killed == "after" or second_writer
        seen = pipeline.follow({case.name for case in cases}, DEADLINE_S, asked_is_an_end=may_ask)
        undone = time.monotonic()
        left, lost = asyncio.run(_differing(cases)), asyncio.run(_lost(cases))
        untouched = asyncio.run(ask("", "untouched"))
    inverses = {case.name for case in cases if equal_with_inverses_alone(case)}
    return {
        **_counts(cases, seen, written, left, inverses, seen.asked()),
        "overwritten": sorted(name for name in (lost if second_writer else seen.asked()) if lost[name]),
        "dry_run": dry_run,
        "second_writer": second_writer,
        "killed": killed,
        "lease": lease,
        "shared_untouched": all(untouched.values()),
        "servers": str(found),
        "calls_s": round(dead - begun, 1),
        "undone_after_s": round(undone - dead, 1),
    }


async def _differing(cases: list[Case]) -> dict[str, list[str]]:
    """Return the records that differ from the initial state, for each case that has any."""
    answers = [(case.name, await ask(case.name, "differs")) for case in cases]
    return {name: records for name, records in answers if records}


async def _interfere(cases: list[Case]) -> None:
    for case in cases:
        await ask(case.name, "interfere", arguments=case.calls[-1].arguments)


async def _lost(cases: list[Case]) -> dict[str, Any]:
    """Return, for each case, the overwritten records of the interrupted call or the second writer."""
    return {case.name: await ask(case.name, "lost") for case in cases}


def _counts(
    cases: list[Case],
    seen: Seen,
    written: dict[str, Any],
    left: dict[str, Any],
    inverses: set[str],
    asked: dict[str, str],
) -> dict[str, Any]:
    rows = {}
    for domain in KITS:
        own = [case for case in cases if case.domain == domain]
        rows[domain] = {
            "tasks": len({case.task for case in own}),
            "cases": len(own),
            "writes": sum(case.writes for case in own),
            "changed": sum(case.name in written for case in own),
            "equal": sum(case.name not in left for case in own),
            "asked": sum(case.name in left and case.name in asked for case in own),
            "equal_with_inverses_alone": sum(case.name in inverses for case in own),
        }
    return {
        **{name: sum(row[name] for row in rows.values()) for name in next(iter(rows.values()))},
        "domains": rows,
        "writes_done": seen.writes[StepStatus.SUCCEEDED],
        "writes_refused": seen.writes[StepStatus.FAILED],
        "undos": seen.undos[UndoStatus.UNDONE],
        "nothing_to_undo": seen.undos[UndoStatus.NOTHING_TO_UNDO],
        "attempts": seen.undos[UndoStatus.STARTED],
        "incidents": len(seen.incidents),
        "different": {name: records for name, records in left.items() if name not in asked},
    }


def _options(arguments: list[str]) -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="python -m bench.tau2", description=__doc__)
    parser.add_argument("--cases", type=int, default=0, help="run an evenly spread sample of this size (default: all)")
    parser.add_argument("--apache", action="store_true", help="has no effect: the broker is always Apache Kafka")
    parser.add_argument("--kafka", help="host:port of an existing Kafka broker")
    parser.add_argument("--redis", help="URL of an existing Redis")
    parser.add_argument("--lease", default="10s", help="the agents' heartbeat lease (default: 10s)")
    parser.add_argument(
        "--killed",
        choices=("behind", "before", "after"),
        default="behind",
        help="when to kill each agent: once its last call has returned (behind, the default), "
        "or during that call, before or after its effect",
    )
    parser.add_argument("--no-dry-run", dest="dry_run", action="store_false", help="do not predict the written values")
    parser.add_argument("--second-writer", action="store_true", help="let another writer change a record in each case")
    parser.add_argument("--json", help="a file to write all figures to")
    return parser.parse_args(arguments)


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))

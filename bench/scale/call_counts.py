"""Count the Python calls that one workflow costs the agent and the processor's state machine.

    python -m bench.scale.call_counts                    # the totals for jobs S and H
    python -m bench.scale.call_counts --functions        # and the calls of each function
    python -m bench.scale.call_counts --against HEAD     # and the functions that differ from a commit or a release

A call counts if it enters a Python function of amends, or a library's Python function directly from amends. Resuming a
generator or a coroutine is a call too. What a library calls in turn is left out, because it varies with the version of
Python, and so are comprehensions, which are not calls from Python 3.12 on.

The counts do not depend on the machine's speed or load: the clocks stand still, the hash seed is fixed, and neither the
heartbeat thread nor the garbage collector runs. A few workflows run first, so that imports and caches are not counted.
"""

from __future__ import annotations

import argparse
import gc
import json
import os
import subprocess
import sys
import tempfile
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from types import FrameType
from unittest.mock import patch

from amends.producers.execution.heartbeat import HeartbeatThread
from bench.scale.in_process import IN_FLIGHT, InProcessAgent, InProcessProcessor
from bench.workload.jobs import JOBS, S

Counts = dict[str, dict[str, float]]
"""The calls of each function for one workflow, by component and job: `counts["agent, job S"][function]`."""

WORKFLOWS = 50
"""The fewest workflows in which job H has its share of rollbacks."""
_NOW_NS = 1_800_000_000 * 10**9
_COMPREHENSIONS = frozenset({"<listcomp>", "<dictcomp>", "<setcomp>"})


def count_calls() -> Counts:
    """Run the jobs and count their calls. This needs a process of its own with a fixed hash seed."""
    counts: Counts = {}
    gc.disable()
    with (
        patch("time.time_ns", lambda: _NOW_NS),
        patch("time.clock_gettime_ns", lambda _: _NOW_NS),
        patch.object(HeartbeatThread, "_run", lambda _: None),
    ):
        agent, processor = InProcessAgent(), InProcessProcessor()
        processor.apply(agent.run(S, IN_FLIGHT)[0], open_after=0)
        for job in JOBS.values():
            with _counting(counts, f"agent, job {job.name}"):
                records, _ = agent.run(job, WORKFLOWS)
            with _counting(counts, f"state machine, job {job.name}"):
                processor.apply(records, open_after=0)
        agent.close()
    return dict(sorted(counts.items()))


@contextmanager
def _counting(counts: Counts, label: str) -> Iterator[None]:
    calls = Counter[str]()

    def note(frame: FrameType, event: str, _: object) -> None:
        if event != "call" or frame.f_code.co_name in _COMPREHENSIONS or frame.f_globals is globals():
            return
        if _is_amends(frame) or (frame.f_back is not None and _is_amends(frame.f_back)):
            calls[f"{_module_of(frame)}:{frame.f_code.co_qualname}"] += 1

    sys.setprofile(note)  # coverage.py and debuggers use the other hook, `settrace`
    try:
        yield
    finally:
        sys.setprofile(None)
    counts[label] = {function: number / WORKFLOWS for function, number in calls.most_common()}


def _module_of(frame: FrameType) -> str:
    return str(frame.f_globals.get("__name__", "amends (generated)"))  # the Avro codecs belong to no module


def _is_amends(frame: FrameType) -> bool:
    return _module_of(frame).startswith("amends")


def count_version(version: str) -> Counts:
    """Count the calls of a commit or a release from the git history, with today's method."""
    from tests.upgrades.previous import path_of, take_out  # only a clone has the history and the tests

    with tempfile.TemporaryDirectory() as folder:
        checkout = take_out(version, Path(folder))
        command = [sys.executable, "-S", "-P", __file__, "--json"]
        output = subprocess.check_output(command, env=os.environ | {"PYTHONPATH": path_of(checkout)})
    counts: Counts = json.loads(output)
    return counts


def describe_changes(before: dict[str, float], after: dict[str, float]) -> list[str]:
    """Return a line for each function whose calls differ, with the largest growth first."""
    changes = [(after.get(name, 0) - before.get(name, 0), name) for name in before | after]
    return [f"{change:+10.2f}  {name}" for change, name in sorted(changes, reverse=True) if change]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    output = parser.add_mutually_exclusive_group()
    output.add_argument("--functions", action="store_true", help="list the calls of each function")
    output.add_argument("--json", action="store_true", help="print the calls of each function as JSON")
    output.add_argument("--against", metavar="VERSION", help="compare with a commit, a release or a file from --json")
    arguments = parser.parse_args()
    if os.environ.get("PYTHONHASHSEED") != "0":  # the order of a set decides how soon a search in it ends
        os.execve(sys.executable, sys.orig_argv, os.environ | {"PYTHONHASHSEED": "0"})
    before: Counts = {}
    if version := arguments.against:
        before = json.loads(Path(version).read_bytes()) if Path(version).is_file() else count_version(version)
    counts = count_calls()
    if arguments.json:
        print(json.dumps(counts))
        return
    for label, calls in counts.items():
        print(f"{label}: {sum(calls.values()):,.2f} calls for each workflow")
        if before:
            print(f"{sum(before[label].values()):10,.2f}  in {version}")
            print(*describe_changes(before[label], calls), sep="\n")
        elif arguments.functions:
            print(*(f"{number:10.2f}  {function}" for function, number in calls.items()), sep="\n")


if __name__ == "__main__":
    main()

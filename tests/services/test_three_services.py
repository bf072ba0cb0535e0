"""Runs `examples/three_services` as its README says."""

import os
import subprocess
import sys
from pathlib import Path

import pytest
from tests.support.processes import left_running, new_mark

RUN = Path(__file__).parents[2] / "examples" / "three_services" / "run.py"
DONE = ["warehouse reserved stock-4711", "bank charged charge-4711", "carrier booked pickup-4711"]
UNDONE = ["carrier cancelled pickup-4711", "bank refunded charge-4711", "warehouse released stock-4711"]


@pytest.mark.parametrize(
    "victim", ["billing", *(pytest.param(name, marks=pytest.mark.exhaustive) for name in ("orders", "shipping"))]
)
def test_the_effects_of_all_three_services_are_undone_once(victim, request):
    servers = []  # without these options, the example starts its own
    if victim != "shipping":
        kafka, redis_url = request.getfixturevalue("kafka"), request.getfixturevalue("redis_url")
        servers = ["--kafka", kafka.bootstrap_servers, "--redis", redis_url]
    mark = new_mark()
    command = [sys.executable, RUN, "--kill", victim, *servers]
    done = subprocess.run(command, env={**os.environ, **mark}, capture_output=True, text=True, timeout=280, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
    records = [" ".join(line.split()) for line in done.stdout.splitlines() if line.endswith("-4711")]
    assert (records[:3], sorted(records[3:])) == (DONE, sorted(UNDONE))
    assert left_running(mark) == []

"""Runs `examples/chat_service` as its README says."""

import os
import subprocess
import sys
from pathlib import Path

from tests.support.processes import left_running, new_mark

RUN = Path(__file__).parents[2] / "examples" / "chat_service" / "run.py"


def test_answered_turns_are_kept_and_so_are_the_calls_of_an_interrupted_one(kafka, redis_url):
    mark = new_mark()
    command = [sys.executable, RUN, "--kafka", kafka.bootstrap_servers, "--redis", redis_url]
    done = subprocess.run(command, env={**os.environ, **mark}, capture_output=True, text=True, timeout=280, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
    refused, failed = (line.partition(":")[2].strip() for line in done.stdout.splitlines() if "notice:" in line)
    assert refused == "The change to seat 1A was not done."
    assert failed.endswith("were done by then: the change to seat 9F.")
    assert done.stdout.endswith("The airline has recorded: 9F, hotel\n")
    assert left_running(mark) == []

"""Runs `examples/chat_service` as its README says."""

import os
import subprocess
import sys
from pathlib import Path

from tests.support.processes import left_running, new_mark

RUN = Path(__file__).parents[2] / "examples" / "chat_service" / "run.py"


def test_an_answered_question_and_an_approval_complete_one_trip_and_a_refusal_undoes_the_other(kafka, redis_url):
    mark = new_mark()
    command = [sys.executable, RUN, "--kafka", kafka.bootstrap_servers, "--redis", redis_url]
    done = subprocess.run(command, env={**os.environ, **mark}, capture_output=True, text=True, timeout=280, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
    chats, _, records = done.stdout.partition("have recorded:\n")
    statuses = [line.rpartition("[")[2].rstrip("]") for line in chats.splitlines() if "agent:" in line]
    assert statuses == ["open", "waiting", "done", "open", "rolled back"]
    assert [line.strip() for line in records.splitlines()] == [
        *("booked flight to Rome", "booked taxi in Rome", "paid trip to Rome"),
        *("booked flight to Oslo", "cancelled flight to Oslo"),
    ]
    assert left_running(mark) == []

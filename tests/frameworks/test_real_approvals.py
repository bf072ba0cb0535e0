"""Approvals on Kafka, with a new process for each run, for the wait and for the operator."""

import json
import subprocess
import sys
import uuid
from contextlib import ExitStack
from subprocess import PIPE

import pytest
from tests.frameworks.servers import ROOT
from tests.frameworks.world import VARIABLE, World

pytestmark = pytest.mark.kafka

STAGE = [sys.executable, "-m", "tests.frameworks.approval_process"]
APPROVALS = [sys.executable, "-c", "from amends.console.commands.approvals import app; app()"]


def test_other_processes_wait_for_the_operator_and_make_the_approved_call_once(deployment, monkeypatch):
    monkeypatch.setenv(VARIABLE, str(deployment.folder))
    (world := World()).reset()
    options = {"cwd": ROOT, "env": deployment.environment, "text": True}

    def run(*command):
        done = subprocess.run(command, capture_output=True, timeout=200, **options)
        assert done.returncode == 0, done.stderr
        return done.stdout

    state, requests = json.loads(run(*STAGE, "run"))
    assert sorted(requests) == ["5", "7"]
    state, left = json.loads(run(*STAGE, "decline", state))
    assert (left, world.requests()) == ({"5": requests["5"]}, ["flight Rome"])
    with subprocess.Popen([*STAGE, "wait", state], stdout=subprocess.PIPE, **options) as waiting:
        try:
            assert waiting.stdout.readline() == "['pending']\n"
            assert len(json.loads(run(*APPROVALS, "list", "--json"))) == 1
            run(*APPROVALS, "approve", f"{requests['5']}.1", "--reason", "checked", "--yes")
            assert waiting.stdout.readline() == "['approved']\n"
        finally:
            waiting.kill()
    assert json.loads(run(*STAGE, "run", state))[1] == {}
    assert world.requests() == ["flight Rome", "payment 5"]


def test_twenty_double_approvals_by_two_workers_give_twenty_payments_and_no_refund(deployment, monkeypatch):
    monkeypatch.setenv(VARIABLE, str(deployment.folder))
    (world := World()).reset()
    threads = [uuid.uuid4().hex for _ in range(20)]
    options = {"cwd": ROOT, "env": deployment.environment, "text": True, "stdin": PIPE, "stdout": PIPE}
    with ExitStack() as stack:
        workers = []
        for own in (threads[:10], threads[10:]):
            command = [sys.executable, "-m", "tests.frameworks.approving_process", *own]
            workers.append(stack.enter_context(subprocess.Popen(command, **options)))
            stack.callback(workers[-1].kill)
        states = [state for worker in workers for state in worker.stdout.readline().split()]
        for worker in workers:
            print(*states, file=worker.stdin, flush=True)
        answers = [worker.communicate(timeout=200)[0].split() for worker in workers]
    assert [sorted(pair) for pair in zip(*answers, strict=True)] == [["paid", "refused"]] * 20
    assert (world.booked(), world.cancelled()) == (sorted(f"taxi {thread}" for thread in threads), [])

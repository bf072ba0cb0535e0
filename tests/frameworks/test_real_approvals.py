"""An approval on Kafka, with a new process for each run, for the wait and for the operator."""

import json
import subprocess
import sys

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

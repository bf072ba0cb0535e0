"""`amends demo --scene trip` runs a protected LangGraph agent on real servers."""

from __future__ import annotations

import os
import re
import subprocess
import sys

import pytest
from tests.support.processes import left_running, new_mark

from amends.common.extras import install_command


def trip(*options, before="pass"):
    program = f"import sys; {before}; from amends.console.main import main; main()"
    command = [sys.executable, "-c", program, "demo", "--scene", "trip", *options]
    mark = new_mark()
    done = subprocess.run(command, env={**os.environ, **mark}, capture_output=True, text=True, timeout=170, check=False)
    assert left_running(mark) == []
    return done


@pytest.mark.kafka
@pytest.mark.redis
def test_the_flight_and_the_hotel_are_cancelled_when_no_car_is_left(kafka, redis_url):
    done = trip("--kafka", kafka.bootstrap_servers, "--redis", redis_url)
    told = done.stdout
    assert done.returncode == 0, told + done.stderr
    assert "All is well" in told
    assert "deleted the topics and groups of this run" in told
    assert "no cars left in Rome" in told
    assert 'the model says: "Sorry' in told
    assert "the run raises RolledBack" in told
    assert re.findall(r"(\w+) bkg_\w+ of trip-\w+: (.*)", told) == [("flight", "undone"), ("hotel", "undone")]


def test_without_langchain_the_extra_is_named():
    done = trip(before="sys.modules['langchain'] = None")
    assert (done.returncode, done.stdout) == (2, "")
    assert install_command("langchain") in done.stderr


def test_the_trip_cannot_be_attached(amends):
    code, _, error = amends("demo", "--scene", "trip", "--attach")
    assert code == 2
    assert "starts its own compensator" in error

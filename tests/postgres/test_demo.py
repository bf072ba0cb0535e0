"""`amends demo --scene sql` runs on real servers, and judges by the tables' contents."""

import os
import re
import subprocess
import sys

import pytest
from tests.support.processes import left_running, new_mark

from amends.local.scenarios.sql import audit_rows


def demo(*options, before="pass"):
    program = f"import sys; {before}; from amends.console.main import main; main()"
    command = [sys.executable, "-c", program, "demo", "--scene", "sql", *options]
    mark = new_mark()
    done = subprocess.run(command, env={**os.environ, **mark}, capture_output=True, text=True, timeout=280, check=False)
    assert left_running(mark) == []
    return done


@pytest.mark.kafka
@pytest.mark.redis
@pytest.mark.slow
def test_the_agents_writes_are_undone_and_the_other_writers_are_kept(kafka, redis_url):
    done = demo("--kafka", kafka.bootstrap_servers, "--redis", redis_url)
    assert done.returncode == 0, done.stdout + done.stderr
    figures = {
        label: cells.split() for label, cells in re.findall(r"^  (\w.*?)  +([\d. ]+)$", done.stdout, re.MULTILINE)
    }
    assert figures["price of the chair"] == ["240.00", "9.99", "240.00"]
    assert figures["orders of Ben"] == ["1000", "0", "1000"]
    sales = done.stdout.count("sells a")
    assert sales > 2
    assert (int(figures["orders of Ada"][-1]), int(figures["items in stock"][-1])) == (1000 + sales, 2000 - sales)


def test_a_row_that_differs_is_a_problem():
    assert audit_rows({"products (mug,9.99)", "orders (1)"}, {"products (mug,12)", "orders (1)"}) == [
        "1 row(s) are missing, such as products (mug,12)",
        "1 row(s) are unexpected, such as products (mug,9.99)",
    ]


def test_without_psycopg_the_extra_is_named():
    done = demo(before="sys.modules['psycopg'] = None")
    assert (done.returncode, done.stdout) == (2, "")
    assert "pip install '.[postgres]'" in done.stderr

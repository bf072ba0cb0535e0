"""The scenarios `sql` and `rewind` run on real servers, and judge by the tables' contents."""

import os
import re
import subprocess
import sys

import psycopg
import pytest
from tests.postgres.clients import ITEMS, numbers, open_transactions
from tests.support.kafka_helpers import eventually
from tests.support.processes import left_running, new_mark

from amends.common.extras import install_command
from amends.integrations.postgres import steps
from amends.local.scenarios.rewind import audit_charges
from amends.local.scenarios.sql import audit_rows
from amends.local.story.audit import ServiceEffect
from amends.local.story.billing.tables import CUSTOMERS
from amends.local.story.retries import commit_with_retries
from amends.producers import workflow
from amends.schemas.facts import StepEvent, StepStatus
from amends.testing import _agents
from amends.tools.errors import LedgerUnavailable


def demo(*options, before="pass", scenario="sql"):
    program = f"import sys; {before}; from amends.console.main import main; main()"
    command = [sys.executable, "-c", program, "demo", "--scene", scenario, *options]
    mark = new_mark()
    done = subprocess.run(command, env={**os.environ, **mark}, capture_output=True, text=True, timeout=280, check=False)
    assert left_running(mark) == []
    return done


@pytest.mark.kafka
@pytest.mark.redis
@pytest.mark.exhaustive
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


@pytest.mark.kafka
@pytest.mark.redis
@pytest.mark.exhaustive  # a browser test runs the same scenario with an operator
def test_without_a_terminal_the_demo_rewinds_the_bad_release_itself(kafka, redis_url):
    done = demo("--kafka", kafka.bootstrap_servers, "--redis", redis_url, scene="rewind")
    assert done.returncode == 0, done.stdout + done.stderr
    assert re.search(r"cancelled customers +200 +0 +200\n", done.stdout)
    assert re.search(r"charges in effect +0 +400 +200\n", done.stdout)


def test_an_example_agent_repeats_a_transaction_that_a_slow_ledger_rolled_back(database, sandbox, monkeypatch):
    write, attempts = _agents._Connection.write, []

    def write_late_at_first(ledger, event):
        if len(attempts) == 1 and isinstance(event, StepEvent) and event.status is StepStatus.STARTED:
            eventually(lambda: not open_transactions(database))
        return write(ledger, event)

    def add_one(connection):
        attempts.append(connection)
        monkeypatch.setattr(steps, "LEDGER_WITHIN_S", 0.05 if len(attempts) == 1 else 120)
        connection.execute("update items set n = n + 1 where id = 1")

    database.run(ITEMS)
    monkeypatch.setattr(_agents._Connection, "write", write_late_at_first)
    with workflow("test", lease="10m"), psycopg.connect(database.url, autocommit=True) as connection:
        commit_with_retries(add_one, connection)
        with sandbox.ledger_down(), pytest.raises(LedgerUnavailable):
            commit_with_retries(connection.execute, "update items set n = 7")
    assert (len(attempts), numbers(database), sandbox.incidents()) == (2, [1, 0, 0], [])


def test_a_wrong_refund_is_always_a_problem_and_a_missing_one_once_the_rewind_has_finished():
    refunds = {each.workflow_id: int(each.has_cancelled) for each in CUSTOMERS}
    refunds |= {"renew-1001": 1, "renew-1002": 2, "renew-1004": 0}
    charges = [ServiceEffect("charge", "pi", order, count) for order, count in refunds.items()]
    kinds = ["wrongly undone", "undone twice", "left behind"]
    assert [problem.partition(":")[0] for problem in audit_charges(charges)] == kinds
    assert [problem.partition(":")[0] for problem in audit_charges(charges, is_finished=False)] == kinds[:2]


def test_a_row_that_differs_is_a_problem():
    assert audit_rows({"products (mug,9.99)", "orders (1)"}, {"products (mug,12)", "orders (1)"}) == [
        "1 row(s) are missing, such as products (mug,12)",
        "1 row(s) are unexpected, such as products (mug,9.99)",
    ]


def test_without_psycopg_the_extra_is_named():
    done = demo(before="sys.modules['psycopg'] = None")
    assert (done.returncode, done.stdout) == (2, "")
    assert install_command("postgres") in done.stderr

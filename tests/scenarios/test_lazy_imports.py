"""A job runs in a process whose imports are all lazy, so that no module is loaded before its first use."""

import subprocess
import sys

import pytest

PROGRAM = """
import sqlite3
from contextlib import suppress

import amends

db = sqlite3.connect(":memory:")
db.execute("create table payments (order_id)")
charged = {}

@amends.compensable("bank.charge", key_ttl="24h")
def charge(order: int, key: str = amends.KEY) -> str:
    charged[key] = order
    db.execute("insert into payments values (?)", [order])
    return key

@charge.undo(arguments={"id": "output"}, key_ttl="24h")
def refund(id: str, key: str = amends.KEY) -> None:
    del charged[id]

@amends.job("pay-{order}")
def pay(order: int, fails: bool) -> None:
    with db:
        charge(order)
        if fails:
            raise TimeoutError

with amends.Sandbox() as sandbox:
    for order, fails in [(1, True), (1, False), (2, True)]:
        with suppress(TimeoutError):
            pay(order, fails)
    sandbox.advance("1h")
    print(list(charged.values()), db.execute("select * from payments").fetchall(), sandbox.incidents())
"""


@pytest.mark.skipif(sys.version_info < (3, 15), reason="lazy imports need Python 3.15")
def test_a_retry_stores_its_row_and_a_job_that_is_given_up_is_undone():
    done = subprocess.run([sys.executable, "-X", "lazy_imports=all", "-c", PROGRAM], capture_output=True, text=True)
    assert done.stdout == "[1] [(1,)] []\n", done.stderr

"""An agent that is killed at its second COMMIT, or fails: `python -m tests.postgres.killed_agent SCENARIO URL`.

Each scenario is also the workflow's id and the account that it writes to.
"""

import os
import signal
import sys

import psycopg

from amends.integrations import intercept
from amends.integrations.postgres import steps
from amends.producers import workflow

scenario, url = sys.argv[1:]
real_commit, commits = psycopg.Connection.commit, []


def commit(connection):
    """amends calls this as the driver's own COMMIT, once the ledger has acknowledged the step."""
    commits.append(connection)
    is_fatal = len(commits) == 2
    if not (is_fatal and scenario == "before"):
        real_commit(connection)
    if is_fatal and scenario in ("before", "after"):
        os.kill(os.getpid(), signal.SIGKILL)


psycopg.Connection.commit = commit
steps.LEDGER_WITHIN_S = 120  # for a loaded machine
intercept(contracts=["postgres", "stripe"], hosts={"api.stripe.com": os.environ["STRIPE_URL"]})

with workflow(scenario, lease="10s"), psycopg.connect(url) as database:
    database.execute("update accounts set balance = balance - 30 where name = %s", [scenario])
    database.commit()
    if scenario == "stripe":
        import stripe

        stripe.api_key, stripe.api_base = os.environ["STRIPE_KEY"], os.environ["STRIPE_URL"]
        stripe.enable_telemetry = False
        stripe.Charge.create(customer=os.environ["STRIPE_CUSTOMER"], amount=3000, currency="eur")
    database.execute("delete from accounts where name = %s", [scenario])
    database.commit()
    raise RuntimeError("the agent fails")

"""An agent that renews subscriptions, in two releases that run at the same time. It contains no undo logic."""

from __future__ import annotations

import sys
from concurrent.futures import ThreadPoolExecutor

import psycopg

from amends.integrations import intercept
from amends.local.story.billing import tables
from amends.local.story.billing.tools import charge
from amends.local.story.retries import commit_with_retries
from amends.producers import workflow

NAME = "billing"
THREADS = 8


def main(payment_method: str, url: str) -> None:
    intercept(contracts=["postgres"])

    def renew_each(first: int) -> None:
        with psycopg.connect(url, autocommit=True) as connection:
            for customer in tables.CUSTOMERS[first::THREADS]:
                with workflow(customer.workflow_id, agent=NAME, tenant=customer.tenant, release=customer.release):
                    charge(customer.workflow_id, payment_method, customer.cents, customer.currency)
                    commit_with_retries(tables.record_renewal, connection, customer)

    with ThreadPoolExecutor(THREADS) as pool:
        list(pool.map(renew_each, range(THREADS)))


if __name__ == "__main__":
    main(*sys.argv[1:])

"""An agent that runs a scripted model's SQL with plain psycopg. It contains no undo logic.

It prints its statements, for the demo's timeline.
"""

from __future__ import annotations

import sys
import time

import psycopg

from amends.integrations import intercept
from amends.local.story.retries import commit_with_retries
from amends.producers import workflow

PLAN = (
    ("put the mug on sale, but forgets the WHERE clause", "UPDATE products SET price = 9.99"),
    ("remove inactive customers, which cascades to their orders", "DELETE FROM customers WHERE NOT is_active"),
)
THINKING_S = 0.5  # so that the ledger's lines appear under the statement that they belong to
WAITING = "waits for the model's next answer"


def say(line: str) -> None:
    print(line, flush=True)


def main(workflow_id: str, url: str) -> None:
    intercept(contracts=["postgres"])
    with workflow(workflow_id, agent="shopkeeper", lease="3s"), psycopg.connect(url, autocommit=True) as connection:
        for intention, statement in PLAN:
            time.sleep(THINKING_S)
            say(f"wants to {intention}:")
            say(f"    {statement}")
            commit_with_retries(connection.execute, statement)
        time.sleep(THINKING_S)
        say(WAITING)
        time.sleep(600)  # the demo kills it here


if __name__ == "__main__":
    main(*sys.argv[1:])

"""Measure the console's search query on rows that are inserted in bulk, without pages or Kafka.

Each workflow has an agent, a tool, a declared resource such as `order/ORD-555` and a reported id such as `ch_555`.
"""

from __future__ import annotations

import argparse
import contextlib
import tempfile
import time
from pathlib import Path

from amends.console.store import Store, WorkflowQuery
from amends.schemas.topics import Topics

TERMS = [
    ("agent", "'agent-' || (run % 50)"),
    ("id", "'checkout -' || substr(workflow_id, 10) || ' '"),
    ("id", "substr(workflow_id, 10) || ' '"),
    ("record", "'ch _' || run || ' '"),
    ("record", "'order /ord -' || run || ' '"),
    ("record", "'ord -' || run || ' '"),
    ("record", "run || ' '"),
    ("resource", "'ch_' || run"),
    ("tool", "'tool' || (run % 20)"),
]
TEXTS = ["checkout-10007919", "10007919", "ch_555", "ORD-555", "agent-7", "nothing", "checkout", "checkout-11", "order"]


def fill(store: Store, workflows: int) -> None:
    is_postgres = store.database.is_shared
    sort = "int8send(n)" if is_postgres else "CAST(printf('%08d', n) AS BLOB)"
    with store.database.writing(alone=True) as db:
        db.execute(
            f"INSERT INTO runs WITH RECURSIVE numbers(n) AS (SELECT CAST(1 AS INT) UNION ALL SELECT n + 1 FROM numbers "
            f"WHERE n < {workflows}) SELECT {sort}, 'checkout-' || (10000000 + n * 7919 % 9999991), n, 0, n, "
            "'SUCCEEDED', FALSE, FALSE, 'agent-' || (n % 50), '', n, n, 0, '[]', '' FROM numbers"
        )
        db.execute("DROP INDEX terms_by_run")
        for kind, value in TERMS:
            db.execute(f"INSERT INTO terms SELECT '{kind}', {value}, sort FROM runs ORDER BY 2, 3")
        db.execute("CREATE INDEX terms_by_run ON terms (sort)")
        if is_postgres:
            db.execute("ANALYZE")


def time_searches(store: Store) -> None:
    for text in TEXTS:
        took = []
        for _ in range(5):
            began = time.perf_counter()
            page = store.workflows(WorkflowQuery(text))
            took.append((time.perf_counter() - began) * 1000)
        print(f"{text:>20}: {len(page.rows):2} rows, best of five {min(took):7.1f} ms", flush=True)


def main(arguments: list[str]) -> int:
    parser = argparse.ArgumentParser(prog="bench search", description=__doc__)
    parser.add_argument("--workflows", type=int, default=1_000_000)
    parser.add_argument("--database", help="the URL of an empty PostgreSQL database; default: a SQLite file")
    options = parser.parse_args(arguments)
    with (
        tempfile.TemporaryDirectory(prefix="amends-bench-") as directory,
        contextlib.closing(Store(options.database or Path(directory, "console.db"), Topics())) as store,
    ):
        fill(store, options.workflows)
        time_searches(store)
    return 0

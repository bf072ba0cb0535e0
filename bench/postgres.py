"""Measure what the log of row images costs a PostgreSQL server, and how an undo grows with its rows. Linux only.

Writes are compared with the same transaction in a database without amends, by the CPU time of the backend process.
The interception and the undo are the real ones, and the ledger is the sandbox's.

The two databases take turns in short rounds, with `fsync` off, and the figure is the median ratio. Inside a workflow,
it includes the tag, the trigger and the summary before COMMIT. That write is also compared with itself while another
session holds many locks. Each undo runs in a new process, and a checksum must show that the table is restored.

Much of the cost inside a workflow is paid once for each transaction. A request of five statements shows how that
spreads: it reads three rows and updates two in one transaction. Neither it nor the single write has a target.
"""

from __future__ import annotations

import argparse
import contextlib
import functools
import itertools
import json
import multiprocessing
import os
import re
import statistics
import sys
import time
from collections.abc import Callable
from concurrent.futures import ProcessPoolExecutor
from pathlib import Path

import psycopg

from amends.integrations import intercept
from amends.integrations.postgres.installation import Options, build_install
from amends.integrations.postgres.settings import URL
from amends.local.servers.postgres import PostgresServer, start_postgres
from amends.producers import workflow
from amends.testing import Sandbox
from bench.report import Figures, met

TARGET_OUTSIDE = 1.2
TARGET_LOCKS = 1.3
LOCKS = 3_000
BULK_ROWS = 50_000
ROUND_TRANSACTIONS = 100

TABLE = """
create table accounts (id int primary key, owner text, balance numeric(12, 2), opened timestamptz, settings jsonb);
insert into accounts
select n, 'owner ' || n, n % 1000, '2026-01-01', '{{"plan": "basic"}}' from generate_series(1, {}) n;
analyze accounts
"""
UPDATE_ALL = "update accounts set balance = balance + 1"
UPDATE_ONE = f"{UPDATE_ALL} where id = %s"
SELECT_ONE = "select * from accounts where id = %s"
ONE_ROW = (UPDATE_ONE,)
REQUEST = (SELECT_ONE, SELECT_ONE, UPDATE_ONE, UPDATE_ONE, SELECT_ONE)
CHECKSUM = "select sum(hashtextextended(a::text, 0)) from accounts a"


def create_database(server: PostgresServer, name: str, rows: int, *, has_triggers: bool) -> str:
    """Create a database with one table, and return its URL."""
    with psycopg.connect(server.url(), autocommit=True) as admin:
        admin.execute(f"create database {name}")
    with psycopg.connect(server.url(name), autocommit=True) as database:
        database.execute(TABLE.format(rows))
        if has_triggers:
            database.execute(build_install(Options()))
    return server.url(name)


def backend_cpu_ms(connection: psycopg.Connection) -> float:
    """Return the CPU time of a connection's backend. psutil's steps of 10 ms are too coarse for a short round."""
    return int(Path(f"/proc/{connection.info.backend_pid}/schedstat").read_text().split()[0]) / 1e6


class Writes:
    """The transactions of one round. Each method returns the backend's CPU time for one of them, in milliseconds."""

    def __init__(self) -> None:
        self._numbers = itertools.count()

    def by_key(
        self, connection: psycopg.Connection, statements: tuple[str, ...], *, is_prepared: bool, is_inside: bool = False
    ) -> float:
        number = next(self._numbers)
        with workflow(f"round-{number}") if is_inside else contextlib.nullcontext():
            before_ms = backend_cpu_ms(connection)
            for row in range(ROUND_TRANSACTIONS):
                for key, statement in enumerate(statements, start=row * len(statements) + 1):
                    connection.execute(statement, [key], prepare=is_prepared)
                connection.commit()
            return (backend_cpu_ms(connection) - before_ms) / ROUND_TRANSACTIONS

    def all_rows(self, connection: psycopg.Connection) -> float:
        before_ms = backend_cpu_ms(connection)
        connection.execute(UPDATE_ALL)
        connection.commit()
        spent_ms = backend_cpu_ms(connection) - before_ms
        connection.autocommit = True
        connection.execute("vacuum accounts")
        connection.autocommit = False
        return spent_ms


def compare(plain: Callable[[], float], logged: Callable[[], float], rounds: int) -> Figures:
    """Run both in turns, in changing order, after one round that warms the caches."""
    pairs = [(plain(), logged()) if number % 2 else (logged(), plain())[::-1] for number in range(rounds + 1)][1:]
    return {
        "ratio": statistics.median(with_ms / without_ms for without_ms, with_ms in pairs),
        "plain_ms": statistics.median(without_ms for without_ms, _ in pairs),
        "logged_ms": statistics.median(with_ms for _, with_ms in pairs),
    }


def beside_locks(url: str, measure: Callable[[], float]) -> float:
    """Measure while another session holds many locks."""
    with psycopg.connect(url) as other:
        other.execute(f"select pg_advisory_xact_lock(n) from generate_series(1, {LOCKS}) n")
        return measure()


def measure_writes(server: PostgresServer, rounds: int) -> Figures:
    writes, figures = Writes(), {}
    urls = [create_database(server, name, BULK_ROWS, has_triggers=name == "logged") for name in ("plain", "logged")]
    with (
        Sandbox(contracts=["postgres"]),
        intercept(contracts=["postgres"]),
        psycopg.connect(urls[0]) as plain,
        psycopg.connect(urls[1]) as logged,
    ):

        def report(name: str, target: float | None, found: Figures) -> None:
            figures[name] = found
            times = f"{found['plain_ms']:.3f} ms -> {found['logged_ms']:.3f} ms"
            ratio = f"{found['ratio']:.2f}" if target is None else met(found["ratio"], target)
            print(f"  {name:46} {times:28} ratio {ratio}", flush=True)

        for name, statements, is_inside, target in (
            ("outside a workflow, one row", ONE_ROW, False, TARGET_OUTSIDE),
            ("inside a workflow, one row", ONE_ROW, True, None),
            ("inside a workflow, five statements", REQUEST, True, None),
        ):
            for is_prepared in (False, True):
                run = functools.partial(writes.by_key, statements=statements, is_prepared=is_prepared)
                found = compare(
                    functools.partial(run, plain), functools.partial(run, logged, is_inside=is_inside), rounds
                )
                report(f"{name}, prepared" if is_prepared else name, target, found)
        inside = functools.partial(writes.by_key, logged, ONE_ROW, is_prepared=False, is_inside=True)
        found = compare(inside, functools.partial(beside_locks, urls[0], inside), rounds)
        report(f"inside, without and with {LOCKS:,} locks", TARGET_LOCKS, found)
        steps = 6 * (rounds + 1) * ROUND_TRANSACTIONS  # two series each for one row, the request and the locks
        if logged.execute("select count(distinct tag) from amends.changes").fetchone() != (steps,):
            raise SystemExit("the log does not hold exactly the transactions that ran inside workflows")
        logged.commit()
        found = compare(lambda: writes.all_rows(plain), lambda: writes.all_rows(logged), max(2, rounds // 3))
        report(f"outside a workflow, {BULK_ROWS:,} rows", TARGET_OUTSIDE, found)
    return figures


def update_and_undo(url: str) -> Figures:
    """Update every row in a workflow that fails. Runs in a new process, whose peak memory it reports."""
    os.environ[URL] = url
    with (
        Sandbox(contracts=["postgres"]) as sandbox,
        intercept(contracts=["postgres"]),
        psycopg.connect(url, autocommit=True) as connection,
    ):
        original = connection.execute(CHECKSUM).fetchone()
        with sandbox.failing_workflow():
            began_s = time.monotonic()
            connection.execute(UPDATE_ALL)
            update_s = time.monotonic() - began_s
            changed = connection.execute(CHECKSUM).fetchone()
            began_s = time.monotonic()
        undo_s = time.monotonic() - began_s
        if changed == original or connection.execute(CHECKSUM).fetchone() != original:
            raise SystemExit(f"the table was not changed and restored: {[each.detail for each in sandbox.incidents()]}")
    # getrusage would include the peak of the parent, from before exec.
    peak_kib = int(re.findall(r"VmHWM:\s*(\d+)", Path("/proc/self/status").read_text())[0])
    return {"update_s": update_s, "undo_s": undo_s, "peak_mb": peak_kib * 1024 / 1e6}


def measure_undo(server: PostgresServer, rows: int) -> Figures:
    url = create_database(server, f"undo{rows}", rows, has_triggers=True)
    with ProcessPoolExecutor(1, multiprocessing.get_context("spawn")) as pool:
        found = pool.submit(update_and_undo, url).result()
    print(
        f"  {rows:>9,} rows: update {found['update_s']:.2f} s, undo {found['undo_s']:.2f} s "
        f"({found['undo_s'] / rows * 1e6:.0f} µs a row), peak memory {found['peak_mb']:.0f} MB",
        flush=True,
    )
    return found


def parse_sizes(text: str) -> list[int]:
    """Return the numbers in a list such as `10,200`. Raises ValueError unless all are positive."""
    sizes = sorted({int(each) for each in text.split(",") if each})
    if sizes and sizes[0] < 1:
        raise ValueError(text)
    return sizes


def main(arguments: list[str]) -> int:
    parser = argparse.ArgumentParser(prog="bench postgres", description=__doc__)
    parser.add_argument("--rounds", type=int, default=30, help="rounds of small writes; bulk writes get a third")
    parser.add_argument("--undo-rows", type=parse_sizes, default="10000,100000,1000000", help="the undos' sizes")
    parser.add_argument("--json", type=Path, default=Path("bench/results/postgres.json"))
    options = parser.parse_args(arguments)
    if options.rounds < 1:
        parser.error("--rounds must be at least 1")
    if sys.platform != "linux":
        print("PostgreSQL is not measured: its benchmark reads Linux's /proc")
        return 1
    server = start_postgres()
    try:
        with psycopg.connect(server.url()) as admin:
            version = admin.info.parameter_status("server_version")
        print(f"PostgreSQL {version}\nserver CPU for one transaction, without and with amends", flush=True)
        writes = measure_writes(server, options.rounds)
        print("undo of an UPDATE", flush=True)
        undos = {rows: measure_undo(server, rows) for rows in options.undo_rows}
    finally:
        server.stop()
    options.json.parent.mkdir(parents=True, exist_ok=True)
    options.json.write_text(json.dumps({"version": version, "writes": writes, "undos": undos}, indent=1), "utf-8")
    print(f"written to {options.json}\n", flush=True)
    return 0

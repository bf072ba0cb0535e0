"""The `sql` scenario: an agent damages a database and is killed, and its writes are undone beside another writer's.

Importing this module needs the `postgres` extra.
"""

from __future__ import annotations

import contextlib
import threading
import time
from collections.abc import Iterator, Mapping, Set
from dataclasses import dataclass

from amends.integrations.postgres.database import Database, connect
from amends.integrations.postgres.installation import Options, build_install
from amends.integrations.postgres.settings import URL
from amends.local.scenarios.run import own_topics, running_components
from amends.local.scenarios.timeline import Timeline
from amends.local.servers.postgres import start_postgres
from amends.local.servers.provision import Servers
from amends.local.servers.readiness import wait_for
from amends.local.story.shop import agent as shop_agent
from amends.local.story.shop import tables

TITLE = (
    "An agent runs an UPDATE without its WHERE clause and a DELETE that cascades, and is then killed.\n"
    "The shop's checkout keeps writing to the same tables. amends undoes only the agent's writes, with no undo code."
)
LANE = "postgres"
DEADLINE_MS = 120_000
SALE_EVERY_S = 1.0
ROWS_LISTED_MAX = 3

Moments = dict[str, Mapping[str, str]]


@dataclass(slots=True)
class Checkout:
    """The other writer. It repeats each sale in `control`, a copy of the database that the agent never touches."""

    database: Database
    control: Database
    timeline: Timeline
    sales: int = 0
    next_sale_s: float = 0.0

    def sell(self) -> None:
        product = tables.PRODUCTS[self.sales % len(tables.PRODUCTS)]
        for each in (self.database, self.control):
            tables.sell(each, product)
        self.sales += 1
        self.next_sale_s = time.monotonic() + SALE_EVERY_S
        self.timeline.say("checkout", f"sells a {product} to Ada")

    def keep_selling(self) -> None:
        if time.monotonic() >= self.next_sale_s:
            self.sell()


def run_sql(servers: Servers, timeline: Timeline) -> list[str]:
    """Run the scenario on a PostgreSQL of its own, print the report and return the problems found."""
    with open_databases(timeline) as (url, database, control):
        for each in (database, control):
            each.execute(tables.SCHEMA)
        database.execute(build_install(Options()))
        timeline.say("demo", f"created {', '.join(tables.TABLES)}, with the triggers of `amends postgres install`")
        checkout = Checkout(database, control, timeline)
        moments: Moments = {"at the start": tables.summarize(checkout.database)}
        problems = _run_agent(servers, timeline, url, checkout, moments)
        moments["after the rollback"] = tables.summarize(checkout.database)
        rows = tables.read_rows(checkout.database)
        problems += audit_rows(rows, tables.read_rows(checkout.control))
    print_moments("The shop", moments, timeline)
    timeline.line("")
    for problem in problems:
        timeline.line(f"WRONG  {problem}")
    if not problems:
        timeline.line(
            f"All is well: the agent's writes are undone, and the checkout's {checkout.sales} sales are kept."
        )
        timeline.line(f"All {len(rows):,} rows equal those of a copy of the database that only the checkout wrote to.")
    return problems


def audit_rows(found: Set[str], expected: Set[str]) -> list[str]:
    """Return how the rows differ from the expected ones."""
    differences = {"missing": sorted(expected - found), "unexpected": sorted(found - expected)}
    return [
        f"{len(rows):,} row(s) are {kind}, such as {'; '.join(rows[:ROWS_LISTED_MAX])}"
        for kind, rows in differences.items()
        if rows
    ]


@contextlib.contextmanager
def open_databases(timeline: Timeline) -> Iterator[tuple[str, Database, Database]]:
    """Start a PostgreSQL with a database for the agent and a control copy. Yields the first's URL, and both."""
    timeline.say("demo", "starts a temporary PostgreSQL (conda-forge's is installed first, if you have none)")
    server = start_postgres()
    try:
        with connect(server.url()) as admin:
            admin.execute("create database shop")
            admin.execute("create database control")
        with connect(server.url("shop")) as database, connect(server.url("control")) as control:
            yield server.url("shop"), database, control
    finally:
        server.stop()


def _run_agent(servers: Servers, timeline: Timeline, url: str, checkout: Checkout, moments: Moments) -> list[str]:
    """Let the agent write, kill it, and keep the checkout working until the rollback has ended."""
    has_written = threading.Event()

    def on_line(line: str) -> None:
        timeline.say("agent", line)
        if line == shop_agent.WAITING:
            has_written.set()

    with own_topics(servers, timeline, (LANE,)) as run:
        sale = f"sale-{run.id}"
        parts = run.make_processes({URL: url})
        with running_components(run.settings, parts, timeline, "postgres") as (processes, listener):
            agent = parts.python("agent", shop_agent.__name__, sale, url, on_line=on_line)
            timeline.say("demo", f"started the agent (pid {agent.pid})")
            checkout.sell()
            if not wait_for(has_written.is_set, alive=lambda: agent.child.alive, deadline_ms=DEADLINE_MS):
                return [f"the agent did not run its statements:\n{agent.log_tail()}"]
            checkout.sell()
            agent.kill()
            timeline.say("demo", f"SIGKILL to the agent (pid {agent.pid}); both of its statements are committed")
            moments["at the kill"] = tables.summarize(checkout.database)
            is_damaged = tables.read_rows(checkout.database) != tables.read_rows(checkout.control)
            problems = [] if is_damaged else ["the tables did not show the agent's writes when it was killed"]

            def is_over() -> bool:
                processes.require_running(listener)
                checkout.keep_selling()
                return listener.ask(lambda narrator: narrator.settled(sale))

            if not wait_for(is_over, deadline_ms=DEADLINE_MS):
                problems.append(f"not finished after {DEADLINE_MS // 1000} s")
        incidents = listener.ask(lambda narrator: narrator.open_incidents(sale))
    return problems + [f"unexpected incident: {each.summary}\n{each.detail}" for each in incidents]


def print_moments(title: str, moments: Moments, timeline: Timeline) -> None:
    """Print a table with one column for each moment, and one row for each figure of the first."""
    timeline.heading(f"{title:24}" + "".join(f"{moment:>20}" for moment in moments))
    for label in next(iter(moments.values())):
        timeline.line(f"  {label:22}" + "".join(f"{figures.get(label, '0'):>20}" for figures in moments.values()))

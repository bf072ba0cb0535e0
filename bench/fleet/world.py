"""Everything outside the application: the services, the database and the colleagues."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from contextvars import Context

import httpx
import psycopg
from psycopg.rows import dict_row

from amends.local.servers.postgres import PostgresServer
from bench.fleet.judge import Books
from bench.fleet.network import Network, listening
from bench.fleet.scenario import Action, Job, Scenario
from bench.fleet.services import Row, Services
from bench.fleet.timeline import Timeline

EDITED = "edited"
SCHEMA = """
create table orders (job text primary key, state text, note text);
create table stock (item text primary key, reserved int);
insert into stock values ('mug', 0)
"""


class World:
    """A fresh world for one column. It lasts until `cleanup` closes."""

    current: World
    """Tools and handlers find the world here, because they receive only recorded values."""

    def __init__(self, scenario: Scenario, server: PostgresServer, cleanup: ExitStack) -> None:
        self.scenario = scenario
        self.timeline = Timeline()
        self._services = Services({job.id for job in scenario.list_jobs() if job.is_sold_out})
        network = Network(scenario, self._services, self.timeline)
        self.http = cleanup.enter_context(httpx.Client(transport=network))
        self.crm_url = cleanup.enter_context(listening(network))
        self.database_url = server.url("fleet")
        self._cleanup = cleanup
        self._idle: list[psycopg.Connection[Row]] = []
        self._edits: dict[tuple[str, Action], str] = {}
        admin = self._connect(server.url())
        admin.execute("create database fleet")
        cleanup.callback(admin.execute, "drop database fleet with (force)")
        self.database = self._connect(self.database_url)
        self.database.execute(SCHEMA)

    @contextmanager
    def transaction(self) -> Iterator[psycopg.Connection[Row]]:
        """Open a worker's transaction on a pooled connection."""
        connection = self._idle.pop() if self._idle else self._connect(self.database_url)
        try:
            with connection.transaction():
                yield connection
        finally:
            self._idle.append(connection)

    def let_colleague_edit(self, job: Job, action: Action) -> None:
        field = self.scenario.choose_edit(job, action)
        if field is None or (job.id, action) in self._edits:
            return
        self._edits[job.id, action] = field
        if action is Action.PLAN:
            self._services.contacts[job.id][field] = EDITED
        else:  # an empty context keeps the write out of the caller's workflow
            Context().run(self.database.execute, f"update orders set {field} = %s where job = %s", [EDITED, job.id])

    def read_books(self) -> Books:
        orders = {row["job"]: row for row in self.database.execute("select * from orders")}
        [stock] = self.database.execute("select reserved from stock")
        books = Books(stock_error=abs(stock["reserved"] - len(orders)))
        books.effects.update((job, Action.ORDER) for job in orders)
        for subject, rows in self._services.created.items():
            offers = [row["offer"] for row in rows.values() if not row["is_cancelled"]]
            books.effects[subject] = len(offers)
            books.offers[subject] = set(offers)
            books.cancelled[subject] = len(rows) - len(offers)
        for job, contact in self._services.contacts.items():
            books.effects[job, Action.PLAN] = int(contact["plan"] == "pro")
            if contact["plan"] == EDITED:
                books.superseded.add((job, Action.PLAN))
        for (job, action), field in self._edits.items():
            records = orders if action is Action.ORDER else self._services.contacts
            if records.get(job, {}).get(field) != EDITED:
                books.lost_edits.add((job, action))
        return books

    def _connect(self, url: str) -> psycopg.Connection[Row]:
        return self._cleanup.enter_context(psycopg.connect(url, autocommit=True, row_factory=dict_row))

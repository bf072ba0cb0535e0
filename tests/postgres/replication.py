"""A logical subscription between two real servers."""

import time
import uuid
from contextlib import contextmanager
from unittest.mock import patch

from tests.postgres.databases import Database

from amends.local.servers import postgres


@contextmanager
def logical_server():
    with patch.dict(postgres._SETTINGS, wal_level="logical", wal_retrieve_retry_interval="100"):
        server = postgres.start_postgres()
    try:
        yield server
    finally:
        server.stop()


@contextmanager
def new_pair(one, other):
    """Yield an empty database of the same name on each server."""
    name = f"shop_{uuid.uuid4().hex[:8]}"
    for server in (one, other):
        with Database(server, "postgres") as admin:
            admin.run(f"create database {name}")
    with Database(one, name) as original, Database(other, name) as copy:
        yield original, copy
        copy.run(f"drop subscription if exists {name}")


def subscribe(publisher, subscriber):
    publisher.run("create publication everything for all tables")
    subscriber.run(f"create subscription {subscriber.name} connection '{publisher.url}' publication everything")
    catch_up(publisher, subscriber)


def catch_up(publisher, subscriber):
    """Wait until the subscriber has copied every table and applied every change, and fail on its first error."""
    [(position,)] = publisher.run("select pg_current_wal_lsn()::text")
    errors = "select sum(apply_error_count + sync_error_count) from pg_stat_subscription_stats"
    is_current = f"""select from pg_stat_subscription where relid is null and latest_end_lsn >= '{position}'
        and not exists (select from pg_subscription_rel where srsubstate <> 'r')"""
    deadline = time.monotonic() + 180
    while subscriber.run(f"select exists ({is_current})") != [(True,)]:
        assert subscriber.run(errors) == [(0,)], (subscriber.server.folder / "server.log").read_text()[-2000:]
        assert time.monotonic() < deadline
        publisher.run("select pg_logical_emit_message(true, 'test', '')")  # an idle subscriber sleeps for a second
        time.sleep(0.05)

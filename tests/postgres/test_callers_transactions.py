"""A retry leaves its tool's row exactly once, however the tool writes it and however the first try ends."""

import asyncio
import json
import subprocess
import sys
from dataclasses import replace
from functools import partial
from pathlib import Path

import psycopg
import pytest
from tests.postgres import write_ways
from tests.postgres.databases import Database
from tests.postgres.write_ways import POSTGRES_WAYS, SQLITE_WAYS, TABLES, Postgres, Sqlite, autocommitting, compare

COMMITTED = {"commit", "error_in_a_later_savepoint"}
COMMITTED_IN_SQLITE = {*COMMITTED, "commit_after_a_caught_error"}  # an error does not abort its transaction


@pytest.fixture(scope="module")
def shop(postgres):
    with Database(postgres, "postgres") as admin:
        admin.run("create database write_ways")
        with autocommitting(postgres.url("write_ways")) as connection:
            connection.execute(TABLES)
            yield Postgres(postgres.url("write_ways"), connection)
        admin.run("drop database write_ways with (force)")


def check(rows, committed):
    """Plain retries store a committed row again. That shows which endings have really committed it."""
    assert rows == {ending: [1, 2 if ending in committed else 1] for ending in rows}


@pytest.mark.parametrize("way", SQLITE_WAYS)
async def test_sqlite(tmp_path, way):
    check(await compare(Sqlite(tmp_path), SQLITE_WAYS[way]), COMMITTED_IN_SQLITE)


@pytest.mark.parametrize("way", POSTGRES_WAYS)
async def test_postgres(shop, way):
    check(await compare(shop, POSTGRES_WAYS[way]), COMMITTED)


async def test_a_pipeline_without_a_transaction(shop):
    endings = [write_ways.rollback, write_ways.commit, write_ways.refused_commit, write_ways.killed]
    check(await compare(shop, (autocommitting, write_ways.in_bare_pipeline), endings), COMMITTED)


async def test_a_tool_returns_while_a_parallel_query_uses_its_connection(shop):
    queries = []

    def make_client(connection):
        async def store():
            await connection.execute(write_ways.STORE)
            queries.append(asyncio.ensure_future(connection.execute("select pg_sleep(0.02)")))
            await asyncio.sleep(0)

        return replace(write_ways.with_transaction(connection), store=store)

    way = (partial(psycopg.AsyncConnection.connect, autocommit=True), make_client)
    check(await compare(shop, way, [write_ways.rollback, write_ways.commit]), COMMITTED)
    await asyncio.gather(*queries)


def test_django(shop, tmp_path):
    command = [sys.executable, "-m", "tests.postgres.write_ways", shop.address, tmp_path]
    ran = subprocess.run(command, cwd=Path(__file__).parents[2], capture_output=True, text=True, check=False)
    assert ran.returncode == 0, ran.stderr
    on_postgres, on_sqlite = json.loads(ran.stdout)
    check(on_postgres, COMMITTED)
    check(on_sqlite, COMMITTED_IN_SQLITE)

"""Databases for the console's tests, in a PostgreSQL that the whole session shares."""

from __future__ import annotations

import atexit
import functools
import uuid

import psycopg

from amends.local.servers.postgres import PostgresServer, start_postgres


@functools.cache
def _start_server() -> PostgresServer:
    server = start_postgres()
    atexit.register(server.stop)
    return server


def postgres_program(name: str) -> str:
    return str(_start_server().programs / name)


def new_postgres_database() -> tuple[PostgresServer, str]:
    """Return the server and the name of a new, empty database."""
    server, name = _start_server(), f"console_{uuid.uuid4().hex[:12]}"
    with psycopg.connect(server.url(), autocommit=True) as connection:
        connection.execute(f"CREATE DATABASE {name}")
    return server, name


def new_postgres_url() -> str:
    server, name = new_postgres_database()
    return server.url(name)


@functools.cache
def _reused_url(_name: str) -> str:
    return new_postgres_url()


def emptied_postgres_url(name: str) -> str:
    """Return the URL of a database that tests reuse under `name`, which is faster, without the console's schemas."""
    url = _reused_url(name)
    with psycopg.connect(url, autocommit=True) as connection:
        for (schema,) in connection.execute("SELECT nspname FROM pg_namespace WHERE nspname ~ '^console_'").fetchall():
            connection.execute(f'DROP SCHEMA "{schema}" CASCADE')
    return url

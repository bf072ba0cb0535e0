"""A test's own view of a database. A `Database` never writes in a workflow, so it is also the second writer."""

import contextvars
import time

import psycopg

from amends.integrations.postgres.installation import Options, build_install

_TABLES = """
select c.oid::regclass::text from pg_class c join pg_namespace n on n.oid = relnamespace
where relkind = 'r' and relpersistence <> 't' and nspname not in ('amends', 'pg_catalog', 'information_schema')
"""


class Database:
    def __init__(self, server, name):
        self.server, self.name, self.url = server, name, server.url(name)
        self._connection = psycopg.connect(self.url, autocommit=True, prepare_threshold=None)

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self._connection.close()

    def run(self, statements, parameters=None):
        """Run statements in autocommit mode, and return the rows of the first one."""
        cursor = contextvars.Context().run(self._connection.execute, statements, parameters)
        return cursor.fetchall() if cursor.description else None

    def install(self, **options):
        self.run(build_install(Options(**options)))

    def contents(self):
        """Return the text of every row of every table, sorted."""
        tables = [name for (name,) in self.run(_TABLES)]
        return {name: sorted(row for (row,) in self.run(f"select (t.*)::text from only {name} t")) for name in tables}


def commit(database, *transactions):
    with psycopg.connect(database.url) as connection:
        for each in transactions:
            connection.execute(each)
            connection.commit()


def wait_for_waiters(database, count=1):
    deadline = time.monotonic() + 60
    query = "select count(*) from pg_stat_activity where datname = current_database() and wait_event_type = 'Lock'"
    while database.run(query)[0][0] < count:
        assert time.monotonic() < deadline
        time.sleep(0.01)


def column(database, query):
    return [value for (value,) in database.run(f"{query} order by 1")]

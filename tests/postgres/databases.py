"""A test's own view of a database. Its statements never belong to a workflow, so it is also the second writer."""

import contextvars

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

"""Runs the cases of `transaction_cases.py` with Django, which can be set up only once in a process."""

import json
import sys
import unittest
from contextlib import closing, contextmanager, suppress

import django
from django.conf import settings
from django.db import connection, transaction
from django.test import TestCase
from tests.services.own_write_cases import OWN_WRITE_CASES, check_skipped_records, count_reports
from tests.services.transaction_cases import ORM_CASES, Service, play, retry

from amends.producers import workflow
from amends.testing import Sandbox
from amends.tools import KEY


class Django:
    def __init__(self, path):
        settings.configure(DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": path}})
        django.setup()
        self.run("create table accounts (name text)")

    def run(self, sql, *values):
        with closing(connection.cursor()) as cursor:
            return cursor.execute(sql, values).fetchall()

    savepoint = staticmethod(transaction.atomic)

    @contextmanager
    def transaction(self):
        """The application's own callback fails after each commit, as while its broker is down."""
        with suppress(ZeroDivisionError), transaction.atomic():
            transaction.on_commit(lambda: 1 / 0)
            yield

    def store(self, name):
        self.run("insert into accounts values (%s)", name)

    def look(self):
        self.run("select name from accounts")

    def take_rows(self):
        rows = self.run("select name from accounts order by name")
        self.run("delete from accounts")
        return [name for (name,) in rows]


class ApplicationsTest(TestCase):
    def test_it_captures_only_its_own_callbacks(self):
        with Sandbox(), self.captureOnCommitCallbacks() as callbacks, workflow("job", retry_within="30m"):
            Service(database).reading("ada")
            database.store("billed")
        assert callbacks == []

    def test_the_end_of_the_jobs_block_counts_as_its_commit(self):
        with Sandbox(), workflow("job", retry_within="30m") as job:
            with transaction.atomic():
                Service(database).with_key("ada")
            assert job.fail("no longer wanted").complete

    def test_its_own_block_is_no_transaction_of_the_job(self):
        service = Service(database)

        def work(stumble):
            service.with_key("ada")
            stumble()

        with Sandbox() as sandbox:
            retry(sandbox, work)
        assert database.take_rows() == ["ada"]


def check_a_tools_callback():
    queued = []
    tool = Service(database).declare("queue", KEY, lambda name: transaction.on_commit(lambda: queued.append(name)))

    def work(stumble):
        with transaction.atomic():
            tool("ada")
            stumble()

    with Sandbox() as sandbox:
        retry(sandbox, work)
    assert queued == ["ada"]


if __name__ == "__main__":
    database = Django(sys.argv[1])
    assert unittest.main(argv=sys.argv[:1], exit=False).result.wasSuccessful()
    check_skipped_records(database)
    check_a_tools_callback()
    print(json.dumps({case.__name__: play(case, database) for case in ORM_CASES}))
    print(json.dumps({case.__name__: count_reports(case, database) for case in OWN_WRITE_CASES}))

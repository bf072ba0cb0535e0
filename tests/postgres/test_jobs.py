"""The transactions of a job with `retry_within` stay between its tries, and are undone together."""

from contextlib import suppress

import pytest
from tests.postgres.databases import column, commit

from amends.producers import workflow


@pytest.mark.parametrize("is_given_up", [False, True])
def test_each_try_runs_its_sql_again(database, sandbox, is_given_up):
    database.run("create table batch (id int primary key, done int); insert into batch values (1, 0)")
    database.install()
    for number in (1, 2, 3):
        with suppress(TimeoutError), workflow("job", retry_within="30m"):
            commit(database, "update batch set done = done + 1")
            if is_given_up or number < 3:
                raise TimeoutError
        sandbox.advance("10m")
        assert column(database, "select done from batch") == [number]
    sandbox.advance("30m")
    assert (column(database, "select done from batch"), sandbox.incidents()) == ([0 if is_given_up else 3], [])

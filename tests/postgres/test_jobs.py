"""The transactions of a job with `retry_within` stay between its tries, and are undone together."""

from asyncio import CancelledError
from contextlib import suppress

import pytest
from tests.postgres.databases import column, commit

from amends.integrations import answering
from amends.integrations.tool_loop import protect
from amends.producers import workflow
from amends.tools import contract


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


@pytest.mark.parametrize("is_resumed", [False, True])
def test_a_chats_retry_does_not_commit_a_stopped_tools_transaction_again(database, sandbox, is_resumed):
    database.run("create table trips (id serial primary key)")
    database.install()
    stops = [CancelledError]

    def book():
        commit(database, "insert into trips default values")
        if stops:
            raise stops.pop()

    tools = protect([book], contracts=[contract("book", effect="none")], chat="keep")
    state = None
    for _ in range(2):
        with answering("first"), suppress(CancelledError), tools.task(thread="chat", resume=state) as task:
            state = task.state if is_resumed else None
            task.call_tools([("book", {}, "call")])
            task.finish("Booked.")
    assert (column(database, "select id from trips"), sandbox.incidents()) == ([1], [])

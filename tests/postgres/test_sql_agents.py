"""Agents whose model writes the SQL: inside `protect`, and with a guarded role."""

from contextlib import closing

import psycopg
import pytest
import sqlalchemy
from langchain.agents import create_agent
from langchain_core.language_models import GenericFakeChatModel
from langchain_core.messages import AIMessage, ToolMessage
from langgraph.checkpoint.memory import InMemorySaver
from langgraph.errors import GraphRecursionError
from langgraph.types import Command, interrupt
from tests.postgres.clients import ITEMS, done, numbers, steps

from amends.integrations import RolledBack
from amends.integrations.langchain import protect
from amends.tools import contract

THREAD = {"configurable": {"thread_id": "chat"}}


class ScriptedModel(GenericFakeChatModel):
    def bind_tools(self, tools, **options):
        return self


def build_agent(tool, queries, **options):
    calls = [{"name": tool.__name__, "args": {"query": each}, "id": f"call-{at}"} for at, each in enumerate(queries)]
    model = ScriptedModel(messages=iter([*(AIMessage("", tool_calls=[call]) for call in calls), "Done."]))
    agent = create_agent(model, [tool], checkpointer=InMemorySaver())
    return protect(agent, contracts=[contract("sql_db_*", effect="none")], **options)


def build_tool(url):
    """Return a tool that makes the same SQLAlchemy calls as the query tool of LangChain's SQL toolkit."""
    engine = sqlalchemy.create_engine(url.replace("postgresql", "postgresql+psycopg2"), poolclass=sqlalchemy.NullPool)

    def sql_db_query(query: str) -> str:
        """Run SQL."""
        try:
            with engine.begin() as connection:
                cursor = connection.execute(sqlalchemy.text(query), {})
                return str(cursor.fetchall()) if cursor.returns_rows else ""
        except sqlalchemy.exc.SQLAlchemyError as error:
            return f"Error: {error}"

    return sql_db_query


def answers(result):
    return [each.content for each in result["messages"] if isinstance(each, ToolMessage)]


@pytest.fixture
def guarded_url(database):
    """The URL of a guarded role that may change three rows, and that could create tables without the guard."""
    role = f"agent_of_{database.name}"
    database.run(f"{ITEMS}; create table parts (item int references items on delete cascade)")
    database.run("insert into parts values (1), (1), (1), (2)")
    database.run(f"create role {role} login; grant all on items, parts to {role}; grant all on schema public to {role}")
    database.install(guarded=[role], rows_max=3)
    return database.server.url(database.name, role)


@pytest.mark.parametrize("method", ["invoke", "ainvoke"])
async def test_the_transactions_of_a_sql_tool_are_the_steps_of_its_agent(database, sandbox, method):
    database.run(ITEMS)
    add = "update items set n = n + 1"
    agent = build_agent(
        build_tool(database.url), [add, "selec", add, "select sum(n) from items"], succeeded=lambda _: False
    )
    with pytest.raises(RolledBack) as rollback:
        await done(getattr(agent, method)({"messages": "Go."}, THREAD))
    assert answers(rollback.value.result)[-1] == "[(6,)]"
    assert [each.tool_name for each in steps(sandbox)] == ["postgres.transaction"] * 2
    sandbox.settle()
    assert (numbers(database), sandbox.incidents()) == ([0, 0, 0], [])


def test_a_tool_that_runs_again_after_an_interrupt_has_both_its_writes_undone(database, sandbox):
    def sql_db_confirmed(query: str) -> str:
        """Run SQL, and then ask the user."""
        connection.execute(query)
        return interrupt("Is that right?")

    database.run(ITEMS)
    agent = build_agent(sql_db_confirmed, ["update items set n = n + 1"])
    with psycopg.connect(database.url, autocommit=True) as connection:
        agent.invoke({"messages": "Go."}, THREAD)
        agent.invoke(Command(resume="yes"), THREAD)
    assert numbers(database) == [2, 2, 2]
    sandbox.roll_back(agent.last_run.workflow_id)
    assert (numbers(database), sandbox.incidents()) == ([0, 0, 0], [])


def test_the_model_is_told_why_the_guard_has_refused_its_sql(database, sandbox, guarded_url):
    refusals = {
        "create table more (n int)": "may not run CREATE TABLE",
        "create temporary table more (n int)": "may not run CREATE TABLE",
        "select 1 as n into more": "may not run SELECT INTO",
        "do $$ begin execute 'create view more as select 1'; end $$": "may not run CREATE VIEW",
        "update parts set item = 3": "at most 3 rows",
        "delete from items where id = 1": "at most 3 rows",
        "truncate parts": "at most 3 rows",
        "update items set n = 1; update items set n = 2": "at most 3 rows",
        "commit; update items set n = 1": "only inside a workflow",
        "reset all; update items set n = 1": "only inside a workflow",
        "update items set n = 1; commit": "Send the statements without COMMIT",
    }
    before = database.contents()
    agent = build_agent(build_tool(guarded_url), [*refusals, "update items set n = 7"])
    *errors, last = answers(agent.invoke({"messages": "Go."}, THREAD))
    for error, expected in zip(errors, refusals.values(), strict=True):
        assert expected in error
    assert (last, numbers(database), len(steps(sandbox))) == ("", [7, 7, 7], 1)
    sandbox.roll_back(agent.last_run.workflow_id)
    assert (database.contents(), sandbox.incidents()) == (before, [])


def test_a_guarded_role_writes_only_in_a_transaction_of_a_workflow(database, sandbox, guarded_url):
    def copy_row():
        with connection.cursor().copy("copy items from stdin") as copy:
            copy.write_row([4, 4])

    database.run("create procedure batches() language plpgsql as 'begin commit; delete from parts; end'")
    before = database.contents()
    with closing(psycopg.connect(guarded_url, autocommit=True)) as connection:
        with sandbox.failing_workflow():
            copy_row()
            with pytest.raises(psycopg.Error, match="only inside a workflow"):
                connection.execute("call batches()")
        for write in (copy_row, lambda: connection.execute("truncate parts")):
            with pytest.raises(psycopg.Error, match="only inside a workflow"):
                write()
        assert connection.execute("select count(*) from items").fetchone() == (3,)
    assert (database.contents(), sandbox.incidents()) == (before, [])


def test_the_lost_transaction_of_an_interrupted_turn_is_not_committed_again(database, sandbox):
    database.run(ITEMS)
    add = "update items set n = n + 1"
    with pytest.raises(GraphRecursionError):
        build_agent(build_tool(database.url), [add], chat="keep").invoke(
            {"messages": "Go."}, {**THREAD, "recursion_limit": 2}
        )
    again = build_agent(build_tool(database.url), [add, "update items set n = n * 5"], chat="keep")
    assert "was not run" in answers(again.invoke({"messages": "Go."}, THREAD))[0]
    sandbox.advance("1h")
    assert (numbers(database), sandbox.incidents()) == ([5, 5, 5], [])

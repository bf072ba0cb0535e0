"""The transactions of a job with `retry_within` stay between its tries, and are undone together."""

from asyncio import CancelledError
from contextlib import closing, nullcontext, suppress

import pg8000
import psycopg
import pytest
from psycopg.sql import SQL
from sqlalchemy import create_engine
from sqlalchemy.orm import Session
from tests.postgres.clients import DRIVERS, ENGINES, connect
from tests.postgres.databases import column, commit
from tests.services.transaction_cases import CASES, DbApi, play

from amends.integrations import answering, intercept
from amends.integrations.tool_loop import protect
from amends.producers import undo, workflow
from amends.testing import Sandbox
from amends.tools import KEY, WorkflowTurned, compensable, contract, read_only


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


def test_a_retrys_update_that_matches_no_row_opens_no_incident(database, sandbox):
    database.run("create table orders (id int primary key, status text); insert into orders values (1, 'new')")
    database.install()
    books = []

    @compensable("charge")
    def charge(key: str = KEY) -> None:
        books.append("charge")

    charge.undo()(lambda key=KEY: books.append("refund"))
    for _ in range(2):
        with suppress(TimeoutError), workflow("job", retry_within="30m"):
            charge()
            commit(database, "update orders set status = 'paid' where status = 'new'")
            raise TimeoutError
    sandbox.advance("1h")
    assert column(database, "select status from orders") == ["new"]
    assert (books, sandbox.incidents()) == (["charge", "refund"], [])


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


@pytest.mark.parametrize("answer", ["That failed. Try again.", None])
def test_a_chats_retry_gets_the_first_result_whatever_the_tool_catches(database, sandbox, answer):
    database.run("create table tasks (id serial primary key)")
    database.install()

    def add_task():
        try:
            commit(database, "insert into tasks default values")
        except Exception:
            return answer
        return f"Saved as task {column(database, 'select id from tasks')[-1]}."

    tools = protect([add_task], contracts=[contract("add_task", effect="none")], chat="keep")
    for id in ("lost", "again"):
        with answering("first"), suppress(ConnectionError), tools.task(thread="chat") as task:
            (told,) = task.call_tools([("add_task", {}, id)])
            if id == "lost":
                raise ConnectionError
            task.finish("Saved.")
    assert (column(database, "select id from tasks"), "Saved as task 1." in told.text) == ([1], True)


ADD = ["insert into tasks (title) values ('milk')"]
MOVE = ["update tasks set title = 'moved' where id = 1"]
CHANGED = "its rows in public.tasks have since been changed or deleted"


@pytest.mark.parametrize("name", DRIVERS)
@pytest.mark.parametrize(
    ("statements", "meanwhile", "doubt"),
    [
        (ADD, "select", ""),
        (ADD, "update tasks set touched = 1", ""),
        (ADD, "delete from tasks where title = 'milk'", CHANGED),
        (ADD, "update tasks set title = 'tea'", CHANGED),
        (["insert into tasks values (7, 'milk')"], "delete from tasks", CHANGED),
        (MOVE, "update tasks set note = 'another column'", ""),
        (MOVE, "update tasks set title = 'rent'", CHANGED),
        ([*ADD, "update tasks set title = 'tea' where title = 'milk'"], "select", ""),
        ([*MOVE, *ADD], "delete from tasks where title = 'milk'", CHANGED),
        ([*ADD, "update tasks set note = 'n' where title = 'milk'"], "update tasks set title = 'tea'", CHANGED),
        (["delete from tasks"], "insert into tasks values (1, 'rent')", CHANGED),
        (ADD, "alter table tasks drop column note", ""),
        (ADD, "drop function amends.list_changed_tables", "amends could not check that its rows are still there"),
    ],
)
@pytest.mark.sampled
async def test_a_chats_retry_says_what_others_have_done_to_its_rows(
    database, sandbox, name, statements, meanwhile, doubt
):
    database.run("create table tasks (id serial primary key, title text, note text, touched int)")
    database.run("insert into tasks (title) values ('rent')")
    database.install(ignored=["touched"])
    async with connect(name, database.url) as client:

        async def save():
            for statement in statements:
                async with client.transaction():
                    await client.run(statement)
            return "Saved."

        tools = protect([save], contracts=[contract("save", effect="none", label="milk")], chat="keep")
        with answering("first"), suppress(ConnectionError):
            async with tools.task(thread="chat") as task:
                await task.call_tools_async([("save", {}, "lost")])
                raise ConnectionError
        database.run(meanwhile)
        rows = column(database, "select tasks::text from tasks")
        with answering("first") as turn:
            async with tools.task(thread="chat") as task:
                (told,) = await task.call_tools_async([("save", {}, "again")])
                task.finish("Saved.")
    assert column(database, "select tasks::text from tasks") == rows
    assert told.text.partition("arguments")[2].partition(". That")[0].strip("; ") == doubt
    assert told.text.endswith("Saved.")
    warning = "These steps of an interrupted request may be incomplete or no longer in effect: milk."
    assert turn.notice == (warning if doubt else "")


def test_a_model_may_insist_on_a_row_that_a_colleague_has_deleted(database, sandbox):
    database.run("create table tasks (id serial primary key, title text)")
    database.install()
    tools = protect({"save": lambda: commit(database, *ADD)}, contracts=[contract("save", effect="none")], chat="keep")
    with answering("first"), suppress(ConnectionError), tools.task(thread="chat") as task:
        task.call_tools([("save", {}, "lost")])
        raise ConnectionError
    database.run("delete from tasks")
    with answering("first") as turn, tools.task(thread="chat") as task:
        for id in ("again", "insisted"):
            task.call_tools([("save", {}, id)])
        task.finish("Saved.")
    assert (column(database, "select title from tasks"), turn.notice) == (["milk"], "")


@pytest.mark.parametrize("is_decorated", [False, True])
@pytest.mark.parametrize("is_stopped_inside", [False, True])
@pytest.mark.parametrize("message", ["first", "retyped"])
def test_a_chats_retry_is_not_told_that_its_own_row_is_in_the_way(
    database, sandbox, message, is_stopped_inside, is_decorated
):
    database.run("create table orders (id int primary key)")
    database.install()
    stops = [CancelledError] * is_stopped_inside

    def order(id: int) -> str:
        commit(database, f"insert into orders values ({id})")
        if stops:
            raise stops.pop()
        return "Ordered."

    tool = read_only("shop.order", label="the order")(order) if is_decorated else order
    contracts = [] if is_decorated else [contract("order", effect="none", label="the order")]
    tools = protect([tool], contracts=contracts, chat="keep", undo_for="1h")
    with answering("first"), suppress(ConnectionError, CancelledError), tools.task(thread="chat") as task:
        task.call_tools([("order", {"id": 7}, "lost")])
        raise ConnectionError
    with answering(message) as turn, tools.task(thread="chat") as task:
        (told,) = task.call_tools([("order", {"id": 7}, "again")])
        task.finish("Done.")
    assert (told.is_error, told.text.endswith("Ordered.")) == (is_stopped_inside, not is_stopped_inside)
    assert ("not done" in turn.notice, "may be incomplete" in turn.notice) == (False, True)
    assert "duplicate key" in told.text
    assert column(database, "select id from orders") == [7]
    assert (undo(message, thread="chat").is_undone, column(database, "select id from orders")) == (True, [])
    with answering("another"), tools.task(thread="chat") as task:
        database.run("insert into orders values (8)")
        assert task.call_tools([("order", {"id": 8}, "taken")])[0].is_error
        task.finish("That id is taken.")


class Psycopg:
    def __init__(self, connection):
        self.run = connection.execute
        self.transaction = self.savepoint = connection.transaction

    def store(self, name):
        self.run("insert into accounts values (%s)", [name])

    def look(self):
        self.run("select name from accounts")

    def take_rows(self):
        return sorted(name for (name,) in self.run("delete from accounts returning name"))


@pytest.fixture(params=["intercepted", "plain"])
def maybe_intercepted(request, database):
    database.run("create table accounts (name text primary key)")
    database.install()
    with intercept(contracts=["postgres"]) if request.param == "intercepted" else nullcontext():
        yield


@pytest.fixture
def plain_sandbox():
    with Sandbox(contracts=["postgres"]) as running:
        yield running


@pytest.mark.parametrize("case", CASES)
def test_a_tools_write_is_replayed_only_if_it_was_committed(database, maybe_intercepted, case):
    with psycopg.connect(database.url, autocommit=True) as connection:
        assert play(case, Psycopg(connection), contracts=["postgres"]) == CASES[case]


@pytest.mark.parametrize("case", CASES)
def test_pg8000(database, case):
    database.run("create table accounts (name text)")
    address = psycopg.conninfo.conninfo_to_dict(database.url)
    address |= {"database": address.pop("dbname"), "port": int(address["port"])}
    with closing(pg8000.connect(**address)) as connection:
        assert play(case, DbApi(connection)) == CASES[case]


@pytest.mark.parametrize("name", DRIVERS + ENGINES)
@pytest.mark.parametrize("query", ["select add_account('ada')", "select * from add_account('ada')"])
async def test_a_retry_repeats_a_write_that_a_function_has_made(database, plain_sandbox, name, query):
    database.run("create table accounts (name text)")
    database.run("create function add_account(text) returns void language sql as 'insert into accounts values ($1)'")
    async with connect(name, database.url) as client:

        @compensable("accounts.open")
        async def open_account(key: str = KEY) -> None:
            await client.run(query)

        open_account.undo(idempotency="natural", commutes=True)(lambda: None)
        for is_last in (False, True):
            with suppress(TimeoutError):
                async with workflow("job", retry_within="30m"), client.transaction():
                    await open_account()
                    if not is_last:
                        raise TimeoutError
    assert (column(database, "select name from accounts"), plain_sandbox.incidents()) == (["ada"], [])


@pytest.mark.parametrize(("cause", "rows", "kinds"), [("fail", [], []), ("deadline", ["ada"], ["contradiction"])])
def test_a_job_that_is_given_up_inside_its_transaction(database, plain_sandbox, cause, rows, kinds):
    database.run("create table accounts (name text)")
    with psycopg.connect(database.url, autocommit=True) as connection:

        @compensable("accounts.open")
        def open_account(key: str = KEY) -> None:
            connection.execute("insert into accounts values ('ada')")

        open_account.undo()(lambda key=KEY: database.run("delete from accounts"))
        with suppress(WorkflowTurned), workflow("job", retry_within="30m", deadline="1m") as job:
            with connection.transaction():
                open_account()
                if cause == "fail":
                    assert not job.fail("no longer wanted").complete
                else:
                    plain_sandbox.advance("2m")
            assert column(database, "select name from accounts") == ["ada"]
    assert column(database, "select name from accounts") == rows
    plain_sandbox.advance("1h")
    assert [each.kind for each in plain_sandbox.incidents()] == kinds


@pytest.mark.parametrize("name", DRIVERS)
async def test_closing_a_connection_rolls_back(database, plain_sandbox, name):
    database.run("create table accounts (name text)")

    @compensable("accounts.open")
    async def open_account(key: str = KEY) -> None:
        pass

    open_account.undo()(lambda key=KEY: None)
    async with workflow("job", retry_within="30m"):
        with suppress(KeyError):
            async with connect(name, database.url) as client:
                await client.run("begin")
                await client.run("insert into accounts values ('ada')")
                await open_account()
                raise KeyError
    plain_sandbox.advance("1h")
    assert [each.kind for each in plain_sandbox.incidents()] == ["abandoned_call"]


@pytest.mark.parametrize("name", DRIVERS + ENGINES)
async def test_each_client_reports_which_of_the_tools_writes_it_has_committed(
    database, plain_sandbox, maybe_intercepted, name
):
    async with connect(name, database.url) as client:

        @compensable("accounts.open", resources=["input.owner"])
        async def open_account(owner: str, key: str = KEY) -> None:
            await client.run(f"insert into accounts values ('{owner}')")

        async def fail_at_the_commit():
            async with client.transaction():
                await open_account("ed")
                await client.run("update accounts set sponsor = 'nobody'")

        open_account.undo(idempotency="natural", commutes=True)(lambda: None)
        with suppress(TimeoutError):
            async with workflow("job", retry_within="30m"):
                async with client.transaction():
                    await open_account("ada")
                    with suppress(KeyError):
                        async with client.savepoint():
                            await open_account("bob")
                            raise KeyError
                async with client.transaction():
                    await open_account("cy")
                    raise TimeoutError
        async with workflow("job", retry_within="30m"), client.transaction():
            for owner in ("ada", "bob", "cy"):
                await open_account(owner)
        with suppress(TimeoutError):
            async with workflow("refused", retry_within="30m"):
                await open_account("di")  # in autocommit mode
                database.run("alter table accounts add sponsor text references accounts initially deferred")
                with pytest.raises(Exception, match="violates foreign key"):
                    await fail_at_the_commit()
                raise TimeoutError
        async with workflow("refused", retry_within="30m"), client.transaction():
            for owner in ("di", "ed"):
                await open_account(owner)
    assert column(database, "select name from accounts") == ["ada", "bob", "cy", "di", "ed"]
    assert plain_sandbox.incidents() == []


@pytest.mark.parametrize("statement", [SQL("select 1"), b"select 1"], ids=["composed", "bytes"])
def test_a_job_can_send_a_statement_that_is_no_string_through_a_session(database, sandbox, statement):
    engine = create_engine("postgresql+psycopg://", creator=lambda: psycopg.connect(database.url))
    with Session(engine) as session, workflow("job", retry_within="30m"):

        @compensable("accounts.look")
        def look(key: str = KEY) -> int:
            return session.connection().exec_driver_sql(statement).scalar()

        look.undo(idempotency="natural", commutes=True)(lambda: None)
        assert (look(), session.connection().exec_driver_sql(statement).scalar()) == (1, 1)
    engine.dispose()


def fail_after(database, *statements):
    with suppress(TimeoutError), workflow("job", on_existing="retry"):
        with psycopg.connect(database.url, autocommit=True) as connection:
            for statement in statements:
                connection.execute(statement)
        raise TimeoutError


@pytest.mark.parametrize(
    "statement",
    [
        "alter table orders add column if not exists note text not null default 'none'",
        "alter table orders add column if not exists id serial unique",
        "alter table orders drop column if exists gone, drop constraint if exists gone",
        "create table if not exists orders (id int primary key); create index if not exists notes on orders (note)",
    ],
)
def test_a_migration_that_changes_nothing_leaves_the_job_free_to_run_again(database, sandbox, statement):
    database.run("create table orders (id int primary key, note text); create index notes on orders (note)")
    database.install()
    fail_after(database, statement, f"insert into orders values (1); {statement}")
    sandbox.settle()
    assert (column(database, "select id from orders"), sandbox.incidents()) == ([], [])
    with workflow("job", on_existing="retry"):
        commit(database, "insert into orders values (2)")
    assert column(database, "select id from orders") == [2]


@pytest.mark.parametrize(
    ("statement", "name"),
    [
        ("alter table orders add column if not exists code text default 'secret'", "ALTER TABLE on public.orders"),
        ("alter table orders alter note set default 'secret'", "ALTER TABLE on public.orders"),
        ("drop index notes; alter table orders add if not exists note text", "DROP INDEX on public.notes"),
        ("set track_counts = off; alter table orders add code text", "ALTER TABLE on public.orders"),
        ("create index concurrently codes on orders (id) where note = 'secret'", "CREATE INDEX"),
    ],
)
def test_the_incident_of_a_migration_names_its_command_without_values(database, sandbox, statement, name):
    database.run("create table orders (id int primary key, note text); create index notes on orders (note)")
    database.install()
    fail_after(database, statement)
    sandbox.settle()
    [incident] = sandbox.incidents()
    assert f"the command {name}" in incident.detail
    assert "secret" not in repr(sandbox.events())

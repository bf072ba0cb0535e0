"""The real postgres-mcp behind the proxy, with the state machine and the undo in this process."""

import asyncio
import json

import psycopg
import pytest
from tests.postgres.databases import Database
from tests.postgres.mcp_server import Client, Server, encode

from amends.compensators.execution.mcp_session import httpx
from amends.integrations import RolledBack
from amends.integrations.agents import Adapter, Protection, ToolCall
from amends.integrations.mcp_proxy import streamable_http
from amends.integrations.mcp_proxy.gateway import Gateway
from amends.integrations.mcp_proxy.tool_contracts import ToolContracts
from amends.integrations.mcp_proxy.workflows import Client as Connection
from amends.integrations.postgres import fitting
from amends.integrations.postgres.checks import check_database
from amends.integrations.postgres.database import connect
from amends.integrations.propagation.settings import load_service_settings
from amends.schemas.commands import Phase
from amends.schemas.contract import Contract
from amends.schemas.facts import StepEvent, StepStatus
from amends.schemas.payload.codec import decode_payload
from amends.schemas.serialization.codec import decode_as
from amends.testing import Sandbox
from amends.tools import contract
from amends.tools.errors import ContractError

ROLE = "mcp_agent"
TABLES = f"""
drop table if exists customers, orders cascade;
create table customers (id int primary key, name text unique);
create table orders (id int primary key, customer int references customers on delete cascade, total int);
insert into customers values (1, 'private ann'), (2, 'private bob');
insert into orders values (1, 1, 10), (2, 2, 20);
grant all on customers, orders to {ROLE}
"""
WITHOUT_EFFECT = {
    "select name from customers": "private ann",
    "update customers set name = 'private' where false": "No results",
    "update customers set name = 'private ann'": "duplicate key",
    "private nonsense": "syntax error",
    "create temporary table private (n int)": "may not run CREATE TABLE",
    "insert into orders select generate_series(3, 103)": "at most 100 rows",
}
HALF_DONE = "update orders set total = 0; commit; delete from orders where id = 1; select 1 / 0"


@pytest.fixture(scope="module")
def shared_database(postgres):
    with Database(postgres, "postgres") as admin:
        admin.run("create database mcp template installed")
        admin.run(f"create role {ROLE} login")
    with Database(postgres, "mcp") as database:
        database.install(guarded=[ROLE], rows_max=100, keep_ms=3_600_000)
        yield database


@pytest.fixture(scope="module")
def server(shared_database):
    running = Server(shared_database.server.url("mcp", ROLE))
    yield running
    running.stop()


@pytest.fixture
def database(shared_database, monkeypatch):
    monkeypatch.setenv("AMENDS_POSTGRES__URL", shared_database.url)
    shared_database.run(TABLES)
    return shared_database


@pytest.fixture
def sandbox(database, monkeypatch):
    monkeypatch.setenv("AMENDS_SERVICES__SECRETS", "a secret that the agent and the proxy share")
    with Sandbox(contracts=["postgres"]) as running:
        yield running
        recorded = repr(running.events())
        assert "private" not in recorded
        assert "update orders" not in recorded


@pytest.fixture
def gateway(sandbox):
    services = load_service_settings(None, needs_secret=True)
    return Gateway(sandbox.runtime, ToolContracts("db", ["postgres"]), unclassified="block", services=services)


@pytest.fixture
async def client(gateway, server):
    connected = Client(gateway, server)
    yield connected
    await connected.relay.close()


def find_steps(sandbox, status):
    return [event for event in sandbox.events() if isinstance(event, StepEvent) and event.status is status]


async def end(client, sandbox, outcome):
    await client.end(outcome)
    sandbox.settle()
    return sandbox.phase(), [incident.detail for incident in sandbox.incidents()]


async def run_agent(client, *statements, together=False, **options):
    """Send the statements as a protected agent's calls, and return what the model gets."""
    declared = {"contracts": [contract("execute_sql", effect="none", error_text="Error")], **options}
    async with Protection(Adapter(), {"execute_sql": None}, declared).run(task="task") as run:
        calls = [ToolCall("execute_sql", {"sql": sql}, f"call-{n}") for n, sql in enumerate(statements)]
        if together:
            return await asyncio.gather(*(run.call_async(call, client.call_as_agent) for call in calls))
        return [await run.call_async(call, client.call_as_agent) for call in calls]


async def test_writes_are_counted_and_undone_and_another_writers_change_is_kept(client, sandbox, database, caplog):
    before = database.contents()
    assert "private bob" in await client.call(sql="delete from customers where id = 2 returning name")
    await asyncio.gather(*(client.call(sql=f"update orders set total = total * 2 + {n}") for n in range(3)))
    assert database.run("select total from orders") == [(84,)]
    database.run("update customers set name = 'anne'")
    deleted = {"inserted": 0, "updated": 0, "deleted": 1}
    output = decode_payload(find_steps(sandbox, StepStatus.SUCCEEDED)[0].output_payload)
    assert {"rtable public.customers", "rtable public.orders"} < set(output.pop("claims"))
    assert output == {"rows": 2, "tables": {"public.customers": deleted, "public.orders": deleted}}
    assert await end(client, sandbox, "failed") == (Phase.COMPENSATED, [])
    assert database.contents() == before | {"customers": ["(1,anne)", '(2,"private bob")']}
    assert "contract" not in caplog.text  # the shipped file names exactly the server's tools


@pytest.mark.parametrize(("outcome", "phase"), [("succeeded", Phase.SUCCEEDED), ("failed", Phase.COMPENSATED)])
async def test_reads_and_failed_statements_need_no_operator(client, sandbox, database, outcome, phase):
    before = database.contents()
    for sql, expected in WITHOUT_EFFECT.items():
        assert expected in await client.call(sql=sql)
    assert "validation error" in await client.call(sql=7)
    assert "orders" in await client.call("list_objects", schema_name="public")
    assert "only inside a workflow" in await client.call("explain_query", sql="delete from orders", analyze=True)
    assert await end(client, sandbox, outcome) == (phase, [])
    assert database.contents() == before


async def test_the_committed_part_of_a_failed_call_is_undone(client, sandbox, database):
    before = database.contents()
    assert "division by zero" in await client.call(sql=HALF_DONE)
    assert database.run("select total from orders") == [(0,), (0,)]
    assert await end(client, sandbox, "failed") == (Phase.COMPENSATED, [])
    assert database.contents() == before


async def test_a_write_whose_count_is_lost_is_found_by_the_probe(client, sandbox, database):
    def fail_count(line):
        if is_count := b"close_tag" in line:
            client.relay.from_server(encode(id=json.loads(line)["id"], error={"code": -32603, "message": "busy"}))
        return is_count

    before, client.intercept = database.contents(), fail_count
    await client.call(sql="delete from orders")
    assert (len(find_steps(sandbox, StepStatus.UNKNOWN)), database.contents()["orders"]) == (1, [])
    await client.end("failed")
    sandbox.advance("1m")
    assert (sandbox.phase(), database.contents()) == (Phase.COMPENSATED, before)


@pytest.mark.parametrize("level", ["read committed", "repeatable read", "serializable"])
async def test_a_call_that_arrives_after_its_probe_is_refused(client, sandbox, database, level):
    before, held = database.contents(), asyncio.Future()
    client.intercept = lambda line: b"/* amends:" in line and not held.set_result(json.loads(line))
    meta = {"dev.amends/workflow": "test"}
    id, _ = client.send("tools/call", name="execute_sql", arguments={"sql": "delete from orders"}, _meta=meta)
    tagged = (await held)["params"]["arguments"]["sql"]
    with psycopg.connect(database.server.url("mcp", ROLE)) as late:
        late.execute(f"set transaction isolation level {level}; select from orders")  # a snapshot from before the probe
        client.relay.from_client(encode(method="notifications/cancelled", params={"requestId": id}))
        await client.end("failed")
        sandbox.advance("1m")
        assert (sandbox.phase(), sandbox.incidents()) == (Phase.COMPENSATED, [])
        with pytest.raises(psycopg.DatabaseError, match="given up or undone"):
            late.execute(tagged)
    assert database.contents() == before


async def test_a_call_that_the_server_answers_early_cannot_write_afterwards(client, sandbox, database):
    def time_out(line):
        if is_tagged := b"/* amends:" in line:
            held.append(call := json.loads(line))
            client.relay.from_server(encode(id=call["id"], result={"content": [{"type": "text", "text": "timeout"}]}))
        return is_tagged

    held, client.intercept = [], time_out
    await client.call(sql="delete from orders")
    with psycopg.connect(database.server.url("mcp", ROLE)) as late, pytest.raises(psycopg.Error, match="given up"):
        late.execute(held[0]["params"]["arguments"]["sql"])


def run_one_by_one(client, database):
    """Answer tagged calls as DBHub does: it splits a text, and limits each statement that begins with SELECT."""

    def answer(line):
        if is_tagged := b"/* amends:" in line:
            call = json.loads(line)
            with psycopg.connect(database.server.url("mcp", ROLE)) as connection:
                for each in filter(None, map(str.strip, call["params"]["arguments"]["sql"].split(";"))):
                    cursor = connection.execute(f"{each} limit 1" if each.startswith("select") else each)
                text = str(cursor.fetchall() if cursor.description else "done")
            client.relay.from_server(encode(id=call["id"], result={"content": [{"type": "text", "text": text}]}))
        return is_tagged

    client.intercept = answer


async def test_a_server_that_splits_the_text_keeps_its_row_limit_and_has_each_write_undone(client, sandbox, database):
    before = database.contents()
    run_one_by_one(client, database)
    assert await client.call(sql="select id from orders order by id;") == "[(1,)]"
    await client.call(sql="select 1; update orders set total = 0 -- all\n; delete from orders where id = 1")
    assert database.run("select id, total from orders") == [(2, 0)]
    assert (await end(client, sandbox, "failed"), database.contents()) == ((Phase.COMPENSATED, []), before)


@pytest.mark.parametrize(
    "name",
    [
        "'a;b'",
        "$x$a;b$x$",
        "'a' /* ; */ || ';b'",
        r"replace(e'a\';b', chr(39), '')",
        "/* /* */ it's */ 'a;b'",
        "left('a;b /* amends:00000000-0000-0000-0000-000000000000 */', 3)",
    ],
)
async def test_the_comment_changes_no_value(client, sandbox, database, name):
    before = database.contents()
    await client.call(sql=f"update customers set name = {name} where id = 1; -- done")
    assert database.run("select name from customers where id = 1") == [("a;b",)]
    assert (await end(client, sandbox, "failed"), database.contents()) == ((Phase.COMPENSATED, []), before)


async def test_an_installation_that_reads_only_a_leading_comment_gets_one(client, sandbox, database):
    before = database.contents()
    as_released = {"describe_session": ("'reads_last_comment', true,", ""), "enter_writer": ("'^.*/", "'^/")}
    current = {name: database.run(f"select pg_get_functiondef('amends.{name}'::regproc)")[0][0] for name in as_released}
    try:
        for name, change in as_released.items():
            database.run(current[name].replace(*change))
        await client.call(sql="delete from orders")
    finally:
        database.run(";".join(current.values()))
    assert database.contents()["orders"] == []
    assert (await end(client, sandbox, "failed"), database.contents()) == ((Phase.COMPENSATED, []), before)


async def test_a_lost_log_is_an_incident(client, sandbox, database):
    await client.call(sql="delete from orders")
    database.run("delete from amends.changes")
    _, [detail] = await end(client, sandbox, "failed")
    assert "no longer has the log" in detail


async def test_the_undo_fits_the_guards_row_limit_and_the_age_of_the_log(client, sandbox, monkeypatch):
    monkeypatch.setattr(fitting, "_ROWS_PER_LEASE", 30)
    await client.call(sql="delete from orders")
    [started] = find_steps(sandbox, StepStatus.STARTED)
    undo = decode_as(Contract, started.contract).undo
    assert (undo.lease_ms, undo.window_ms) == (4 * 30_000, 3_600_000)


@pytest.mark.parametrize(
    ("damage", "repair", "expected"),
    [
        ("drop trigger amends_rows on orders", "call amends.cover()", "A write to public.orders could not be undone"),
        (
            f"alter event trigger amends_guard disable; grant create on schema public to {ROLE}",
            f"alter event trigger amends_guard enable; revoke create on schema public from {ROLE}",
            f"--guard {ROLE}",
        ),
        ("alter schema amends rename to other", "alter schema other rename to amends", "`amends postgres install`"),
    ],
)
async def test_no_call_is_made_once_a_write_could_go_unlogged(client, database, damage, repair, expected):
    await client.call(sql="select 1")
    before = database.contents()
    database.run(damage)
    try:
        assert expected in await client.call(sql="update orders set total = 0")
        with pytest.raises(RolledBack, match=expected.split("`")[0] or "did not answer"):
            await run_agent(client, "update orders set total = 0")
    finally:
        database.run(repair)
    assert database.contents() == before


async def test_a_role_that_cannot_run_ddl_needs_no_event_trigger(client, database, sandbox):
    before = database.contents()
    database.run("alter event trigger amends_guard disable")
    try:
        assert "must be owner" in await client.call(sql="alter table orders disable trigger all")
        await client.call(sql="update orders set total = 0")
        assert database.contents() != before
        _, details = await end(client, sandbox, "failed")
    finally:
        database.run("alter event trigger amends_guard enable")
    assert (database.contents(), details) == (before, [])


async def test_no_call_is_made_while_the_role_has_a_session_from_before_its_guard(client, database):
    before, alter = database.contents(), f"alter role {ROLE} in database mcp set amends.guarded_at"
    query = "select s from pg_db_role_setting, unnest(setconfig) s where setrole = %s::regrole and s like '%%_at=%%'"
    [(setting,)] = database.run(query, [ROLE])
    await client.call(sql="select 1")
    database.install(unguarded=[ROLE])
    try:
        with psycopg.connect(database.server.url("mcp", ROLE)) as older:
            database.install(guarded=[ROLE], rows_max=100)
            assert "from before it was guarded" in await client.call(sql="update orders set total = 0")
            with connect(database.url) as connection:
                assert str(older.info.backend_pid) in "".join(check_database(connection).warnings)
    finally:
        database.run(f"{alter} = '{setting.partition('=')[2]}'")  # the server is shared with the other tests
    assert database.contents() == before
    database.install(guarded=[ROLE], rows_max=100)
    assert "private ann" in await client.call(sql="select name from customers")


def test_a_role_without_the_guard_is_reported(database):
    [(token,)] = database.run("select amends.describe_session()")
    assert not json.loads(bytes.fromhex(token.split("_")[1]))["is_guarded"]


async def test_an_agents_reads_and_failed_statements_do_not_fail_its_run(client, sandbox, database):
    answers = await run_agent(client, "update orders set total = 0", *WITHOUT_EFFECT, requires=["execute_sql"])
    assert all(expected in answer for expected, answer in zip(WITHOUT_EFFECT.values(), answers[1:], strict=True))
    sandbox.settle()
    assert ([sandbox.phase(id) for id in sandbox.workflows()], sandbox.incidents()) == ([Phase.SUCCEEDED], [])
    assert database.run("select total from orders") == [(0,), (0,)]


async def test_an_agents_parallel_writes_are_undone_with_its_task(client, sandbox, database):
    before, statements = database.contents(), ["update orders set total = total + 1"] * 3

    def reject(ending):
        assert database.run("select sum(total) from orders") == [(36,)]
        return False

    with pytest.raises(RolledBack, match="`succeeded` rule"):
        await run_agent(client, *statements, together=True, succeeded=reject)
    assert (database.contents(), sandbox.incidents(), len(sandbox.workflows())) == (before, [], 1)


async def test_an_agents_half_done_call_fails_its_run_and_is_undone(client, sandbox, database):
    before = database.contents()
    with pytest.raises(RolledBack, match="execute_sql failed"):
        await run_agent(client, HALF_DONE)
    assert (database.contents(), sandbox.incidents()) == (before, [])


async def test_an_undeclared_error_text_undoes_no_committed_statement(client, sandbox, database):
    [answer] = await run_agent(client, HALF_DONE, contracts=[contract("execute_sql", effect="none")])
    sandbox.settle()
    assert "division by zero" in answer
    assert (database.run("select id, total from orders"), sandbox.incidents()) == ([(1, 0), (2, 0)], [])


async def test_the_tag_reaches_a_server_over_http(gateway, server, sandbox, database):
    async def relay(request):
        assert int(request.headers["content-length"]) == len(request.content)
        loop, answer = asyncio.get_running_loop(), asyncio.Future()
        server.on_line = lambda line: loop.call_soon_threadsafe(answer.set_result, line)
        server.write(request.content.rstrip() + b"\n")
        return httpx.Response(200, content=await answer)

    before, connection = database.contents(), Connection()
    params = {"name": "execute_sql", "arguments": {"sql": "truncate orders"}, "_meta": {"dev.amends/workflow": "test"}}
    call = {"jsonrpc": "2.0", "id": "http", "method": "tools/call", "params": params}
    request = httpx.Request("POST", "http://127.0.0.1/mcp", json=call)
    await gateway.call(connection, call, streamable_http._Exchange(httpx.MockTransport(relay), request, call, None))
    assert database.contents()["orders"] == []
    await gateway.workflows.report(connection, "test", failed=True)
    sandbox.settle()
    assert database.contents() == before


def test_a_file_can_name_another_tool_and_replace_the_shipped_one(tmp_path):
    (path := tmp_path / "db.yaml").write_text("tools: {query: {postgres_sql: text}, execute_sql: {effect: none}}")
    assert ToolContracts("db", ["postgres", str(path)]).sql_arguments == {"query": "text"}


@pytest.mark.parametrize(
    "entry",
    [
        "execute_sql: {approval: 1h}",
        "q: {postgres_sql: sql, effect: none}",
        "q: {postgres_sql: 1}",
        "q*: {postgres_sql: a}",
    ],
)
def test_an_entry_that_would_be_ignored_is_rejected(tmp_path, entry):
    (path := tmp_path / "db.yaml").write_text(f"tools: {{{entry}}}")
    with pytest.raises(ContractError, match="only `postgres_sql: ARGUMENT`"):
        ToolContracts("db", ["postgres", str(path)])

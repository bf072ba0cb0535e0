"""Calls that an agent records itself, through a proxy and a filesystem server that are started for each call."""

import asyncio
import contextvars
import uuid

import pytest
from mcp import ClientSession, StdioServerParameters, stdio_client
from tests.mcp_proxy.deployment import stdio_client as plain_client

from amends.integrations import NotProtected, RolledBack, record_mcp_calls
from amends.integrations.agents import Adapter, Answer, Protection, ToolCall
from amends.producers import workflow
from amends.tools import reversible

pytestmark = [pytest.mark.kafka, pytest.mark.redis]

SECRETS, SECRET = "AMENDS_SERVICES__SECRETS", "a secret that the agent and the proxy share"


@pytest.fixture
def notes(deployment, monkeypatch):
    monkeypatch.setenv(SECRETS, SECRET)
    path = deployment.folder / "files" / uuid.uuid4().hex
    path.write_text("one two")
    return path


def client(deployment, tool, on_disconnect="undo", secret=SECRET):
    """Return a function that calls a tool in a session of its own."""
    command, *args = deployment.proxy_command("files", "--on-disconnect", on_disconnect)
    server = StdioServerParameters(command=command, args=args, env=deployment.environment | {SECRETS: secret})

    async def invoke(arguments):
        async with stdio_client(server, errlog=None) as streams, ClientSession(*streams) as session:
            await session.initialize()
            try:
                return await session.call_tool(tool, arguments)
            except NotProtected as error:  # as frameworks do, which show it to the model
                return f"Error: {error}"

    return invoke


def protection(deployment, **options):
    given = {"runtime": deployment.runtime, "report_within": "180s", "confirm_within": "180s", **options}
    return Protection(Adapter(), {"edit_file": None, "write_file": None}, given)


def edit(path, old, new):
    return ToolCall("edit_file", {"path": str(path), "edits": [{"oldText": old, "newText": new}]}, f"call-{old}")


@pytest.mark.exhaustive
async def test_parallel_edits_and_a_write_under_another_name_are_all_undone(deployment, notes):
    invoke = client(deployment, "edit_file")

    async def task():
        async with protection(deployment).run() as run:
            await asyncio.gather(*(run.call_async(edit(notes, word, word.upper()), invoke) for word in ("one", "two")))
            assert notes.read_text() == "ONE TWO"
            write = ToolCall("write_file", {"path": notes.name, "content": "relative"}, "call-write")
            await run.call_async(write, client(deployment, "write_file"))
            await run.call_async(edit(notes, "missing", ""), invoke)

    with pytest.raises(RolledBack, match="edit_file failed") as failure:
        await task()
    assert [step.fate for step in failure.value.report.steps] == ["did not happen", *["undone"] * 3]
    assert notes.read_text() == "one two"


async def test_a_resumed_run_repeats_no_call_and_remembers_a_failure(deployment, notes):
    invoke, task = client(deployment, "edit_file"), uuid.uuid4().hex
    async with protection(deployment).run(task=task) as run:
        await run.call_async(edit(notes, "one", "one more"), invoke)
        await run.call_async(edit(notes, "missing", ""), invoke)
        run.pause()

    async def resume():
        async with protection(deployment).run(task=task, resuming=True) as run:
            assert isinstance(await run.call_async(edit(notes, "one", "one more"), invoke), Answer)
            assert notes.read_text() == "one more two"

    with pytest.raises(RolledBack, match="edit_file failed"):
        await resume()
    assert notes.read_text() == "one two"


async def test_a_write_between_the_capture_and_the_call_is_what_the_rollback_restores(deployment, notes):
    def write_once(contract, arguments):
        if contract.tool_name == "files.edit_file" and notes.read_text() == "one two":
            notes.write_text("one two three")

    async with protection(
        deployment, preflight=write_once, succeeded=lambda ending: False, on_rollback="return"
    ).run() as run:
        await run.call_async(edit(notes, "one", "1"), client(deployment, "edit_file"))
        assert notes.read_text() == "1 two three"
    assert notes.read_text() == "one two three"


async def test_a_call_that_has_lost_its_context_stops_the_run(deployment, notes):
    invoke = client(deployment, "edit_file", "keep")

    async def in_worker(arguments):
        return await asyncio.create_task(invoke(arguments), context=contextvars.Context())

    with pytest.raises(NotProtected, match="copy_context"):
        async with protection(deployment).run() as run:
            await run.call_async(edit(notes, "one", "1"), in_worker)
    assert notes.read_text() == "one two"


async def test_a_proxy_with_another_secret_is_reported_and_refused_if_it_would_undo_a_success(
    deployment, notes, caplog
):
    other = "another secret that only the proxy has"
    with pytest.raises(NotProtected, match=SECRETS):
        async with protection(deployment).run() as run:
            await run.call_async(edit(notes, "one", "1"), client(deployment, "edit_file", "undo", other))
    async with protection(deployment).run() as run:
        await run.call_async(edit(notes, "two", "2"), client(deployment, "edit_file", "keep", other))
    assert notes.read_text() == "one 2"
    assert "edit_file is not part of its caller's workflow" in caplog.text


async def test_a_plain_workflow_records_a_call_unless_a_tool_around_it_has_an_undo(deployment, notes):
    record_mcp_calls()
    invoke = client(deployment, "write_file")

    @reversible("default.save")
    async def save(path: str):
        await invoke({"path": path, "content": "saved"})

    save.undo(arguments={"path": "input.path"})(lambda path: None)

    async with workflow(notes.name, runtime=deployment.runtime, confirm_within="180s", undo_abandoned=True) as opened:
        await invoke({"path": str(notes), "content": "written"})
        await save(f"{notes}.saved")
        calls = await opened.resolve_calls_async(within=0)
    assert [call.tool_name for call in calls] == ["files.write_file", "default.save"]
    assert (notes.read_text(), notes.with_suffix(".saved").read_text()) == ("written", "saved")


def test_a_call_with_an_invalid_ticket_is_not_forwarded(deployment, notes):
    with plain_client(deployment.proxy_command("files"), deployment.environment | {SECRETS: SECRET}) as proxy:
        response = proxy.attempt("write_file", {"dev.amends/ticket": "not.signed"}, path=str(notes), content="")
    assert "not signed" in response["error"]["message"]
    assert notes.read_text() == "one two"

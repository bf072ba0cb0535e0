"""Receipts and notices name a call by its label, and only the server gets its values."""

import threading
from contextlib import suppress
from http.server import BaseHTTPRequestHandler, HTTPServer
from typing import Annotated
from uuid import uuid4

import httpx
import pytest

from amends.integrations import answering, intercept
from amends.integrations.agents.state.context import position
from amends.integrations.tool_loop import protect
from amends.producers import receipt, undo
from amends.schemas.rules.labels import fill_label
from amends.testing import Sandbox
from amends.tools import Secret, contract, read_only, reversible


@pytest.fixture(autouse=True)
def sandbox():
    with Sandbox() as opened:
        yield opened


@pytest.fixture
def rename():
    titles = {1: "Gas"}

    @reversible("tasks.rename", label="renaming {captured|task {id}} to {output.title|a new title}")
    def rename(id: int, title: str, pin: Annotated[str, Secret] = "") -> dict:
        titles[id] = title.title()
        return {"title": titles[id], "note": "internal"}

    rename.capture(lambda id: titles[id])
    rename.restore(arguments={"id": "input.id", "title": "captured"})(lambda id, title: titles.update({id: title}))
    return rename


def say(tool, *calls, fails=False, chat="keep", **options):
    tools = protect({"tool": tool}, chat=chat, undo_for="1h", **options)
    with suppress(ConnectionError), answering(uuid4()) as turn, tools.task(thread="ada") as task:
        for arguments in calls:
            task.call_tools([("tool", arguments, uuid4().hex)])
        if fails:
            raise ConnectionError
        task.finish("Done.")
    return turn


def test_only_the_server_gets_the_values_of_a_change(rename):
    result = undo(say(rename, {"id": 1, "title": "rent", "pin": "hunter2"}).id)
    [change] = result.changes
    assert result.text() == "Undone: renaming Gas to Rent."
    assert (change.arguments["title"], change.result["note"]) == ("rent", "internal")
    assert "hunter2" not in repr(change.arguments)
    assert "internal" not in repr([result, result.as_json(causes=True)])


@pytest.mark.parametrize("chat", ["keep", True])
def test_the_notices_of_a_failed_turn_and_of_the_next_read_the_result(rename, chat):
    assert "renaming Gas to Rent" in say(rename, {"id": 1, "title": "rent"}, fails=True, chat=chat).notice
    assert "renaming Gas to Rent" in say(rename, chat=chat).notice


@pytest.mark.parametrize(("arguments", "name"), [({"id": 7, "title": "rent"}, "7"), ({}, "…")])
def test_a_call_that_was_not_made_has_its_label(rename, arguments, name):
    assert say(rename, arguments).notice == f"Renaming task {name} to a new title was not done."


def test_an_argument_takes_precedence():
    assert fill_label("{output} {captured}", {"output": "a.pdf", "captured": None}, "new", "old") == "a.pdf …"


class Bank(BaseHTTPRequestHandler):
    def do_POST(self):
        body = self.rfile.read(int(self.headers["content-length"]))
        self.send_response(422 if b"Ada" in body else 204)
        self.end_headers()


@pytest.mark.parametrize(
    ("calls", "notice"), [(["Ada"], "Paying Ada was not done."), (["Ada", "Bob"], ""), (["Ada Bob"], "")]
)
def test_a_refused_request_is_reported_unless_another_replaces_it(calls, notice, request):
    def send(to: str) -> list[int]:
        return [httpx.post(url, json={"to": each}, trust_env=False).status_code for each in to.split()]

    server = HTTPServer(("127.0.0.1", 0), Bank)
    threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
    request.addfinalizer(server.server_close)
    request.addfinalizer(server.shutdown)
    url = f"http://127.0.0.1:{server.server_port}/transfers"
    transfer = contract("bank.transfer", effect="irreversible", request={"method": "POST", "url": url})
    with intercept(contracts=[transfer]):
        own = contract("tool", effect="none", label="paying {to}")
        turn = say(send, *({"to": each} for each in calls), contracts=[own])
    assert (turn.notice, bool(receipt(turn.id).changes)) == (notice, not notice)


@pytest.mark.parametrize(("calls", "notice"), [(["move"], "Seat 1A was not done."), (["move", "upgrade"], "")])
def test_a_failed_tool_without_a_step_gets_a_notice_unless_its_alternative_follows(calls, notice):
    def move(seat: str) -> None:
        raise LookupError(seat)

    contracts = [contract(name, effect="none", label="seat {seat}") for name in ("move", "upgrade")]
    tools = {"move": move, "upgrade": lambda seat: None}
    chat = protect(tools, contracts=contracts, chat="keep", alternatives={"move": ["upgrade"]})
    with answering("m1") as turn, chat.task(thread="ada") as task:
        for name in calls:
            task.call_tools([(name, {"seat": "1A"}, name)])
        task.finish("Done.")
    assert turn.notice == notice


def test_the_context_of_a_running_tool_shows_no_argument():
    shown = []

    @read_only("look")
    def look(pin: Annotated[str, Secret]) -> None:
        shown.append(repr(position.get()))  # as an error reporter prints local variables

    say(look, {"pin": "hunter2"})
    assert len(shown) == 1
    assert "hunter2" not in shown[0]

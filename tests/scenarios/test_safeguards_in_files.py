"""A contract file can declare each safeguard, also for handlers that are HTTP requests."""

from __future__ import annotations

import json
import re
import threading
from contextlib import suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import pytest

from amends.producers import workflow
from amends.testing import AgentKilled, Sandbox
from amends.tools import CallOptions, ContractError
from amends.tools.calling.dispatch import current_runner
from amends.tools.contracts.catalog import Catalog

BOARDS: dict[str, dict] = {}
TITLE = {"now": "old", "log": {}}
FILE = """
tools:
  crm.create_board:
    effect: compensable
    existed_when: "output.created == `false`"
    undo:
      http: {method: DELETE, url: "{base}/boards/{output.id}"}
      credentials: crm
      deletes_data: true
    verify:
      http: {method: GET, url: "{base}/boards/{output.id}"}
      undone_when: 404
      still_there_when: 200
      in_use_when: "body.cards > `0`"
    probe:
      http: {method: GET, url: "{base}/boards/{input.name}"}
      present_when: 200
      unclear_when: "body.owner != 'agent'"
      absent_when: 404
      output: body
  crm.purge: {effect: irreversible, destroys_data: input.for_good}
  crm.notify:
    effect: compensable
    undo: {python: "MODULE:leave_email", idempotency: natural, commutes: true, residue: the customer has the email}
  crm.predicted:
    effect: reversible
    capture: {python: "MODULE:read_title", writes: {python: "MODULE:predict_title"}}
    restore: {python: "MODULE:put_title", arguments: {title: captured}}
  crm.probed:
    effect: reversible
    capture: {python: "MODULE:read_title"}
    restore: {python: "MODULE:put_title", arguments: {title: captured}}
    probe:
      http: {method: GET, url: "{base}/log/{input.name}"}
      credentials: crm
      present_when: 200
      written: body.title
""".replace("MODULE", __name__)


def leave_email(): ...


def read_title():
    return TITLE["now"]


def predict_title(name):
    return name.upper()


def put_title(title):
    TITLE["now"] = title


class Crm(BaseHTTPRequestHandler):
    def do_GET(self):
        _, kind, name = self.path.split("/")
        self.reply((BOARDS if kind == "boards" else TITLE["log"]).get(name))

    def do_DELETE(self):
        self.reply(BOARDS.pop(self.path.rpartition("/")[2], None))

    def reply(self, found):
        data = json.dumps(found or {}).encode()
        self.send_response(200 if found else 404)
        self.send_header("content-type", "application/json")
        self.send_header("content-length", str(len(data)))
        self.end_headers()
        self.wfile.write(data)

    def log_message(self, *_):
        pass


@pytest.fixture
def file(tmp_path):
    (tmp_path / "crm.yaml").write_text(FILE)
    return str(tmp_path / "crm.yaml")


@pytest.fixture
def sandbox(file):
    BOARDS.clear()
    TITLE.update(now="old", log={})
    with ThreadingHTTPServer(("127.0.0.1", 0), Crm) as server:
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        try:
            with Sandbox(connections={"crm": {"url": f"http://127.0.0.1:{server.server_port}"}}) as sandbox:
                sandbox.load(file)
                yield sandbox
        finally:
            server.shutdown()


@pytest.fixture
def call(file, sandbox):
    catalog = Catalog([file])

    def create(name, owner="agent"):
        is_new = name not in BOARDS
        return {**BOARDS.setdefault(name, {"id": name, "cards": 0, "owner": owner}), "created": is_new}

    def retitle(name):
        TITLE["now"] = name.upper()
        TITLE["log"][name] = {"title": name.upper()}

    def call(tool, **arguments):
        function = {"create_board": create, "purge": lambda for_good: None}.get(tool, retitle)
        entry = catalog.resolve(f"crm.{tool}", {"type": "object", "properties": {name: {} for name in arguments}})
        return current_runner(entry.name).call(entry.bind(arguments, lambda given: function(**given), CallOptions()))

    return call


def kinds(sandbox):
    return sorted(each.kind for each in sandbox.incidents())


def test_only_the_board_that_the_call_made_is_deleted(sandbox, call):
    BOARDS["theirs"] = {"id": "theirs", "cards": 0}
    with sandbox.failing_workflow():
        call("create_board", name="theirs")
        call("create_board", name="ours")
    assert (list(BOARDS), sandbox.phase()) == (["theirs"], "COMPENSATED")


def test_a_notification_needs_no_operator_and_is_reported(sandbox, call):
    with sandbox.failing_workflow():
        call("create_board", name="ours")
        call("notify", name="ada")
    assert (BOARDS, kinds(sandbox)) == ({}, [])
    assert "the customer has the email" in sandbox.status().story


def test_a_board_that_others_use_is_deleted_only_by_an_operators_decision(sandbox, call):
    with sandbox.failing_workflow():
        call("create_board", name="ours")
        BOARDS["ours"]["cards"] = 2
    assert (list(BOARDS), kinds(sandbox)) == (["ours"], ["changed_since"])
    sandbox.decide(sandbox.incidents()[0], "undo-anyway")
    assert (BOARDS, sandbox.phase()) == ({}, "COMPENSATED")


@pytest.mark.parametrize(("owner", "left", "incidents"), [("agent", [], []), ("kim", ["plan"], ["undo_withheld"])])
def test_a_probe_can_doubt_who_made_the_board(sandbox, call, owner, left, incidents):
    sandbox.lose_answer("crm.create_board")
    with sandbox.failing_workflow(), suppress(TimeoutError):
        call("create_board", name="plan", owner=owner)
    assert (list(BOARDS), kinds(sandbox)) == (left, incidents)


@pytest.mark.parametrize("for_good", [False, True])
def test_the_board_is_kept_if_a_later_call_destroyed_data(sandbox, call, for_good):
    with sandbox.failing_workflow():
        call("create_board", name="copy")
        call("purge", for_good=for_good)
    assert ("copy" in BOARDS, "undo_withheld" in kinds(sandbox)) == (for_good, for_good)


@pytest.mark.parametrize("tool", ["predicted", "probed"])
def test_an_interrupted_overwrite_is_restored(sandbox, call, tool):
    sandbox.kill_in(f"crm.{tool}")
    with suppress(AgentKilled), workflow("test"):
        call(tool, name="new")
    assert TITLE["now"] == "NEW"
    sandbox.settle()
    assert (TITLE["now"], sandbox.phase()) == ("old", "COMPENSATED")


def test_a_check_for_other_users_needs_the_other_answers_of_verify(tmp_path):
    (tmp_path / "wrong.yaml").write_text(FILE.replace("      still_there_when: 200\n", ""))
    with pytest.raises(ContractError, match=r"wrong\.yaml:13: .*in_use_when.*Add still_there_when"):
        Catalog([str(tmp_path / "wrong.yaml")])


def test_a_missing_object_cannot_mean_that_others_use_it(tmp_path):
    (tmp_path / "wrong.yaml").write_text(re.sub("in_use_when: .*", "in_use_when: 404", FILE))
    with pytest.raises(ContractError, match=r"wrong\.yaml:\d+: .*in_use_when: the status 404 cannot prove"):
        Catalog([str(tmp_path / "wrong.yaml")])

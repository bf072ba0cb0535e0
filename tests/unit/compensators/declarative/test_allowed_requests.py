"""A restricted compensator sends only the requests of its own contract files."""

from __future__ import annotations

import copy
import functools
import json
from dataclasses import replace
from http.server import BaseHTTPRequestHandler, HTTPServer

import pytest
from tests.support import pipeline as pipelines
from tests.support.http_server import served

from amends.compensators.declarative.allowed_requests import SETTING, AllowedRequests
from amends.compensators.declarative.connections import Connection
from amends.compensators.execution.handler_runner import Handlers
from amends.integrations.mcp_proxy.tool_contracts import SHIPPED, ToolContracts
from amends.schemas.attributes.contracts import MCP_OPTIONS
from amends.schemas.contract import CallTerms, Idempotency, UndoTerms
from amends.schemas.facts import StepEvent, StepStatus, WorkflowEvent, WorkflowStatus
from amends.schemas.serialization.codec import encode
from amends.tools import KEY, compensable, irreversible
from amends.tools.errors import ContractError
from amends.tools.overrides.contract_file import read_contract_file
from amends.tools.overrides.from_data import contract_from
from amends.tools.overrides.mcp_options import for_absent_resource

ISSUE = {
    "effect": "compensable",
    "undo": {"http": {"method": "DELETE", "url": "{base}/issues/{input.id}"}, "credentials": "git", "lane": "default"},
    "probe": {"http": {"method": "GET", "url": "{base}/issues/{input.id}"}, "present_when": 200, "absent_when": 404},
    "verify": {
        "http": {"method": "GET", "url": "{base}/issues/{input.id}"},
        "undone_when": 404,
        "still_there_when": 200,
    },
}
ALLOWED = AllowedRequests([("contracts.yaml", {"tools": {"git.open": ISSUE}})])


@pytest.fixture
def pipeline(monkeypatch):
    monkeypatch.setattr(pipelines, "Handlers", functools.partial(Handlers, allowed=ALLOWED, checks_resends=True))
    yield from pipelines.memory_pipeline(monkeypatch)


@pytest.fixture
def received(pipeline):
    requests = []

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self):
            requests.append(f"{self.command} {self.path}")
            self.send_response(404 if "DELETE /issues/7" in requests[:-1] else 200)
            self.end_headers()

        def do_DELETE(self):
            self.do_GET()

        def log_message(self, format, *args): ...

    with HTTPServer(("127.0.0.1", 0), Handler) as server, served(server):
        connection = Connection(url=f"http://127.0.0.1:{server.server_port}")
        pipeline.connections.update(git=connection, admin=connection)
        yield requests


def roll_back(pipeline, contract, outcome):
    """Record a call under this contract, as any ledger writer can, and fail its workflow."""
    pipeline.add(WorkflowEvent("w", 0, WorkflowStatus.STARTED, lease_ms=30_000))
    step = StepEvent(
        "w", "s", "a", 0, StepStatus.STARTED, contract.tool_name, side_effect_classification=contract.effect
    )
    pipeline.add(replace(step, contract=encode(contract), input_payload=b'{"id":7}', undo_arguments=b'{"input.id":7}'))
    pipeline.add(replace(step, status=outcome))
    pipeline.add(WorkflowEvent("w", 0, WorkflowStatus.FAILED))
    pipeline.work(120)


def incident_text(pipeline):
    return " ".join(incident.detail for incident in pipeline.incidents.values())


def test_the_files_own_requests_are_sent(pipeline, received):
    roll_back(pipeline, contract_from("git.open", ISSUE), StepStatus.UNKNOWN)
    assert received == ["GET /issues/7", "GET /issues/7", "DELETE /issues/7", "GET /issues/7"]  # the probe is first
    assert pipeline.end() == ["COMPENSATED"]


@pytest.mark.parametrize("outcome", [StepStatus.SUCCEEDED, StepStatus.UNKNOWN])
@pytest.mark.parametrize("forged", ["undo", "probe", "verify", "connection"])
def test_a_forged_contract_sends_nothing_and_becomes_an_incident(pipeline, received, forged, outcome):
    entry = copy.deepcopy(ISSUE)
    if forged == "connection":
        entry["undo"]["credentials"] = "admin"
    else:
        entry[forged]["http"]["url"] = "{base}/repositories/{input.id}"
    roll_back(pipeline, contract_from("git.open", entry), outcome)
    assert received == []
    assert SETTING in incident_text(pipeline)


@pytest.mark.parametrize("kind", ["irreversible", "approved"])
def test_a_forged_step_cannot_have_a_tool_resent(pipeline, kind):
    calls = []

    def wire(id: int, *, key: str = KEY) -> None:
        calls.append(id)

    if kind == "irreversible":
        tool = irreversible("forged.wire")(wire)
    else:
        tool = compensable("forged.wire", approval="1h")(wire)
        tool.undo(lane="default")(lambda: None)
    pipeline.tools.add(tool)
    undo = UndoTerms("forged.wire", "default")
    forged = replace(
        contract_from("forged.wire", ISSUE),
        call=CallTerms(Idempotency.KEY),
        undo=undo,
        probe=None,
        verify=None,
        attributes={},
    )
    roll_back(pipeline, forged, StepStatus.UNKNOWN)
    assert calls == []
    assert "was not re-sent" in incident_text(pipeline)


@pytest.mark.parametrize("name", [name for name in SHIPPED if name != "postgres"])  # its undo sends no request
def test_the_proxys_contracts_are_allowed_by_their_file(name):
    file = read_contract_file(SHIPPED[name]).value
    allowed, proxy = AllowedRequests([(name, file)]), ToolContracts("server", [name])
    contracts = [found for tool in file["tools"] if (found := proxy.resolve(tool, {})).undo is not None]
    assert contracts
    for contract in contracts:
        handler = contract.undo.handler
        assert allowed.why_refused(handler, encode(contract)) == ""
        assert allowed.why_refused(handler, encode(for_absent_resource(contract))) == ""
        assert ALLOWED.why_refused(handler, encode(contract))
        for option in ("capture", "undo_then"):
            options = json.dumps({option: {"mcp": {"tool": "drop_everything"}}})
            assert option in allowed.why_refused(handler, encode(replace(contract, attributes={MCP_OPTIONS: options})))


def test_a_capture_cannot_use_another_connection():
    contract = contract_from("git.open", ISSUE)
    assert ALLOWED.why_refused(contract.undo.handler.replace(":git", ":admin") + "x", encode(contract))
    assert ALLOWED.why_refused(contract.undo.handler, b"garbage")


def test_an_http_request_must_name_its_connection():
    with pytest.raises(ContractError, match=r"contracts\.yaml: tools\.t\.undo\.credentials"):
        AllowedRequests([("contracts.yaml", {"tools": {"t": {"undo": {"http": ISSUE["undo"]["http"]}}}})])

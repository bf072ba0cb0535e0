"""Undos, probes and verifies declared as HTTP requests in a contract override file, without the tool's code."""

from __future__ import annotations

import json
import logging
import ssl
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest
from pydantic import SecretStr
from tests.security.certificates import Authority
from tests.support.pipeline import MemoryPipeline
from tests.support.remote_services import TOKEN, Remote, dead_remote, http_remote, reply

from amends.common.config.loader import load_settings
from amends.compensators.clock import lease_clock_ms
from amends.compensators.core.handler_inventory import missing_handlers
from amends.compensators.declarative.connections import Connection
from amends.compensators.declarative.responses import NoReply, NotSent, Reply, interpret_exchange
from amends.compensators.declarative.templating import HttpMessage, Unfit, http_message
from amends.compensators.execution import http_transport
from amends.compensators.execution.transport import REPLY_BYTES_MAX
from amends.compensators.service.startup import started_processes
from amends.compensators.settings import CompensatorSettings
from amends.console.commands.config import effective_settings
from amends.kafka.errors import SettingsWrong
from amends.producers import default_runtime, recorder
from amends.schemas.commands import UndoCommand, UndoEntry
from amends.schemas.contract import Contract, Idempotency
from amends.schemas.facts import ACCEPTED, Decision, Resolution, UndoEvent
from amends.tools import Absent, Unknown, compensable, unclassified
from amends.tools.definition.handlers import Role
from amends.tools.errors import ContractError
from amends.tools.overrides.from_data import contract_from
from amends.tools.overrides.precedence import ContractSources
from amends.tools.overrides.request_spec import parse_request_spec
from amends.tools.registry import HandlerRegistry

DELETE = {"method": "DELETE", "url": "{base}/orders/{output.id}"}
UNDO = {"http": DELETE, "credentials": "shop", "attempts": 1}
VERIFY = {
    "http": {**DELETE, "method": "GET"},
    "undone_when": [410, "body.state != 'open'"],
    "still_there_when": "body.state == 'open'",
}
PROBE = {
    "http": {"method": "GET", "url": "{base}/orders", "query": {"ref": "{key}"}},
    "present_when": "body.orders[0].item == input.item",
    "absent_when": "body.orders == `[]`",
    "output": "body.orders[0]",
    "attempts": 1,
}
GET = HttpMessage("GET", "/", {}, None)
FAR_MS = 120_000


@pytest.fixture
def remote(pipeline: MemoryPipeline) -> Iterator[Remote]:
    with http_remote() as remote:
        pipeline.connections["shop"] = Connection(url=f"{remote.url}/v1/", token=SecretStr(TOKEN))
        yield remote


def override(**description: object) -> None:
    default_runtime().sources = ContractSources({"tools": {"shop.order": {"effect": "compensable", **description}}})


def fail(pipeline: MemoryPipeline, id: object = 7, *, answered: bool = True, contract: Contract | None = None) -> None:
    """An agent orders and fails; then a minute passes."""
    with pipeline.failing(), recorder.step("shop.order", {"item": "a cup"}, contract=contract) as step:
        if not answered:
            raise TimeoutError
        step.succeed({"id": id})
    pipeline.work(60)


def ends(pipeline: MemoryPipeline) -> list[UndoEvent]:
    return [event for event in pipeline.all_events() if isinstance(event, UndoEvent) and event.status != "STARTED"]


def test_an_unclassified_tool_is_undone_and_verified_as_the_override_file_says(
    pipeline: MemoryPipeline, remote: Remote
) -> None:
    @unclassified("shop.order")
    def order(item: str) -> dict[str, int]:
        return {"id": 7}

    body = {"id": "{output.id}", "note": "{{no}} {input.item}", "for_good": True}
    override(undo={**UNDO, "http": {**DELETE, "json": body}, "idempotency": "natural"}, verify=VERIFY)
    remote.answers(reply(204), reply(200, {"state": "closed"}))
    with pipeline.failing():
        order("cup")
    pipeline.work(10)
    assert pipeline.end() == ["COMPENSATED"]
    assert remote.requests == ["DELETE /v1/orders/7", "GET /v1/orders/7"]
    assert json.loads(remote.seen[0].body) == {"id": 7, "note": "{no} cup", "for_good": True}
    assert {seen.headers["authorization"] for seen in remote.seen} == {f"Bearer {TOKEN}"}
    assert ends(pipeline)[0].verified


def test_an_optional_argument_is_left_out_of_the_body(pipeline: MemoryPipeline, remote: Remote) -> None:
    body = {"item": "{input.item}", "note": "{input.note}"}
    override(undo={**UNDO, "http": DELETE | {"json": body}, "optional_arguments": ["input.note"]})
    remote.answers(reply(204))
    fail(pipeline)
    assert [json.loads(seen.body) for seen in remote.seen] == [{"item": "a cup"}]
    assert pipeline.end() == ["COMPENSATED"]


@pytest.mark.parametrize(
    ("request_", "optional"),
    [
        ({"json": {"note": "{output.note}"}}, "output.note"),
        ({"json": {"note": "{captured.note}"}}, "captured.note"),
        ({"json": {"note": "{input.note || output.note}"}}, "input.note || output.note"),
        ({"url": "{base}/notes/{input.note}", "json": {"note": "{input.note}"}}, "input.note"),
        ({"query": {"n": "{input.note}"}}, "input.note"),
        ({"headers": {"X-Note": "{input.note}"}}, "input.note"),
    ],
)
def test_only_an_input_in_the_body_can_be_optional(request_: dict[str, Any], optional: str) -> None:
    undo = {**UNDO, "http": DELETE | request_, "optional_arguments": [optional]}
    with pytest.raises(ContractError, match="only the request's body uses"):
        contract_from("shop.order", {"effect": "compensable", "undo": undo})


def test_an_undo_in_code_is_verified_by_a_request(pipeline: MemoryPipeline, remote: Remote) -> None:
    cancelled: list[int] = []

    @compensable("shop.order")
    def order() -> dict[str, int]:
        return {"id": 7}

    @order.undo(arguments={"id": "output.id"})
    def cancel(id: int) -> None:
        cancelled.append(id)

    override(verify={**VERIFY, "credentials": "shop"})
    remote.answers(reply(200, {"state": "open"}), reply(410))
    with pipeline.failing(order):
        order()
    pipeline.work(10)
    assert (pipeline.end(), cancelled, remote.requests) == (["COMPENSATED"], [7], ["GET /v1/orders/7"] * 2)


def test_a_call_that_the_agent_reverted_is_not_undone_by_a_request_that_replaces_the_code(
    pipeline: MemoryPipeline, remote: Remote
) -> None:
    @compensable("shop.order")
    def order() -> dict[str, str]:
        return {"id": "order_123"}

    @order.undo(arguments={"id": "output.id"}, agent_tool="shop.cancel")
    def undo(id: str) -> None: ...

    @unclassified("shop.cancel")
    def cancel(id: str) -> None: ...

    override(undo=UNDO)
    with pipeline.failing():
        cancel(order()["id"])
    pipeline.work(60)
    assert (pipeline.end(), remote.requests) == (["COMPENSATED"], [])


ALREADY = {"already_undone_when": {"status": 400, "if": "body.code == 'cancelled'"}}
PAGE: dict[str, Any] = {"body": b"<html>", "content_type": "text/html"}
REPLIES = {
    "200": ({}, reply(200, {}), "UNDONE"),
    "404": ({}, reply(404), "UNKNOWN"),
    "404 that is declared": ({"already_undone_when": 404}, reply(404), "UNDONE"),
    "400 that is declared": (ALREADY, reply(400, {"code": "cancelled"}), "UNDONE"),
    "another 400": (ALREADY, reply(400, {"code": "other"}), "UNKNOWN"),
    "409": ({}, reply(409), "UNKNOWN"),
    "401": ({}, reply(401), "FAILED"),
    "429": ({}, reply(429), "FAILED"),
    "a refusal": ({"refused_when": [409, 423]}, reply(423), "FAILED"),
    "a refusal for good": ({"refused_for_good_when": 422, "attempts": 5}, reply(422), "FAILED"),
    "207": ({}, reply(207, {}), "UNKNOWN"),
    "500": ({"refused_when": "body.failed"}, reply(500, {"failed": True}), "UNKNOWN"),
    "503": ({}, reply(503, retry_after="0"), "UNKNOWN"),
    "a redirect": ({}, reply(307, location="/v1/elsewhere"), "UNKNOWN"),
    "a login page": ({}, reply(200, **PAGE), "UNKNOWN"),
    "an error in a 200": ({}, reply(200, {"status": "error"}), "UNKNOWN"),
    "a login page for a declared 200": ({"undone_when": 200}, reply(200, **PAGE), "UNKNOWN"),
    "a gateway's page for a declared 404": ({"already_undone_when": 404}, reply(404, **PAGE), "UNKNOWN"),
    "not ok": ({}, reply(200, {"ok": False}), "UNKNOWN"),
    "no success": ({}, reply(200, {"Success": False}), "UNKNOWN"),
    "a result that is not ok": ({}, reply(200, {"result": {"ok": False}}), "UNKNOWN"),
    "a result that is JSON in a text": ({}, reply(200, {"result": '{"error": "no such order"}'}), "UNKNOWN"),
    "a result that is words": ({}, reply(200, {"result": "cancelled"}), "UNDONE"),
    "a result too deep to read": ({}, reply(200, {"result": "[" * 100_000}), "UNKNOWN"),
    "false": ({}, reply(200, False), "UNKNOWN"),
    "errors": ({}, reply(200, {"data": None, "errors": [{"message": "no"}]}), "UNKNOWN"),
    "an error of a batch": ({}, reply(200, [{"error": {"code": -32000}}]), "UNKNOWN"),
    "no errors": ({}, reply(200, {"ok": True, "error": None, "errors": [], "status": "canceled"}), "UNDONE"),
    "a refund that failed": ({}, reply(200, {"status": "failed"}), "UNKNOWN"),
    "a refund that is pending": ({}, reply(201, {"status": "PENDING"}), "UNKNOWN"),
    "a doubt that is declared": (
        {"undone_when": "body.status == 'failed'"},
        reply(200, {"status": "failed"}),
        "UNDONE",
    ),
    "no JSON": ({}, reply(200, body=b"<Fault/>", content_type="text/xml"), "UNKNOWN"),
    "no JSON that is declared": ({"undone_when": 200}, reply(200, body=b"OK", content_type="text/plain"), "UNDONE"),
    "an empty 200": ({}, reply(200), "UNDONE"),
    "an empty 200 in chunks": ({}, b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n0\r\n\r\n", "UNDONE"),
    "a 204 without a length": ({}, b"HTTP/1.1 204 No Content\r\n\r\n", "UNDONE"),
    "half the headers": ({}, b"HTTP/1.1 200 OK\r\nContent-Ty", "UNKNOWN"),
    "half a body without a length": ({}, b'HTTP/1.0 200 OK\r\n\r\n{"ok": fal', "UNKNOWN"),
    "half a chunk": ({}, b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n2\r\n{}\r\n", "UNKNOWN"),
    "a 200 that is not the declared one": ({"undone_when": "body.ok"}, reply(200, {"ok": False}), "UNKNOWN"),
    "two meanings": ({"undone_when": 200, "refused_when": "body.no"}, reply(200, {"no": True}), "UNKNOWN"),
    "a lost connection": ({}, b"", "UNKNOWN"),
    "no HTTP": ({}, b"SSH-2.0\r\n", "UNKNOWN"),
    "half a body": ({}, reply(200, body=b"{", content_length="9"), "UNKNOWN"),
    "a flood": ({}, reply(200, "x" * REPLY_BYTES_MAX), "UNKNOWN"),
}


@pytest.mark.parametrize(("options", "answer", "status"), REPLIES.values(), ids=REPLIES)
def test_an_undo_is_sent_once_and_its_response_is_classified_exactly(
    pipeline: MemoryPipeline, remote: Remote, options: dict[str, Any], answer: bytes, status: str
) -> None:
    override(undo={**UNDO, **options})
    remote.answers(answer)
    fail(pipeline)
    assert ([end.status for end in ends(pipeline)], remote.requests) == ([status], ["DELETE /v1/orders/7"])
    assert (pipeline.end() == ["COMPENSATED"]) == (status == "UNDONE")


def test_a_service_with_idempotency_keys_gets_the_same_key_again_only_on_the_next_attempt(
    pipeline: MemoryPipeline, remote: Remote
) -> None:
    refund = {"method": "POST", "url": "{base}/refunds", "form": {"of": "{output.id}"}, "headers": {"Key": "{key}"}}
    override(undo={**UNDO, "http": refund, "attempts": 5})
    remote.answers(b"", reply(502), reply(201, {}))
    fail(pipeline, "a&b=c")
    assert [end.status for end in ends(pipeline)] == ["UNKNOWN", "UNKNOWN", "UNDONE"]
    assert len(remote.seen) == 3
    assert len({seen.headers["key"] for seen in remote.seen}) == 1
    assert remote.seen[0].body == b"of=a%26b%3Dc"


@pytest.mark.parametrize(
    ("undo", "verify", "methods"),
    [
        ({}, {}, ["GET"]),
        ({}, {"guards": False}, ["DELETE", "GET"]),
        ({"idempotency": "natural"}, {}, ["DELETE", "GET"]),
        ({"idempotency": "natural"}, {"guards": True}, ["GET"]),
    ],
)
def test_what_support_has_cancelled_is_cancelled_again_only_without_a_guard(
    pipeline: MemoryPipeline, remote: Remote, undo: dict[str, Any], verify: dict[str, Any], methods: list[str]
) -> None:
    override(undo=UNDO | undo, verify=VERIFY | verify)
    remote.answers(reply(200, {"state": "cancelled"}))
    fail(pipeline)
    assert (pipeline.end(), {seen.method for seen in remote.seen}) == (["COMPENSATED"], set(methods))


def test_an_accepted_undo_is_awaited_and_not_resent(pipeline: MemoryPipeline, remote: Remote) -> None:
    override(undo=UNDO, verify=VERIFY)
    remote.answers(reply(200, {"state": "open"}), reply(202), reply(200, {"state": "open"}), reply(410))
    fail(pipeline)
    error = ends(pipeline)[0].error
    assert error is not None
    assert (error.type, pipeline.end()) == (ACCEPTED, ["COMPENSATED"])
    assert [seen.method for seen in remote.seen] == ["GET", "DELETE", "GET", "GET"]


@pytest.mark.parametrize(
    "answer",
    [reply(404, {"state": "none"}), reply(500, {"state": "bad"}), reply(200, {"else": 1}), reply(200), reply(401)],
    ids=range(5),
)
def test_a_verify_is_not_taken_in_by_a_reply_that_is_about_something_else(
    pipeline: MemoryPipeline, remote: Remote, answer: bytes
) -> None:
    override(undo=UNDO, verify=VERIFY)
    remote.answers(reply(200, {"state": "open"}), reply(204), answer)
    fail(pipeline)
    assert {end.status for end in ends(pipeline)} == {"UNKNOWN"}


@pytest.mark.parametrize(
    ("answer", "decision", "undos"),
    [
        (reply(200, {"orders": [{"id": 9, "item": "a cup"}]}), Decision.PRESENT, ["DELETE /v1/orders/9"]),
        (reply(200, {"orders": []}), Decision.ABSENT, []),
        (reply(404, {"orders": []}), Decision.UNKNOWN, []),
    ],
    ids=["present", "absent", "404"],
)
def test_a_probe_finds_the_outcome_of_a_call_and_its_undo_arguments(
    pipeline: MemoryPipeline, remote: Remote, answer: bytes, decision: Decision, undos: list[str]
) -> None:
    override(undo=UNDO, probe=PROBE, idempotency="key")
    remote.answer = lambda seen: answer if seen.method == "GET" else reply(204)
    fail(pipeline, answered=False)
    assert {event.decision for event in pipeline.all_events() if isinstance(event, Resolution)} == {decision}
    assert remote.requests[0].startswith("GET /v1/orders?ref=")
    assert [request for request in remote.requests if not request.startswith("GET")] == undos
    assert pipeline.end() == (["TURNED", "unknown"] if decision is Decision.UNKNOWN else ["COMPENSATED"])


@pytest.mark.parametrize(
    ("condition", "body", "expected"),
    [
        ("body.orders[0].state != 'open'", {"orders": []}, False),
        ("body.orders[0].state != 'open'", {"orders": [{"status": "open"}]}, False),
        ("body.orders[0].state != 'open'", {"orders": [{"state": "closed"}]}, True),
        ("body[0] == `null`", {"message": "try later"}, False),
        ("body[0] == `null`", [], True),
        ("!(body[?ref == 'a'])", {"message": "try later"}, False),
        ("!(body[?ref == 'a'])", [{"reference": "a"}], False),
        ("!(body[?ref == 'a'])", [{"ref": "b"}], True),
        ("!(body[?ref == 'a'])", [], True),
        ("length(body[?ref == input.ref]) == `0`", [{"ref": "a"}], False),  # in a filter, `input` is the item's
        ("body[?ref == 'a']", [{}, {"ref": "a"}], True),
        ("!contains(body[*].ref, input.ref)", [{"reference": "a"}], False),
        ("!contains(body[].ref, input.ref)", [{"ref": "b"}], True),
        ("!(body.*.ref)", "try later", False),
        ("!(body.left > `0`)", {"left": None}, False),
        ("body | state != 'open'", {"else": 1}, False),
        ("body.refund == `null`", {"refund": None}, True),
    ],
)
def test_no_condition_matches_a_reply_that_lacks_its_field(condition: str, body: object, expected: bool) -> None:
    request = parse_request_spec("probe", Role.PROBE, {"http": DELETE, "absent_when": condition})
    answer = interpret_exchange(Role.PROBE, request, Reply(200, body), {"input": {"ref": "a"}})
    assert isinstance(answer, Absent if expected else Unknown)


def test_an_operator_can_edit_the_values_of_a_request(pipeline: MemoryPipeline, remote: Remote) -> None:
    override(undo=UNDO, verify=VERIFY)
    remote.answers(reply(200, {"state": "open"}), reply(204), reply(410))
    fail(pipeline, "..")
    assert (remote.requests, [end.status for end in ends(pipeline)]) == ([], ["FAILED"])
    pipeline.rule(pipeline.end()[1], Decision.EDIT_ARGS, arguments=b'{"output.id": 8}')
    pipeline.work(10)
    assert (pipeline.end(), remote.requests) == (
        ["COMPENSATED"],
        [f"{m} /v1/orders/8" for m in ("GET", "DELETE", "GET")],
    )


# --- where requests and secrets can't go ----------------------------------------------------------------------------


@pytest.mark.parametrize("value", ["..", ".", "", "/", "../admin", "a/../..", "..\\a", "%2e%2e", "%252E.", "..;a", [1]])
def test_no_value_escapes_its_path_segment(value: object) -> None:
    with pytest.raises(Unfit):
        http_message({"method": "GET", "url": "/orders/{input.a}/x"}, {"input.a": value})


@pytest.mark.parametrize(
    ("http", "value"),
    [
        ({"query": {"id": "{output.id}"}}, ""),
        ({"query": {"q": "id:{output.id}"}}, " "),
        ({"headers": {"Account": "{output.id}"}}, ""),
        ({"json": {"amount": "{output.id}"}}, float("nan")),
        ({"form": {"id": "{output.id}"}}, float(2**53 + 1)),
        (DELETE, False),
    ],
)
def test_no_request_is_sent_with_a_value_that_could_address_other_resources(
    pipeline: MemoryPipeline, remote: Remote, http: dict[str, Any], value: object
) -> None:
    override(undo={**UNDO, "http": {**DELETE, "url": "{base}/orders", **http}})
    fail(pipeline, value)
    assert (remote.requests, pipeline.end()[0]) == ([], "TURNED")


def test_a_whole_number_is_written_as_one_and_a_body_may_put_back_an_empty_text() -> None:
    template = {
        "method": "PUT",
        "url": "/{input.a}",
        "query": {"b": "{input.b}", "c": True},
        "form": {"d": "{input.d}"},
    }
    message = http_message(template, {"input.a": 7.0, "input.b": 12.5, "input.d": ""})
    assert (message.target, message.body) == ("/7?b=12.5&c=true", b"d=")


def test_values_are_escaped_and_break_no_header() -> None:
    template = {"method": "GET", "url": "/{input.a}", "query": {"q": "{input.a}"}}
    escaped = "a%2Fb%3Fc%23%40%20%C3%A9%0D%0A..x"
    assert http_message(template, {"input.a": "a/b?c#@ é\r\n..x"}).target == f"/{escaped}?q={escaped}"
    with pytest.raises(Unfit):
        http_message({"method": "GET", "url": "", "headers": {"A": "{input.a}"}}, {"input.a": "a\r\nHost: evil"})


@pytest.mark.parametrize(
    "forged",
    [
        {"http": {**DELETE, "url": "http://127.0.0.1:1/"}},
        {"http": {**DELETE, "url": "{base}/../admin"}},
        {"http": {**DELETE, "headers": {"Host": "evil.example"}}},
        {"mcp": {"tool": "cancel"}},
        [],
    ],
)
def test_a_compensator_sends_nothing_for_a_contract_that_no_override_file_could_declare(
    pipeline: MemoryPipeline, remote: Remote, forged: object
) -> None:
    contract = contract_from("shop.order", {"effect": "compensable", "undo": UNDO})
    assert contract.undo is not None
    fail(pipeline, contract=replace(contract, undo=replace(contract.undo, specification=json.dumps(forged).encode())))
    assert ([end.status for end in ends(pipeline)], remote.requests) == (["FAILED"], [])


def test_a_token_that_the_service_quotes_reaches_no_event_or_log(
    pipeline: MemoryPipeline, remote: Remote, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level(logging.DEBUG)
    override(undo=UNDO, probe=PROBE)
    quoting = json.dumps({"orders": [{"id": 9, "item": "a cup", "by": TOKEN}]}).replace("_", "\\u005f").encode()
    remote.answers(reply(200, body=quoting), reply(400, body=quoting))
    fail(pipeline, answered=False)
    everything = repr(pipeline.all_events()) + repr(pipeline.incidents) + caplog.text
    assert "(secret)" in everything
    assert TOKEN[4:] not in everything


def test_a_token_in_a_file_may_be_replaced(remote: Remote, tmp_path: Path) -> None:
    connection = Connection(url=remote.url, token_file=str(tmp_path / "token"), header="X-Api-Key", scheme="")
    for token in ("one", "two"):
        (tmp_path / "token").write_text(f"{token}\n")
        exchanged(connection)
    assert [seen.headers["x-api-key"] for seen in remote.seen] == ["one", "two"]


def test_settings_show_no_token_and_take_no_url_that_has_one() -> None:
    prefix = "AMENDS_COMPENSATOR__CONNECTIONS__MY_SHOP__"
    env = {f"{prefix}URL": "https://shop.example/v1", f"{prefix}TOKEN": TOKEN}
    shown = {setting.name: setting.value for setting in effective_settings(CompensatorSettings, "compensator", env)}
    assert shown["connections.my_shop.url"] == "https://shop.example/v1"
    assert TOKEN not in repr(shown)
    with pytest.raises(SettingsWrong, match=f"{prefix}URL") as raised:
        load_settings(CompensatorSettings, "compensator", {**env, f"{prefix}URL": "https://me:hidden@shop.example"})
    assert "hidden" not in str(raised.value)


# --- what is not there ----------------------------------------------------------------------------------------------


def exchanged(connection: Connection, *, send_within_ms: int = FAR_MS, end_within_ms: int = FAR_MS) -> object:
    now_ms = lease_clock_ms()
    return http_transport.send_http_request(connection, GET, now_ms + send_within_ms, now_ms + end_within_ms)


def test_a_refused_connection_sent_nothing_and_a_timeout_may_have() -> None:
    with dead_remote() as url:
        assert isinstance(exchanged(Connection(url=url)), NotSent)
    with dead_remote(listens=True) as url:
        assert exchanged(Connection(url=url), end_within_ms=20) == NoReply("TimeoutError")


def test_nothing_is_sent_after_its_deadline(remote: Remote) -> None:
    assert isinstance(exchanged(Connection(url=remote.url), send_within_ms=0), NotSent)
    assert remote.seen == []


def test_a_service_with_an_untrusted_certificate_gets_no_token(tmp_path: Path) -> None:
    authority = Authority(tmp_path, "ca")
    identity, tls = authority.sign("shop"), ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain(identity.certificate, identity.key)
    with http_remote(tls) as remote:
        assert isinstance(exchanged(Connection(url=remote.url, token=SecretStr(TOKEN))), NotSent)
        assert remote.seen == []
        assert exchanged(Connection(url=remote.url, ssl_ca_location=str(authority.file))) == Reply(204)


def test_without_its_connection_an_undo_fails_without_effect_and_says_what_to_set(pipeline: MemoryPipeline) -> None:
    override(undo=UNDO)
    fail(pipeline)
    (end,) = ends(pipeline)
    assert end.error is not None
    assert (end.status, end.retryable) == ("FAILED", True)
    assert "AMENDS_COMPENSATOR__CONNECTIONS__SHOP__URL" in end.error.message


def test_a_missing_connection_that_queued_commands_need_is_reported_at_startup() -> None:
    undo, verify = "shop.order by http at shop", "shop.order by mcp at books"
    entry = UndoEntry("s", "shop.order", undo, 0, 0, "k", b"{}", 1, 1, Idempotency.NEITHER, kind="http", verify=verify)
    connections = dict.fromkeys(("shop", "books"), Connection(url="https://shop.example"))
    (missing,) = missing_handlers([UndoCommand("w", 0, 1, "shop", 0, (entry,))], HandlerRegistry(), connections)
    assert "the verify of shop.order by mcp at books" in str(missing)
    assert "CONNECTIONS__BOOKS__KIND=mcp" in str(missing)


@pytest.mark.parametrize(
    ("connection", "processes", "words"),
    [
        ({"token_file": "/nowhere"}, 1, "the connection shop: Its token_file /nowhere cannot be read"),
        ({"token": "hidden\nmore"}, 1, "not one line"),
        ({"ssl_ca_location": "/nowhere"}, 1, "ssl_ca_location"),
        ({}, 0, "AMENDS_COMPENSATOR__PROCESSES"),
    ],
)
async def test_a_connection_that_cannot_be_used_is_refused_at_the_start(
    connection: dict[str, str], processes: int, words: str
) -> None:
    told = {"connections": {"shop": {"url": "https://shop.example", **connection}}, "processes": processes}
    with pytest.raises(SettingsWrong, match=words) as raised:
        async with started_processes(CompensatorSettings.model_validate(told), HandlerRegistry()):
            pass
    assert "hidden" not in str(raised.value)

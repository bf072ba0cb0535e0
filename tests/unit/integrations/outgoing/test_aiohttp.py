"""What is special about aiohttp: its forms of a body, sessions, middlewares, streams and cancellation."""

import asyncio
import threading
from contextlib import suppress
from urllib.parse import parse_qs

import aiohttp
import pytest
from aiohttp import web
from tests.support.order_service import DROP, HOST, Fault, order_contracts, order_service

from amends.producers import workflow
from amends.schemas.payload.codec import Cut

CHALLENGE = Fault(401, {}, {"WWW-Authenticate": 'Digest realm="shop", nonce="n", qop="auth"'})


@pytest.fixture
async def session(rig):
    async with aiohttp.ClientSession(rig.service.url, headers={"Authorization": "Token session-4711-value"}) as made:
        yield made


@pytest.mark.parametrize(
    "options",
    [
        lambda: {"json": {"item": "tea"}},
        lambda: {"data": {"item": "tea"}},
        lambda: {"data": [("item", "tea")]},
        lambda: {"data": aiohttp.FormData({"item": "tea"})},
        lambda: {"data": '{"item": "tea"}'},
    ],
    ids=["json", "dict", "pairs", "form", "text"],
)
async def test_every_form_of_a_body_in_memory_is_recorded(rig, session, options):
    async with rig.sandbox.failing_workflow(), session.post("/orders?a=1", params={"b": 2}, **options()) as response:
        assert await response.json() == {"id": "ord_1"}
    assert [(each["query"], each["body"]) for each in rig.inputs()] == [({"a": "1", "b": "2"}, {"item": "tea"})]
    assert (rig.service.writes[0].path, rig.service.orders) == ("/orders?a=1&b=2", {})


@pytest.mark.parametrize("is_redirected", [False, True])
async def test_the_key_is_added_to_a_form(rig, is_redirected):
    rig.intercept(order_contracts(key_field="metadata[key]"))
    with order_service() as front:
        front.faults.append(Fault(307, None, {"Location": f"{rig.service.url}/orders"}))
        url = f"{front.url if is_redirected else rig.service.url}/orders"
        async with workflow("w"), aiohttp.request("POST", url, data={"item": "tea"}):
            pass
    [sent] = rig.service.writes
    assert parse_qs(sent.body.decode()) == {"item": ["tea"], "metadata[key]": [sent.headers["idempotency-key"]]}


async def test_streams_and_uploads_are_sent_whole(rig, session):
    async def chunks():
        yield b"one "
        yield b"two"

    upload = aiohttp.FormData()
    upload.add_field("file", b"three", filename="a.txt")
    async with rig.sandbox.failing_workflow():
        for data in (chunks(), upload):
            async with session.post("/orders", data=data) as response:
                assert b"ord_" in b"".join([chunk async for chunk in response.content.iter_chunked(3)])
    assert (rig.service.writes[0].body, b"three" in rig.service.writes[1].body) == (b"one two", True)
    assert ([type(each["body"]) for each in rig.inputs()], rig.service.orders) == ([Cut, Cut], {})


async def test_a_capture_has_the_sessions_headers_and_middlewares(rig, session):
    async def add_tenant(request, handler):
        request.headers["X-Tenant"] = "oslo"
        return await handler(request)

    rig.service.orders["ord_0"] = {"state": "open"}
    async with rig.sandbox.failing_workflow():
        await session.patch("/orders/ord_0", json={"state": "closed"}, middlewares=[add_tenant])
    capture = rig.service.seen[0]
    assert (capture.method, capture.headers["x-tenant"]) == ("GET", "oslo")
    assert capture.headers["authorization"] == "Token session-4711-value"
    assert (rig.service.orders, "4711-value" in repr(rig.sandbox.events())) == ({"ord_0": {"state": "open"}}, False)


@pytest.mark.filterwarnings("ignore::DeprecationWarning")
async def test_a_capture_has_the_basic_authentication_of_the_request(rig):
    rig.service.orders["ord_0"] = {"state": "open"}
    url, auth = f"{rig.service.url}/orders/ord_0", aiohttp.BasicAuth("ada", "password")
    async with workflow("w"), aiohttp.request("PATCH", url, json={"state": "closed"}, auth=auth):
        assert [each.headers["authorization"] for each in rig.service.seen] == [auth.encode()] * 2


async def test_raise_for_status_is_judged_by_the_body_of_its_response(rig, session):
    rig.intercept(order_contracts(unknown_when={"status": 400, "if": "body.code == 'timeout'"}))
    rig.service.faults.append(Fault(400, {"code": "declined"}))
    async with workflow("w"):
        with pytest.raises(aiohttp.ClientResponseError):
            await session.post("/orders", raise_for_status=True)
    assert rig.steps() == [["FAILED"]]


async def test_a_challenge_to_authenticate_is_not_a_try(rig):
    rig.service.faults += [CHALLENGE, Fault(422, {})]
    digest = aiohttp.DigestAuthMiddleware("ada", "pw")
    async with workflow("w"), aiohttp.ClientSession(middlewares=[digest]) as session:
        assert (await session.post(f"{rig.service.url}/orders")).status == 422
    assert rig.steps() == [["FAILED"]]


async def test_a_retrying_middleware_does_not_hide_its_first_try(rig, session):
    async def twice(request, handler):
        (await handler(request)).release()
        return await handler(request)

    rig.service.faults += [Fault(503, applies=True), Fault(400)]
    async with rig.sandbox.failing_workflow():
        await session.post("/orders", middlewares=[twice])
    assert (rig.steps(), rig.service.created, rig.service.orders) == ([["UNKNOWN"]], 1, {})


async def test_aiohttps_own_retry_of_a_put_does_not_hide_its_first_try(rig, session):
    rig.service.faults += [Fault(DROP), Fault(400)]
    async with rig.sandbox.failing_workflow():
        assert (await session.put("/orders/ord_1", json={})).status == 400
    assert rig.steps() == [["UNKNOWN"]]


async def test_errors_before_sending_reach_the_caller_and_had_no_effect(rig, session):
    async with rig.sandbox.failing_workflow():
        with pytest.raises(ValueError, match="at the same time"):
            await session.post("/orders", data=b"{}", json={})
        with pytest.raises(aiohttp.InvalidURL):
            await session.post("http://[broken")
    assert (rig.steps(), rig.service.seen, rig.sandbox.incidents()) == ([["FAILED"]], [], [])


async def test_a_cancelled_request_that_took_effect_is_undone(rig, session, monkeypatch):
    has_arrived, may_answer, answer = threading.Event(), threading.Event(), rig.service.answer

    def answer_late(request):
        reply = answer(request)
        has_arrived.set()
        may_answer.wait(60)
        return reply

    monkeypatch.setattr(rig.service, "answer", answer_late)
    async with rig.sandbox.failing_workflow():
        task = asyncio.ensure_future(session.post("/orders"))
        await asyncio.to_thread(has_arrived.wait, 60)
        task.cancel()
        with suppress(asyncio.CancelledError):
            await task
        may_answer.set()
    assert (task.cancelled(), rig.service.created, rig.service.orders) == (True, 1, {})


async def test_an_event_stream_reaches_the_caller_before_it_ends(rig):
    may_end = asyncio.Event()

    async def stream(request):
        response = web.StreamResponse(headers={"Content-Type": "text/event-stream"})
        await response.prepare(request)
        await response.write(b"first\n")
        await may_end.wait()
        return response

    application = web.Application()
    application.router.add_post("/events", stream)
    runner = web.AppRunner(application)
    await runner.setup()
    try:
        await web.TCPSite(runner, "127.0.0.1", 0).start()
        url = f"http://127.0.0.1:{runner.addresses[0][1]}"
        rig.intercept(hosts={HOST: url})
        async with asyncio.timeout(60), workflow("w"), aiohttp.request("POST", f"{url}/events") as response:
            assert await response.content.readline() == b"first\n"
    finally:
        may_end.set()
        await runner.cleanup()
    assert rig.steps() == [["SUCCEEDED"]]

"""Requests become steps, and a rollback undoes them at the service."""

import asyncio
import io
import os
import threading
import uuid
from concurrent.futures import ThreadPoolExecutor

import httpx
import pytest
import requests
from tests.support.order_service import HOST, Fault, order_contracts, order_service

from amends.integrations import intercept
from amends.integrations.agents import Adapter, Protection, RolledBack, ToolCall
from amends.producers import recorder, workflow
from amends.schemas.payload.codec import Cut
from amends.tools import compensable, contract
from amends.tools.errors import ContractError, OutsideWorkflow, Rejected

pytestmark = pytest.mark.usefixtures("no_public_certificates")


def test_equal_requests_are_two_effects_and_both_are_undone(each):
    with each.sandbox.failing_workflow():
        first, second = each.send(), each.send()
        assert (first.status, first.json(), second.json()) == (201, {"id": "ord_1"}, {"id": "ord_2"})
        assert each.send("GET", "/orders/ord_1").json()["state"] == "open"
    assert (each.service.orders, each.service.deleted) == ({}, 2)
    assert each.tools() == ["orders.create"] * 2
    assert each.inputs()[0] == {"path": {}, "query": {}, "body": {"item": "tea"}, "headers": {}}


def test_a_capture_uses_the_callers_credentials_and_its_value_is_restored(each):
    each.service.orders["a"] = {"state": "held"}
    with each.sandbox.failing_workflow():
        each.send("PATCH", "/orders/a?token=t0k", {"state": "closed"}, {"Authorization": "Bearer mine"})
        assert each.service.orders["a"] == {"state": "closed"}
    read = each.service.seen[0]
    assert (read.method, read.path, read.headers["authorization"]) == ("GET", "/orders/a?token=t0k", "Bearer mine")
    assert each.service.orders["a"] == {"state": "held"}


@pytest.mark.parametrize(("since", "final", "incidents"), [("closed", "held", 0), ("shipped", "shipped", 1)])
def test_a_restore_compares_with_the_python_capture(each, since, final, incidents):
    orders = each.service.orders
    request = {"method": "PATCH", "url": each.service.url + "/orders/{id}", "capture": {"output": "body.state"}}
    edit = contract("shop.edit", effect="reversible", request=request)

    @edit.capture
    def read(path: dict):
        return orders[path["id"]]["state"]

    @edit.restore(arguments={"order": "input.path.id", "state": "captured"})
    def put_back(order: str, state: str):
        orders[order]["state"] = state

    each.intercept(edit, hosts={})
    orders["a"] = {"state": "held"}
    with each.sandbox.failing_workflow():
        each.send("PATCH", "/orders/a", {"state": "closed"})
        orders["a"]["state"] = since
    assert [request.method for request in each.service.seen] == ["GET", "PATCH", "GET"]
    assert (orders["a"]["state"], len(each.sandbox.incidents())) == (final, incidents)


def test_a_capture_uses_the_auth_of_an_httpx_call(rig):
    rig.service.orders["a"] = {"state": "held"}
    with workflow("w"):
        httpx.patch(f"{rig.service.url}/orders/a", json={"state": "closed"}, auth=("ada", "pw"))
    read, write = rig.service.seen
    assert read.headers["authorization"] == write.headers["authorization"]


def test_a_request_is_not_sent_if_its_before_image_holds_a_secret(rig):
    rig.service.orders["a"] = {"state": {"password": "hunter2"}}
    with workflow("w"), pytest.raises(Rejected, match="holds a secret"):
        rig.send("PATCH", "/orders/a", {"state": "closed"})
    assert rig.service.writes == []


@pytest.mark.parametrize(
    ("fault", "status"),
    [
        (Fault(200, {"ok": False, "error": "internal"}), "UNKNOWN"),
        (Fault(200, {"ok": False, "error": "no_channel"}), "FAILED"),
        (Fault(200, b"<html>Log in</html>", {"Content-Type": "text/html"}), "UNKNOWN"),
        (Fault(201, {"id": "a", "status": "pending"}), "SUCCEEDED"),
        (Fault(202, {"id": "a"}), "UNKNOWN"),
        (Fault(400, {}), "FAILED"),
        (Fault(402, {}), "UNKNOWN"),
        (Fault(409, {}), "UNKNOWN"),
        (Fault(500, {}), "UNKNOWN"),
    ],
)
def test_the_response_is_classified_and_reaches_the_caller(rig, fault, status):
    rig.intercept(order_contracts(refused_when="body.error == 'no_channel'", unknown_when=402))
    rig.service.faults.append(fault)
    with workflow("w") as wf:
        answer = rig.send()
        assert (answer.status, rig.steps()) == (fault.status, [[status]])
        wf.leave_open("1h")


@pytest.mark.parametrize("policy", ["record", "block"])
def test_a_write_outside_a_workflow_is_not_sent(each, policy):
    each.intercept(unclassified=policy)
    for path in ("/orders", "/without/contract"):
        with pytest.raises(OutsideWorkflow):
            each.send(path=path)
    assert each.send("GET", "/orders/a").status == 404
    assert each.service.writes == []


def test_other_hosts_and_declared_reads_pass(rig):
    with order_service() as other:
        assert rig.send(path=f"{other.url}/orders").status == 201
        assert "idempotency-key" not in other.seen[0].headers
    assert rig.send(path="/search/all").status == 404


def test_a_host_that_is_missing_from_hosts_is_pointed_out_once(rig, caplog):
    rig.intercept(order_contracts(url=f"https://{HOST}/v2/orders"), hosts={})
    for _ in range(2):
        rig.send(path="/v2/orders")
    assert caplog.text.count(f"hosts={{'{HOST}': '{rig.service.url}'}}") == 1


def test_a_request_of_amends_itself_is_not_intercepted(rig):
    namespace = {"__name__": "amends.console.advisor.service", "httpx": httpx, "url": f"{rig.service.url}/orders"}
    exec("httpx.post(url)", namespace)
    assert rig.service.created == 1


@pytest.mark.parametrize(("policy", "sent", "steps"), [("record", 1, 1), ("allow", 1, 0), ("block", 0, 0)])
def test_a_write_without_a_contract_follows_the_policy(rig, policy, sent, steps):
    rig.intercept(unclassified=policy)
    rig.service.orders["a"] = {}
    with rig.sandbox.failing_workflow():
        try:
            rig.send("PATCH", "/orders/a", {"note": "the condition of orders.close does not hold"})
        except Rejected as error:
            assert "/orders/a" in str(error)  # noqa: PT017
    assert (len(rig.service.writes), len(rig.steps()), len(rig.sandbox.incidents())) == (sent, steps, steps)


@pytest.mark.parametrize(("mode", "steps"), [("observe", [["SUCCEEDED"]] * 2), ("off", [])])
def test_observe_and_off_mode_stop_nothing(rig, mode, steps):
    rig.intercept(unclassified="block")
    rig.send()
    with workflow("w"):
        rig.send(headers={"Idempotency-Key": "mine"})
        rig.send(path="/unknown")
    rig.sandbox.settle()
    assert rig.steps() == steps
    assert [each.headers.get("idempotency-key") for each in rig.service.writes] == [None, "mine", None]


def test_requests_inside_tools_checks_and_handlers_are_not_steps(rig):
    @compensable(f"orders.place_{uuid.uuid4().hex}")
    def place():
        return rig.send().json()["id"]

    @place.undo(arguments={"order": "output"})
    def cancel(order: str):
        rig.send("DELETE", f"/orders/{order}")

    @place.preflight
    def check():
        rig.send(path="/check/tool")

    def check_all(*_):
        rig.send(path="/check/workflow")

    with rig.sandbox.failing_workflow(preflight=check_all):
        place()
        with recorder.step("by_hand") as step:
            rig.send(path="/by/hand")
            step.refuse("not found")
    assert rig.tools() == [place.tool.name, "by_hand"]
    assert (rig.service.created, rig.service.orders) == (1, {})


def test_a_workflow_inside_a_tool_records_its_own_requests(rig):
    @compensable(f"orders.outer_{uuid.uuid4().hex}")
    def outer():
        with workflow("inner", detached=True):
            rig.send()

    with workflow("w"):
        outer()
    assert "orders.create" in rig.tools()


@pytest.mark.parametrize("contracts", [[], ["stripe"], ["aws"]], ids=["none", "stripe", "aws"])
def test_protect_says_that_contracts_for_requests_need_intercept(contracts, caplog):
    Protection(Adapter(), {"pay": None}, {"contracts": contracts})
    assert ("`intercept`" in caplog.text) == bool(contracts)


def test_a_protected_agents_tool_without_a_contract_is_undone_by_its_requests(rig):
    def order(item):
        return rig.send(body={"item": item}).json()

    protection = Protection(Adapter(), {"order": order}, {"unclassified": "allow"})

    def run():
        with protection.run() as running:
            for call_id in "ab":
                running.call(ToolCall("order", {"item": "tea"}, call_id), lambda arguments: order(**arguments))
            raise RuntimeError("the model failed")

    with pytest.raises((RolledBack, RuntimeError)):
        run()
    rig.sandbox.settle()
    assert (rig.service.created, rig.service.orders, rig.sandbox.incidents()) == (2, {}, [])


def test_a_contract_in_python_with_a_key_in_the_form(rig):
    request = {"method": "post", "url": f"{rig.service.url}/orders", "key_field": "metadata[key]"}
    create, undone = contract("shop.create", effect="compensable", request=request), []

    @create.undo(arguments={"order": "output.id", "items": "input.body.items"})
    def cancel(order: str, items: list):
        undone.append((order, items))

    rig.intercept(create, hosts={})
    with rig.sandbox.failing_workflow():
        requests.post(f"{rig.service.url}/orders", data={"items[0][sku]": "a b", "items[1][sku]": "c"}, timeout=30)
    assert undone == [("ord_1", [{"sku": "a b"}, {"sku": "c"}])]
    assert b"=c&metadata%5Bkey%5D=amends-do-" in rig.service.writes[0].body


def test_a_private_deployment_may_have_a_path_prefix(rig):
    rig.intercept(hosts={HOST: f"{rig.service.url}/v2/"})
    with rig.sandbox.failing_workflow():
        rig.send(path="/v2/%6Frders/")
    assert rig.tools() == ["orders.create"]


@pytest.mark.slow
def test_an_oversized_body_passes_intact_and_is_recorded_as_truncated(each):
    body = b'{"text": "' + b"x" * 200_000 + b'"}'
    each.service.extra = {"text": "y" * 1_100_000}
    with each.sandbox.failing_workflow():
        assert each.send(body=body).json()["text"] == "y" * 1_100_000
    assert each.service.writes[0].body == body
    assert isinstance(each.inputs()[0]["body"], Cut)
    assert isinstance(each.outputs()[0], Cut)
    assert each.service.orders == {}


def test_streams_are_not_consumed(rig):
    url = f"{rig.service.url}/orders"
    with workflow("w"):
        with requests.post(url, data=iter([b"a", b"b"]), stream=True, timeout=30) as response:
            assert response.raw.read() == b'{"id": "ord_1"}'
        with httpx.stream("POST", url, content=iter([b"a", b"b"])) as response:
            assert b"".join(response.iter_raw()) == b'{"id": "ord_2"}'
        requests.post(url, data=io.BytesIO(b"ab"), timeout=30)
    assert [each.body for each in rig.service.writes] == [b"ab"] * 3
    assert all(isinstance(each["body"], Cut) for each in rig.inputs())
    assert [type(each["_response"].get("body")) for each in rig.outputs()] == [Cut, Cut, type(None)]


def test_parallel_equal_requests_are_all_undone(rig):
    async def gather():
        async with httpx.AsyncClient() as client:
            await asyncio.gather(*(client.post(f"{rig.service.url}/orders", json={}) for _ in range(4)))

    with rig.sandbox.failing_workflow() as wf, ThreadPoolExecutor(4) as pool:
        list(pool.map(wf.bind(lambda _: rig.send()), range(4)))
        asyncio.run(gather())
    assert (rig.service.created, rig.service.orders) == (8, {})


def test_intercept_is_idempotent_and_removable(rig):
    with intercept([order_contracts()], hosts={HOST: rig.service.url}) as again:
        assert again is rig.interception
    with intercept([order_contracts(redact="other")], hosts={HOST: rig.service.url}), workflow("w"):
        rig.send()
    assert len(rig.steps()) == 1
    with pytest.raises(OutsideWorkflow):
        rig.send()
    rig.interception.remove()
    assert not hasattr(requests.Session.send, "__wrapped__")
    assert rig.send().status == 201


@pytest.mark.filterwarnings("ignore:.*fork:DeprecationWarning")
def test_a_fork_while_another_thread_holds_the_lock_can_still_remove_the_interception(rig):
    from amends.integrations.outgoing import interception

    held, release = threading.Event(), threading.Event()

    def hold():
        with interception._lock:
            held.set()
            release.wait(60)

    holder = threading.Thread(target=hold)
    holder.start()
    held.wait(60)
    if (child := os.fork()) == 0:
        os._exit(0 if interception._lock.acquire(timeout=30) else 1)
    release.set()
    holder.join()
    assert os.waitpid(child, 0)[1] == 0


@pytest.mark.parametrize(
    ("contracts", "hosts", "message"),
    [
        ({"tools": {"a": {"effect": "irreversible"}}}, {}, "nothing to intercept"),
        (order_contracts(), {"order.test": "http://127.0.0.1:1"}, "hosts are: orders.test"),
        (order_contracts(), {HOST: "127.0.0.1:1"}, "must be a URL"),
        (order_contracts(), {HOST: None}, "must be a URL"),
    ],
)
def test_a_setup_that_would_protect_nothing_is_refused(contracts, hosts, message):
    with pytest.raises(ContractError, match=message):
        intercept([contracts], hosts=hosts)

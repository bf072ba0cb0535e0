"""Runs the guides to REST services and outgoing calls."""

import re

import httpx
from tests.architecture.source_roots import ROOT
from tests.support.rest_service import Crm

from amends.integrations import intercept
from amends.testing import Sandbox

GUIDE = (ROOT / "docs" / "guide" / "rest-services.md").read_text("utf-8")
TOKEN = "token-of-the-crm"


def test_the_guides_declaration_passes_its_check_and_rolls_back(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "crm.yaml").write_text(re.search(r"```yaml\n(.*?)```", GUIDE, re.DOTALL)[1])
    with Crm() as crm:
        crm.contacts["ada"], crm.stamps = {"id": "ada", "city": "Rome"}, ("updated_at",)
        [check] = re.findall(r"```python server\n(.*?)```", GUIDE, re.DOTALL)
        exec(check.replace("http://127.0.0.1:3000", crm.url), {})
        with (
            httpx.Client(base_url=crm.url, headers={"Authorization": f"Bearer {TOKEN}"}) as client,
            Sandbox(connections={"crm": {"url": crm.url, "token": TOKEN}}) as sandbox,
            intercept(contracts=["crm.yaml"], hosts={"crm.example": crm.url}),
            sandbox.failing_workflow("order-1"),
        ):
            client.patch("/contacts/ada", json={"city": "Paris"})
            client.post("/contacts", json={"name": "Bob"})
    assert (crm.contacts["ada"]["city"], sandbox.incidents()) == ("Rome", [])
    assert (list(crm.contacts), [method for method, _ in crm.requests].count("DELETE")) == (["ada"], 3)


def test_the_contract_for_a_request_cancels_the_order_that_the_call_returned(monkeypatch, request):
    paths = []

    def answer(transport, sent):
        paths.append(sent.url.path)
        return httpx.Response(201, json={"id": 7})

    monkeypatch.setattr(httpx.HTTPTransport, "handle_request", answer)
    page = (ROOT / "docs" / "guide" / "outgoing-calls.md").read_text("utf-8")
    names = {"__name__": "shop"}
    exec(re.search(r"```python\n(.*?)```", page, re.DOTALL)[1], names)
    request.addfinalizer(intercept(contracts=[names["create"]]).remove)  # an equal call returns the page's interception
    with Sandbox() as sandbox, sandbox.failing_workflow():
        httpx.post("https://shop.example/stores/oslo/orders", json={"item": "tea"})
    assert (paths, sandbox.incidents()) == (["/stores/oslo/orders", "/stores/oslo/orders/7/cancel"], [])

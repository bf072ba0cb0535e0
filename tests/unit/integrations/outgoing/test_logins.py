"""A login without a contract is a read, and the error for any other write says how to declare one."""

import asyncio

import httpx
import pytest

from amends.integrations import intercept
from amends.testing import Sandbox
from amends.tools import contract
from amends.tools.errors import OutsideWorkflow

URL = "https://shop.example"
ORDER = contract("shop.order", effect="irreversible", request={"method": "POST", "url": f"{URL}/orders"})


def answer(request):
    if request.url.path == "/moved":
        return httpx.Response(307, headers={"location": f"{URL}/refunds"})
    return httpx.Response(200 if request.method == "POST" or "authorization" in request.headers else 401, json={})


class Renewing(httpx.Auth):
    def auth_flow(self, request):
        if (yield request).status_code == 401:
            yield httpx.Request("POST", f"{URL}/token", json={"client_secret": "hunter2"})
            request.headers["Authorization"] = "fresh"
            yield request


OPTIONS = {"transport": httpx.MockTransport(answer), "base_url": URL, "auth": Renewing(), "follow_redirects": True}


@pytest.mark.parametrize(
    "send",
    [
        lambda: httpx.Client(**OPTIONS).get("/orders"),
        lambda: asyncio.run(httpx.AsyncClient(**OPTIONS).get("/orders")),
        lambda: httpx.Client(**OPTIONS).post("/token", data={"grant_type": "refresh_token"}),
        lambda: httpx.Client(**OPTIONS).post("/token", json={"grant_type": "refresh_token"}),
        lambda: httpx.Client(**OPTIONS).post("/token?grant_type=refresh_token"),
        lambda: httpx.Client(**OPTIONS).post("/token", data={"grant_type": "client_credentials"}),
        lambda: httpx.Client(**OPTIONS).post("/token?grant_type=urn:ietf:params:oauth:grant-type:jwt-bearer"),
    ],
)
def test_a_login_passes_inside_and_outside_a_workflow(send):
    with intercept(contracts=[ORDER]):
        assert send().status_code == 200
        with Sandbox() as box:
            with box.failing_workflow():
                assert send().status_code == 200
            assert box.incidents() == []


@pytest.mark.parametrize("policy", ["record", "block"])
@pytest.mark.parametrize("url", ["/refunds?key=hunter2", "https://other.example/moved"])
def test_another_write_is_named_with_the_remedy(policy, url):
    with intercept(contracts=[ORDER], unclassified=policy), pytest.raises(OutsideWorkflow) as raised:
        httpx.Client(**OPTIONS).post(url)
    assert "POST '/refunds' only reads or logs in, give it a `read_only` contract" in str(raised.value)
    assert "hunter2" not in str(raised.value)


@pytest.mark.parametrize(
    ("method", "grant_type"),
    [("POST", "research"), ("POST", "RSU"), ("POST", 2), ("POST", ["password"]), ("PATCH", "client_credentials")],
)
def test_a_write_with_a_field_named_grant_type_is_no_login(method, grant_type):
    with intercept(contracts=[ORDER]), pytest.raises(OutsideWorkflow):
        httpx.Client(**OPTIONS).request(method, "/grants", json={"grant_type": grant_type, "amount": 5000})

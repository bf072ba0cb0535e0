"""Fixtures and helpers for the tests of a declared resource on the small REST service."""

import copy
from contextlib import contextmanager

import httpx
import pytest
from tests.support.rest_service import TOKEN, Crm

from amends.integrations import intercept, resource
from amends.testing import Sandbox

ADA = {"id": "ada", "city": "Rome", "plan": "basic", "address": {"street": "Via Appia"}}


@pytest.fixture
def crm():
    with Crm() as service:
        service.contacts["ada"] = copy.deepcopy(ADA)
        yield service


@pytest.fixture
def client(crm):
    with httpx.Client(base_url=crm.url, headers={"Authorization": f"Bearer {TOKEN}"}, verify=False) as client:
        yield client


def declare(crm, **options):
    return resource("crm.contact", collection=f"{crm.url}/contacts", referenced_by=["/notes?contact={id}"], **options)


@contextmanager
def failing(crm, **options):
    """Run the block in a workflow that fails, and yield the sandbox."""
    with (
        Sandbox(connections={"crm": {"url": crm.url, "token": TOKEN}}) as box,
        intercept(contracts=[declare(crm, **options)]),
        box.failing_workflow(),
    ):
        yield box


def told(box):
    return " ".join(each.detail for each in box.incidents())


def habit(crm):
    """Return a decorator whose function answers in place of the service, and can call `usual` to let it answer."""
    answer = crm.answer

    def install(function):
        def answer_instead(method, target, token, body):
            def usual(method=method, target=target, body=body):
                return answer(method, target, token, body)

            return function(usual, method, target, body)

        crm.answer = answer_instead

    return install


@pytest.fixture
def archive(crm):
    crm.contacts["ada"] |= {"archived": False, "state": "open"}

    @habit(crm)
    def act(usual, method, target, body):
        if target.endswith("/close"):
            return usual("PATCH", target.removesuffix("/close"), {"state": "closed"})
        return usual("PATCH", body={"archived": True}) if method == "DELETE" else usual()

    return {"soft_delete": {"archived": True}, "actions": {"close": ["state"]}}

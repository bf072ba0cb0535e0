"""A create whose response was lost: an operator names its object, or the resource's search finds it."""

from contextlib import contextmanager
from urllib.parse import parse_qsl

import pytest
from tests.support.rest_service import TOKEN
from tests.unit.integrations.catalog import declared_crm
from tests.unit.integrations.catalog.declared_crm import ADA, declare, habit, told

from amends.integrations import intercept
from amends.integrations.catalog.rest.search import with_key
from amends.testing import Sandbox
from amends.tools import ContractError

crm, client = declared_crm.crm, declared_crm.client
SEARCH = {"url": "/contacts?ref={key}", "key_field": "ref"}
TWIN = {"id": "twin", "name": "Bea"}


@contextmanager
def lost_create(crm, client, *, landings=1, is_filtered=True, sent=(), tenant=None, **options):
    """Yield the sandbox after the rollback of a create that got a 504."""

    @habit(crm)
    def act(usual, method, target, body):
        if method == "POST":
            for _ in range(landings):
                usual()
            return 504, {}, {}
        if is_filtered and (ref := dict(parse_qsl(target.partition("?")[2])).get("ref")):
            return 200, {}, crm._wrap([each for each in crm.contacts.values() if each.get("ref") == ref])
        return usual()

    crm.envelope = options.get("envelope", "")
    with (
        Sandbox(connections={"crm": {"url": crm.url, "token": TOKEN}}) as box,
        intercept(contracts=[declare(crm, **options)]),
    ):
        with box.failing_workflow():
            client.post("/contacts", json=crm._wrap({"name": "Bea", **dict(sent)}), headers=tenant)
        box.advance("1h")
        yield box


@pytest.mark.parametrize("envelope", ["", "data"])
def test_one_decision_with_the_id_deletes_the_object(crm, client, envelope):
    crm.stamps = ("created_at",)
    with lost_create(crm, client, envelope=envelope, sent={"password": "hunter2222"}) as box:
        assert f'needs "id" (output.{envelope and "data."}id)' in told(box)
        (id,) = crm.contacts.keys() - {"ada"}
        box.decide(box.incidents()[0], "present", arguments={"id": id})
    assert (crm.contacts, told(box), box.phase()) == ({"ada": ADA}, "", "COMPENSATED")


def test_the_undo_of_a_named_object_goes_to_the_calls_tenant(crm, client):
    with lost_create(crm, client, tenant={"X-Tenant": "acme"}, headers=["X-Tenant"]) as box:
        box.decide(box.incidents()[0], "present", arguments={"id": "1"})
    assert (crm.contacts, crm.headers["X-Tenant"]) == ({"ada": ADA}, "acme")


@pytest.mark.parametrize("wrong", ["ada", "99"])
def test_a_wrong_id_deletes_nothing_and_can_be_corrected(crm, client, wrong):
    with lost_create(crm, client) as box:
        box.decide(box.incidents()[0], "present", arguments={"id": wrong})
        box.advance("1h")
        assert (list(crm.contacts), crm.requests[1:]) == (["ada", "1"], [("GET", f"/contacts/{wrong}")])
        assert "`edit-args` corrects" in told(box)
        box.decide(box.incidents()[0], "edit-args", arguments={"id": 1})
    assert (crm.contacts, told(box)) == ({"ada": ADA}, "")


@pytest.mark.parametrize("envelope", ["", "data"])
def test_a_search_deletes_the_calls_object_and_not_its_twin(crm, client, envelope):
    crm.contacts["twin"] = TWIN
    with lost_create(crm, client, search=SEARCH, envelope=envelope, is_filtered=not envelope) as box:
        assert (crm.contacts, told(box), box.phase()) == ({"ada": ADA, "twin": TWIN}, "", "COMPENSATED")


@pytest.mark.parametrize(
    ("proves_absence", "events", "kinds"),
    [
        (True, {"landings": 0}, []),
        (False, {"landings": 0}, ["unknown"]),
        (True, {"landings": 0, "is_filtered": False}, ["unknown"]),
        (True, {"landings": 2}, ["unknown"]),
        (True, {"landings": 0, "tenant": {"X-Tenant": "acme"}}, ["unknown"]),  # the search would ask another tenant
        (True, {"sent": {"ref": "the caller's own"}}, ["unknown"]),
    ],
)
def test_a_search_without_one_finding_proves_only_what_is_declared(crm, client, proves_absence, events, kinds):
    with lost_create(crm, client, search=SEARCH | {"proves_absence": proves_absence}, **events) as box:
        assert [each.kind for each in box.incidents()] == kinds
    assert len(crm.contacts) == 1 + events.get("landings", 1)


def test_the_key_leaves_the_rest_of_a_body_as_it_was():
    assert with_key(b'{"a":{"price":0.10}}', "ref", "k", "a") == b'{"a":{"ref":"k","price":0.10}}'
    assert with_key(b"a%5Bname%5D=Bea", "ref", "k", "a") == b"a%5Bname%5D=Bea&a%5Bref%5D=k"


@pytest.mark.parametrize(
    "options",
    [
        {"search": {**SEARCH, "url": "/contacts?name={name}"}},
        {"search": SEARCH, "create": {"existed_when": 200}},
        {"search": SEARCH, "create": {"key_field": "token"}},
    ],
)
def test_a_search_that_could_find_anothers_object_is_refused(crm, options):
    with pytest.raises(ContractError, match=r"crm\.contact\.search"):
        declare(crm, **options)

"""Declared resources whose APIs have tenants, ETags, receipts, archives or actions. The service's records decide."""

import asyncio
import copy
import threading
from contextlib import suppress

import httpx
import jsonpatch
import pytest
from tests.support.rest_service import TOKEN
from tests.unit.integrations.catalog import declared_crm
from tests.unit.integrations.catalog.declared_crm import ADA, declare, failing, habit, told

from amends.integrations import intercept
from amends.integrations.catalog.rest.observer import ResourceObserver
from amends.producers import workflow
from amends.testing import Sandbox, _resources, check_resource

crm = declared_crm.crm
client = declared_crm.client
archive = declared_crm.archive


def is_undo(crm):
    return crm.headers["User-Agent"] == "amends"


@pytest.fixture
def tenants(crm):
    """Two tenants, of which the default one already has the value that the agent is about to write in the other."""
    tables = {"home": {"ada": ADA | {"city": "Paris", "plan": "gold"}}, "b": crm.contacts}

    @habit(crm)
    def select(usual, *_):
        default = "b" if crm.headers["Host"] == "b.example" else "home"
        crm.contacts = tables[crm.headers["X-Tenant"] or crm.headers["X-Odd"] or default]
        return usual()

    return tables


@pytest.mark.parametrize("header", ["X-Tenant", "X-Odd"])
@pytest.mark.parametrize("is_declared", [True, False])
def test_an_undo_never_writes_to_another_tenant(crm, client, tenants, header, is_declared):
    with failing(crm, headers=[header] if is_declared else []) as box:
        client.patch("/contacts/ada", json={"city": "Paris"}, headers={header: "b"})
    assert tenants["home"]["ada"]["city"] == "Paris"
    assert (tenants["b"]["ada"] == ADA, header.lower() in told(box)) == (is_declared, not is_declared)


@pytest.mark.parametrize("header", ["X-Request-Id", "traceparent", "X-Flavour"])
def test_a_harmless_header_needs_no_operator(crm, client, header):
    with failing(crm, ignore=["X-Flavour"]) as box:
        client.patch("/contacts/ada", json={"city": "Paris"}, headers={header: "its-value"})
        crm.contacts["ada"]["plan"] = "gold"
    assert (crm.contacts["ada"], told(box)) == (ADA | {"plan": "gold"}, "")
    assert "its-value" not in repr(box.events())


@pytest.mark.parametrize(("races", "city"), [(False, "Rome"), (True, "London")])
def test_an_undo_sends_the_query_media_type_and_etag(crm, client, races, city):
    media_type = "application/merge-patch+json"

    @habit(crm)
    def demand(usual, method, target, body):
        if races and method == "PATCH" and is_undo(crm):
            crm.contacts["ada"]["city"] = "London"
        etag = f'"{crm.contacts["ada"]["city"]}"'
        is_wrong = method == "PATCH" and (crm.headers["If-Match"], crm.headers["Content-Type"]) != (etag, media_type)
        if is_wrong or not target.endswith("?v=7"):
            return 412, {}, {}
        return 200, {"ETag": etag}, usual()[2]

    with failing(crm, item="/contacts/{id}?v=7") as box:
        headers = {"If-Match": '"Rome"', "Content-Type": media_type}
        client.patch("/contacts/ada?v=7", json={"city": "Paris"}, headers=headers).raise_for_status()
    assert (crm.contacts["ada"]["city"], bool(told(box))) == (city, races)


def test_a_response_with_the_old_object_is_not_believed(crm, client):
    @habit(crm)
    def answer_old(usual, *_):
        old = crm.contacts["ada"]
        return usual()[0], {}, old

    with failing(crm) as box:
        client.patch("/contacts/ada", json={"city": "Paris"})
    assert (crm.contacts, told(box)) == ({"ada": ADA}, "")


def test_operations_are_undone_by_operations(crm, client):
    crm.contacts["ada"]["tags"] = ["a"]

    @habit(crm)
    def patch(usual, method, target, body):
        return usual("PUT", body=jsonpatch.apply_patch(crm.contacts["ada"], body)) if body else usual()

    with failing(crm) as box:
        added = [{"op": "add", "path": path, "value": "x"} for path in ("/tags/-", "/address/a~1b")]
        client.patch("/contacts/ada", json=[*added, {"op": "remove", "path": "/city"}])
    assert (crm.contacts["ada"], told(box)) == (ADA | {"tags": ["a"]}, "")


@pytest.mark.parametrize("is_terse", [False, True])
def test_actions_and_soft_deletes_are_undone(crm, client, archive, is_terse):
    crm.is_terse = is_terse
    before = copy.deepcopy(crm.contacts["ada"])
    with failing(crm, **archive) as box:
        client.post("/contacts", json={"city": "Oslo"})
        client.post("/contacts/ada/close")
        client.delete("/contacts/ada")
    assert (crm.contacts["ada"], crm.contacts["1"]["archived"], told(box)) == (before, True, "")


def test_an_undeclared_soft_delete_is_named(crm, client, archive):
    with failing(crm) as box:
        client.post("/contacts", json={"city": "Oslo"})
    assert "Declare that as `soft_delete`" in told(box)


def test_a_changed_declaration_repeats_no_call_of_a_resumed_workflow(crm, client, archive):
    client.headers["X-Tenant"] = "b"
    with Sandbox():
        for options in ({}, archive | {"headers": ["X-Tenant"]}):
            with intercept(contracts=declare(crm, **options)), workflow("w", on_existing="resume") as running:
                client.post("/contacts", json={"city": "Oslo"})
                client.post("/contacts/ada/close")
                client.delete("/contacts/ada")
                running.pause("a deployment", lasting="1h")
    assert len([method for method, _ in crm.requests if method != "GET"]) == 3


def test_a_resumed_workflow_tells_equal_calls_for_two_tenants_apart(crm, client, tenants):
    with Sandbox():
        for tenant, declared in (("b", ["X-Tenant"]), ("home", ["X-Tenant"]), ("b", [])):
            with intercept(contracts=declare(crm, headers=declared)), workflow("w", on_existing="resume") as running:
                client.post("/contacts", json={"city": "Oslo"}, headers={"X-Tenant": tenant})
                running.pause("a deployment", lasting="1h")
    assert [len(table) for table in tenants.values()] == [2, 2]


def test_a_receipt_that_names_anothers_object_deletes_nothing(crm, client):
    crm.answers.append(("POST", (201, {"Location": "/contacts/ada"})))
    with failing(crm) as box:
        client.post("/contacts", json={"city": "Oslo", "plan": "basic"})
    assert (crm.contacts, bool(told(box))) == ({"ada": ADA}, True)


@pytest.mark.parametrize("field", ["api_key", "seen_at"])
def test_a_restore_keeps_a_secret_or_ignored_field_that_a_colleague_has_added(crm, client, field):
    with failing(crm, ignore=["seen_at"]):
        client.put("/contacts/ada", json=ADA | {"city": "Paris"})
        crm.contacts["ada"][field] = "hers"
    assert crm.contacts["ada"][field] == "hers"


def test_a_number_is_not_a_boolean(crm, client):
    crm.contacts["ada"]["flags"] = [0]
    with failing(crm):
        client.patch("/contacts/ada", json={"flags": [False]})
    assert repr(crm.contacts["ada"]["flags"]) == "[0]"


def test_an_update_that_is_retried_is_no_duplicate(crm, client):
    with Sandbox(connections={"crm": {"url": crm.url, "token": TOKEN}}) as box, intercept(contracts=declare(crm)):
        box.lose_answer("crm.contact.update")
        with workflow("w"):
            for _ in range(2):
                with suppress(TimeoutError):
                    client.patch("/contacts/ada", json={"city": "Paris"})
        box.advance("1h")
    assert (crm.contacts["ada"]["city"], told(box)) == ("Paris", "")


def test_a_create_that_is_cancelled_during_its_read_back_is_undone(crm, client):
    is_reading = threading.Event()
    is_cancelled = threading.Event()

    @habit(crm)
    def stall(usual, method, *_):
        if method == "GET":
            is_reading.set()
            is_cancelled.wait(60)
        return usual()

    async def create():
        async with httpx.AsyncClient(base_url=crm.url, headers=client.headers) as slow:
            posting = asyncio.create_task(slow.post("/contacts", json={"city": "Oslo"}))
            await asyncio.to_thread(is_reading.wait, 60)
            posting.cancel()
            with pytest.raises(asyncio.CancelledError):
                await posting

    with failing(crm) as box:
        asyncio.run(create())
        is_cancelled.set()
    assert (crm.contacts, told(box)) == ({"ada": ADA}, "")


def test_a_step_without_a_read_back_or_headers_is_undone(crm, client, monkeypatch):
    async def record_as_in_0_5(self, value):
        return value

    monkeypatch.setattr(ResourceObserver, "before", record_as_in_0_5)
    monkeypatch.setattr(ResourceObserver, "after", record_as_in_0_5)
    with failing(crm) as box:
        client.post("/contacts", json={"city": "Oslo"})
        client.patch("/contacts/ada", json={"address": {"zip": "1"}})
        client.put("/contacts/ada", json={"city": "Paris"})
    assert (crm.contacts, told(box)) == ({"ada": ADA}, "")


def test_a_denied_read_back_fails_neither_the_call_nor_its_undo(crm, client):
    crm.answers.append(("GET", (403, {})))
    with failing(crm) as box:
        assert client.post("/contacts", json={"city": "Oslo"}).json()["city"] == "Oslo"
    assert (crm.contacts, told(box)) == ({"ada": ADA}, "")


@pytest.mark.parametrize("use", ["", "edit", "note"])
def test_a_deleted_scratch_object_needs_an_operator_only_if_others_had_used_it(crm, client, use):
    with failing(crm) as box:
        client.patch("/contacts/ada", json={"city": "Paris"})
        client.post("/contacts", json={"city": "Oslo"})
        crm.contacts["1"] |= {"plan": "gold"} if use == "edit" else {}
        crm.notes += [{"contact": "1"}] if use == "note" else []
        client.patch("/contacts/1", json={"city": "Bern"})
        client.delete("/contacts/1")
    assert (crm.contacts, bool(told(box))) == ({"ada": ADA}, bool(use))


def test_a_conflict_holds_back_earlier_creations_but_no_other_update(crm, client):
    crm.contacts["bob"] = {"id": "bob", "boss": ""}
    with failing(crm) as box:
        client.patch("/contacts/ada", json={"city": "Paris"})
        client.put("/contacts/new", json={"city": "Oslo"})
        client.patch("/contacts/bob", json={"boss": "new", "city": "Oslo"})
        crm.contacts["bob"]["city"] = "London"
    assert (crm.contacts["ada"], "new" in crm.contacts, len(box.incidents())) == (ADA, True, 1)


def test_a_conflicting_create_and_an_object_that_has_failed_have_known_outcomes(crm, client):
    crm.answers.append(("POST", (409, {})))
    with failing(crm) as box:
        client.post("/contacts", json={"city": "Oslo"})
        client.post("/contacts", json={"status": "failed"})
        client.patch("/contacts/1", json={"city": "Bern"})
    assert (crm.contacts, told(box)) == ({"ada": ADA}, "")


@pytest.mark.parametrize("has_body", [True, False])
def test_a_create_and_an_update_name_their_objects_on_the_ledger(crm, client, has_body):
    @habit(crm)
    def act(usual, method, target, body):
        answer = usual()
        return answer if has_body or method != "POST" else (201, {"Location": "/contacts/1?view=full"}, None)

    with failing(crm) as box:
        client.post("/contacts", json={"name": "Bea"})
        client.patch("/contacts/ada", json={"city": "Oslo"})
        names = {pair for each in box.events() for pair in getattr(each, "external_resource_ids", {}).items()}
    created = ("output:id", "1") if has_body else ("output:location", "/contacts/1")
    assert names == {created, ("input:crm.contact.id", "ada"), ("output:id", "ada")}
    assert crm.contacts == {"ada": ADA}


def test_a_location_that_is_no_item_names_no_object(crm, client):
    crm.answers.append(("POST", (201, {"Location": "/contacts/7/_history/ada"})))
    with failing(crm) as box:
        client.post("/contacts", json={"city": "Rome", "plan": "basic", "address": ADA["address"]})
    assert (crm.contacts, bool(told(box))) == ({"ada": ADA}, True)


@pytest.mark.parametrize("deleted", [200, 202])
def test_a_status_counts_whatever_its_body(crm, client, deleted):
    @habit(crm)
    def answer_plainly(usual, method, *_):
        status, headers, body = usual()
        if status == 404:
            return 404, {"Content-Type": "text/html"}, "<title>404</title>"
        return (deleted, {}, "OK") if method == "DELETE" else (status, headers, body)

    with failing(crm) as box:
        client.post("/contacts", json={"city": "Oslo"})
    assert (crm.contacts, told(box)) == ({"ada": ADA}, "")


def test_no_cache_hides_a_reference(crm, client):
    @habit(crm)
    def cache(usual, method, target, body):
        return (200, {}, []) if "notes" in target and not crm.headers["Cache-Control"] else usual()

    with failing(crm):
        client.post("/contacts", json={"city": "Oslo"})
        crm.notes.append({"contact": "1"})
    assert "1" in crm.contacts


def test_what_is_too_deep_to_compare_counts_as_changed(crm, client):
    deep = "leaf"
    for _ in range(45):
        deep = {"a": deep}
    with failing(crm) as box:
        client.post("/contacts", json=deep)
    assert ("1" in crm.contacts, bool(told(box))) == (True, True)


@pytest.fixture
def check(crm, monkeypatch):
    monkeypatch.setattr(_resources, "TIMESTAMP_S", 0)
    defaults = {"connection": {"url": crm.url, "token": TOKEN}, "create": {"city": "Oslo"}, "update": {"city": "Bern"}}
    return lambda options, **given: check_resource(declare(crm, **options), "crm.contact", **defaults | given)


def test_the_check_tries_headers_actions_and_soft_deletes(check, archive, tenants):
    options = archive | {"headers": ["X-Tenant"]}
    check(options, headers={"X-Tenant": "b"})
    assert tenants["b"]["1"]["archived"]
    with pytest.raises(ValueError, match="Pass a value"):
        check(options)
    with pytest.raises(AssertionError, match="state changed around the call"):
        check(archive | {"actions": {"close": ["city"]}})


def test_the_check_proves_a_service_that_has_only_put(crm, check):
    check({"update": "PUT"}, path={"id": "sample"})
    assert (crm.contacts, {method for method, _ in crm.requests}) == ({"ada": ADA}, {"GET", "PUT", "DELETE"})


def test_the_check_does_not_advise_ignoring_what_the_update_has_changed(crm, check):
    @habit(crm)
    def rename(usual, method, target, body):
        return usual(body={"owner": {"id": body["owner_id"]}} if "owner_id" in (body or {}) else {})

    samples = {"create": {"owner_id": 1}, "update": {"owner_id": 2}}
    with pytest.raises(AssertionError, match=r"written back: owner_id") as raised:
        check({}, **samples)
    assert "ignore: [" not in str(raised.value)
    check({"as_sent": {"owner_id": "owner.id"}}, **samples)


def test_a_host_header_that_selects_a_tenant_holds_the_undo(crm, client, tenants):
    with failing(crm) as box:
        client.patch("/contacts/ada", json={"city": "Paris"}, headers={"Host": "b.example"})
    assert (tenants["home"]["ada"]["city"], "the call's host" in told(box)) == ("Paris", True)


@pytest.mark.parametrize("city", ["Paris", "Rome"])
@pytest.mark.parametrize("field", ["created_at", "uuid", "tenantId"])
def test_another_object_at_the_same_url_is_neither_written_nor_taken_for_restored(crm, client, field, city):
    crm.contacts["ada"][field] = "1"
    with failing(crm) as box:
        client.patch("/contacts/ada", json={"city": "Paris"})
        crm.contacts["ada"] = ADA | {"city": city, field: "2"}
    assert (crm.contacts["ada"]["city"], f"another {field}" in told(box)) == (city, True)


@pytest.mark.parametrize("options", [{}, {"soft_delete": {"archived": True}}])
def test_the_check_finds_an_upsert_whose_undo_deletes_the_older_object(crm, check, options):
    with pytest.raises(AssertionError, match="existed_when"):
        check(options, create={"id": "sample", "city": "Oslo"})
    assert [id for id, each in crm.contacts.items() if not each.get("archived")] == ["ada"]


def test_the_check_passes_a_declared_upsert(crm, check):
    check({"create": {"existed_when": 200}}, create={"id": "sample", "city": "Oslo"})
    assert crm.contacts == {"ada": ADA}


@pytest.mark.parametrize("status", [409, 422, 500])
def test_the_check_passes_a_service_that_refuses_a_duplicate(crm, check, status):
    @habit(crm)
    def refuse(usual, method, target, body):
        return (status, {}, {}) if method == "POST" and "1" in crm.contacts else usual()

    check({})
    assert crm.contacts == {"ada": ADA}


@pytest.mark.parametrize("field", ["password", "unshown"])
@pytest.mark.parametrize(("method", "parent"), [("PUT", ""), ("PUT", "address"), ("PATCH", "address")])
def test_a_restore_that_could_erase_a_hidden_field_is_not_sent(crm, client, method, parent, field):
    def hide(value):
        return {key: hide(part) for key, part in value.items() if key != field} if isinstance(value, dict) else value

    habit(crm)(lambda usual, *_: tuple(map(hide, usual())))
    sent = {"street": "Corso", field: "dummy-value"}
    with failing(crm) as box:
        client.request(method, "/contacts/ada", json={parent: sent} if parent else sent)
    assert "dummy-value" in str(crm.contacts)
    assert f"{field}, which may be masked or hidden" in told(box)


@pytest.mark.parametrize("method", ["PUT", "PATCH"])
@pytest.mark.parametrize("by", ["name", "id"])
def test_a_link_is_restored_without_any_field_of_the_newly_linked_object(crm, client, method, by):
    low, high = {"id": "1", "name": "Low", "color": "blue"}, {"id": "2", "name": "High", "color": "red"}
    crm.contacts["ada"]["priority"], crm.is_terse = low, True
    sent = []

    @habit(crm)
    def link(usual, method, target, body):
        if method == "GET":
            return usual()
        sent.append(body["priority"])
        return usual("PATCH", body={"priority": low if sent[-1][by] == low[by] else high})

    with failing(crm) as box:
        client.request(method, "/contacts/ada", json={"priority": {by: high[by]}})
    assert (sent[1:], told(box)) == ([{by: low[by]}], "")


@pytest.mark.parametrize("status", [400, 414, 422])
def test_the_caller_sees_the_status_for_a_malformed_id(crm, client, status):
    crm.answers.append(("GET", (status, {})))
    with failing(crm) as box:
        assert client.patch("/contacts/made-up", json={"city": "Paris"}).status_code == status
    assert (crm.requests, told(box)) == ([("GET", "/contacts/made-up")], "")


@pytest.mark.parametrize(("method", "path"), [("POST", "/contacts"), ("PATCH", "/contacts/ada")])
def test_an_incident_names_a_connection_that_repeats_the_declared_path(crm, client, method, path):
    connections = {"crm": {"url": f"{crm.url}/contacts/", "token": TOKEN}}
    with Sandbox(connections=connections) as box, intercept(contracts=declare(crm)), box.failing_workflow():
        client.request(method, path, json={"city": "Paris"})
    assert "remove /contacts from the connection's URL" in told(box)


def test_the_check_names_a_connection_that_repeats_the_declared_path(crm, check):
    crm.answers.append(("POST", (404, {})))
    with pytest.raises(AssertionError, match="Requests go to /contacts/contacts/"):
        check({}, connection={"url": f"{crm.url}/contacts"})

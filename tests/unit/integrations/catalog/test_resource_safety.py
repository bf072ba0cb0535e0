"""An undo of a declared resource destroys nothing, and sends what the service needs. The service's records decide."""

import copy
import json
from contextlib import suppress

import pytest
from tests.support.rest_service import TOKEN
from tests.unit.integrations.catalog import declared_crm
from tests.unit.integrations.catalog.declared_crm import ADA, declare, failing, habit, told

from amends.console.views.changed_values import compare_values
from amends.integrations import intercept
from amends.integrations.catalog.rest.masks import conceals, find_masks
from amends.producers import workflow
from amends.testing import AgentKilled, Sandbox, _resources, check_resource

crm = declared_crm.crm
client = declared_crm.client
archive = declared_crm.archive

OLD, NEW = "111122223333", "555566667777"


@pytest.fixture
def check(crm, monkeypatch):
    monkeypatch.setattr(_resources, "TIMESTAMP_S", 0)
    connection = {"url": crm.url, "token": TOKEN}
    return lambda **samples: check_resource(declare(crm), "crm.contact", connection=connection, **samples)


def mask_with(crm, mask):
    @habit(crm)
    def show_mask(usual, *_):
        status, headers, body = usual()
        return status, headers, json.loads(json.dumps(body).replace(OLD, mask(OLD)).replace(NEW, mask(NEW)))


def stars(value):
    return f"****{value[-4:]}"


@pytest.mark.parametrize("mask", [stars, lambda value: value[-4:], lambda _: "set"], ids=["stars", "end", "constant"])
@pytest.mark.parametrize(("method", "city"), [("PATCH", "Rome"), ("PUT", "Paris")])
def test_a_mask_is_not_written_back(crm, client, mask, method, city):
    crm.contacts["ada"]["bank"] = OLD
    mask_with(crm, mask)
    with Sandbox(connections={"crm": {"url": crm.url, "token": TOKEN}}) as box, intercept(contracts=declare(crm)):
        with box.failing_workflow():
            client.request(method, "/contacts/ada", json=ADA | {"city": "Paris", "bank": NEW})
        assert "bank" in told(box)
        assert method == "PUT" or "does not show the old value" in told(box)
        box.decide(box.incidents()[0], "retry")
    assert crm.contacts["ada"] == ADA | {"city": city, "bank": NEW}


@pytest.mark.parametrize("is_terse", [False, True])
def test_a_mask_beside_a_restored_field_is_not_sent(crm, client, is_terse):
    crm.contacts["ada"]["bank"] = OLD
    crm.is_terse = is_terse
    mask_with(crm, stars)
    with failing(crm) as box:
        client.patch("/contacts/ada", json={"city": "Paris"})
    assert (crm.contacts["ada"], told(box)) == (ADA | {"bank": OLD}, "")
    with failing(crm, send_whole=True) as box:
        client.patch("/contacts/ada", json={"city": "Paris"})
    assert (crm.contacts["ada"]["bank"], "a masked value" in told(box)) == (OLD, True)


def test_a_mask_that_the_service_takes_for_no_change_needs_no_operator(crm, client):
    crm.contacts["ada"]["bank"] = stars(OLD)
    with failing(crm) as box:
        client.put("/contacts/ada", json=crm.contacts["ada"] | {"city": "Paris"})
    assert (crm.contacts["ada"], told(box)) == (ADA | {"bank": stars(OLD)}, "")


def test_an_archived_object_keeps_its_masked_value(crm, client, archive):
    mask_with(crm, stars)
    with failing(crm, **archive, update="PUT") as box:
        client.post("/contacts", json={"bank": OLD})
    assert (crm.contacts["1"]["bank"], "a masked value" in told(box)) == (OLD, True)


def test_masks_are_told_from_ordinary_texts():
    masks = ["***", "ab****cd", "•••• •••• 4242", "XXXX-3333", "sk-...abcd", "[REDACTED]", "$encrypted$"]
    texts = ["*/5 * * * *", "One\n***\nTwo", "a ***bold*** word", "hidden", "DEUTDEFFXXX", "Loading...", "1" * 99_999]
    texts += ["***Important***", "***Note:*** call"]
    assert find_masks({"items": masks + texts}) == set(masks)


@pytest.mark.parametrize(
    ("sent", "shown"),
    [
        ("Ada@Example.org ", "ada@example.org"),
        ("030 1234567", "+49301234567"),
        ("2027-01-01T00:30:00+02:00", "2026-12-31T22:30:00Z"),
        ("Some **long** words", "<p>Some long words</p>"),
        ("United States", "US"),
        ("in_progress", "In Arbeit"),
        ("ada@example.org", "u123"),
        (["accounting", "marketing"], [{"name": "marketing"}, {"name": "accounting"}]),
    ],
)
def test_a_tidied_value_is_no_mask(sent, shown):
    assert not conceals(shown, sent, "old")


def test_a_value_that_stays_the_same_may_mask_mere_words():
    assert conceals("set", "correct horse", "set")


def test_line_breaks_that_the_service_has_tidied_are_restored(crm, client):
    crm.is_terse = True

    @habit(crm)
    def tidy(usual, method, target, body):
        return usual(body={name: text.replace("\n", "\r\n") for name, text in (body or {}).items()})

    with failing(crm) as box:
        client.patch("/contacts/ada", json={"city": "Two\nlines"})
    assert (crm.contacts["ada"], told(box)) == (ADA, "")


def test_a_key_that_a_colleague_adds_to_the_calls_new_object_is_kept(crm, client):
    @habit(crm)
    def race(usual, method, *_):
        answer = copy.deepcopy(usual())
        if method == "PATCH" and "office" in crm.contacts["ada"]:
            crm.contacts["ada"]["office"] = {"room": "1", "floor": "hers"}
        return answer

    with failing(crm) as box:
        client.patch("/contacts/ada", json={"office": {"room": "1"}})
    assert (crm.contacts["ada"]["office"]["floor"], "office changed since" in told(box)) == ("hers", True)


@pytest.fixture
def cluster(crm):
    """Objects whose name is in `metadata`."""

    @habit(crm)
    def answer(usual, method, target, body):
        status, _, found = usual(body=body and body | {"id": body["metadata"]["name"]})
        return status, {}, found

    return {"metadata": {"name": "a", "id": "a"}, "subjects": ["ann"], "kind": "Binding"}


@pytest.mark.parametrize("edit", [{}, {"subjects": ["ann", "bob"]}, {"kind": "Other"}, {"rules": ["all"]}], ids=str)
@pytest.mark.parametrize(
    "options", [{"item": "/contacts/{name}", "envelope": "metadata"}, {"item": "/contacts/{metadata.name}"}], ids=str
)
def test_an_edit_anywhere_in_the_body_keeps_a_created_object(crm, client, cluster, options, edit):
    with failing(crm, **options) as box:
        client.post("/contacts", json=cluster)
        client.patch("/contacts/a", json=cluster | {"subjects": []})
        client.patch("/contacts/a", json=cluster)
        crm.contacts["a"] |= edit
    assert ("a" in crm.contacts, bool(told(box))) == (bool(edit), bool(edit))


def test_a_time_beside_the_envelope_is_no_edit(crm, client):
    crm.envelope = "data"
    now = {"time": 1}

    @habit(crm)
    def stamp(usual, *_):
        status, headers, body = usual()
        return status, headers, body and body | now

    with failing(crm, envelope="data") as box:
        client.post("/contacts", json={"data": {"city": "Oslo"}})
        now["time"] = 2
    assert (crm.contacts, told(box)) == ({"ada": ADA}, "")


@pytest.mark.parametrize(
    "operation",
    [{"op": "add", "path": "members", "value": [{"value": "bob"}]}, {"op": "remove", "path": 'others[value eq "ann"]'}],
    ids=["add", "remove"],
)
def test_a_change_to_members_that_no_read_shows_opens_an_incident(crm, client, operation):
    crm.contacts["ada"]["members"] = []
    with failing(crm) as box:
        crm.answers.append(("PATCH", (200, {})))
        client.patch("/contacts/ada", json={"Operations": [operation]})
    assert "cannot restore" in told(box)


def test_an_action_may_leave_one_of_its_fields_empty(crm, client, archive):
    with failing(crm, actions={"close": ["state", "reason"]}) as box:
        client.post("/contacts/ada/close")
    assert (crm.contacts["ada"]["state"], told(box)) == ("open", "")


@pytest.mark.parametrize("plan", ["basic", "gold"])
def test_the_report_names_an_ignored_field_that_the_call_has_changed(crm, client, plan):
    crm.stamps = ("updated_at",)
    with failing(crm, ignore=["plan", "updated_at"]) as box:
        client.patch("/contacts/ada", json={"city": "Paris", "plan": plan, "updated_at": 0})
    assert (crm.contacts["ada"]["city"], told(box)) == ("Rome", "")
    line = "crm.contact.update leaves behind: the call's value of plan, which the resource ignores"
    assert (line in box.status().story, "leaves behind" in box.status().story) == (plan == "gold", plan == "gold")


def require(crm, name):
    @habit(crm)
    def refuse(usual, method, target, body):
        is_refused = method == "PATCH" and name not in body
        return (422, {}, {"detail": f"{name} is required", "seen": TOKEN, "pin": "1234"}) if is_refused else usual()


def test_an_undo_repeats_what_the_call_sent_unchanged_with_its_present_value(crm, client):
    require(crm, "plan")
    with failing(crm) as box:
        client.patch("/contacts/ada", json={"plan": "basic", "city": "Paris"})
        crm.contacts["ada"]["plan"] = "gold"
    assert (crm.contacts["ada"], told(box)) == (ADA | {"plan": "gold"}, "")


def test_an_incident_quotes_the_services_reason_without_secrets(crm, client):
    with failing(crm) as box:
        client.patch("/contacts/ada", json={"city": "Paris"})
        require(crm, "plan")
    assert "plan is required" in told(box)
    assert not any(secret in repr(box.events()) for secret in (TOKEN, "'1234'", '"1234"'))


def test_a_conflict_shows_the_fields_values_without_secrets(crm, client):
    crm.contacts["ada"] |= {"password": "first-secret", "note": f"made with {TOKEN}"}
    with failing(crm) as box:
        client.patch("/contacts/ada", json={"plan": "gold", "city": "Paris"})
        crm.contacts["ada"] |= {"plan": "team", "password": "second-secret", "pin": "third-secret"}
    old = next(each.captured for each in box.events() if getattr(each, "captured", None))
    failed = next(each for each in box.events() if getattr(each, "current", None))
    rows = {
        each.path: (each.old, each.expected, each.current)
        for each in compare_values(old, failed.expected, failed.current, 0).fields
    }
    assert rows.keys() == {"plan", "city", "pin"}
    assert (rows["plan"], rows["city"]) == (('"basic"', '"gold"', '"team"'), ('"Rome"', '"Paris"', '"Paris"'))
    assert not any(secret in repr(box.events()) for secret in (TOKEN, "-secret"))


def demand_weak_etag(crm, status):
    @habit(crm)
    def demand(usual, method, *_):
        if method in ("PATCH", "DELETE") and crm.headers["If-Match"] != 'W/"1"':
            return status, {}, {}
        answered, headers, body = usual()
        return answered, headers | {"ETag": 'W/"1"'}, body


@pytest.mark.parametrize("status", [412, 428])
def test_a_weak_etag_is_sent_if_the_service_demands_it(crm, check, status):
    demand_weak_etag(crm, status)
    check(create={"city": "Oslo"}, update={"city": "Bern"})
    assert crm.contacts == {"ada": ADA}


def test_the_check_names_a_masked_field(crm, check):
    mask_with(crm, stars)
    with pytest.raises(
        AssertionError, match=r"restore bank, because the service does not show the old value.*by hand"
    ) as raised:
        check(create={"bank": OLD}, update={"bank": NEW})
    assert "as_sent" not in str(raised.value)


def test_the_check_names_a_required_field(crm, check):
    require(crm, "plan")
    check(create={"plan": "basic", "city": "Oslo"}, update={"plan": "basic", "city": "Bern"})
    with pytest.raises(AssertionError, match="plan is required"):
        check(create={"plan": "basic", "city": "Oslo"}, update={"city": "Bern"})


def test_the_check_names_the_field_that_reads_show_under_another_name(crm, check):
    @habit(crm)
    def rename(usual, method, target, body):
        if method != "PATCH":
            return usual()
        return usual(body={"slots": body["slots"], "open_slots": body["slots"]}) if "pool" in body else (422, {}, {})

    samples = {"create": {"name": "a", "slots": 1, "open_slots": 1}, "update": {"pool": "a", "slots": 2}}
    with pytest.raises(AssertionError, match=r"written back: pool\. "):
        check(**samples)
    connection = {"url": crm.url, "token": TOKEN}
    check_resource(declare(crm, as_sent={"pool": "name"}), "crm.contact", connection=connection, **samples)


def test_a_service_may_forbid_the_read_of_an_object_that_the_undo_has_deleted(crm, client):
    @habit(crm)
    def forbid(usual, *_):
        answer = usual()
        return (403, {}, {}) if answer[0] == 404 else answer

    with failing(crm) as box:
        client.post("/contacts", json={"city": "Oslo"})
    assert (crm.contacts, told(box)) == ({"ada": ADA}, "")


def test_an_object_with_the_name_and_values_of_a_killed_create_may_be_a_colleagues(crm, client):
    sample = {"name": "bob", "id": "bob", "city": "Oslo"}
    contracts = declare(crm, item="/contacts/{name}")
    with Sandbox(connections={"crm": {"url": crm.url, "token": TOKEN}}) as box, intercept(contracts=contracts):
        box.kill_in("crm.contact.create", after_effect=False)
        with suppress(AgentKilled), workflow("w"):
            try:
                client.post("/contacts", json=sample)
            finally:
                crm.contacts["bob"] = sample
        box.advance("2h")
    assert ("bob" in crm.contacts, "it is unknown whether" in told(box)) == (True, True)

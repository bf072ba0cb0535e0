"""Generated races on APIs of different shapes, Kinto among them. `REST_SEEDS=100-399` runs other seeds."""

import pytest
from tests.services.rest.races import SEEDS, Race, connect, protect
from tests.services.rest.servers import Kinto, running
from tests.services.rest.shapes import JSON, JSON_PATCH, MERGE_PATCH, KintoContacts, Shape, serve_contacts
from tests.support.discover import run
from tests.support.repetitions import fewer_in_ci

from amends.integrations import intercept
from amends.integrations.catalog.leaves import is_same, value_at
from amends.integrations.catalog.rest import attribution, client
from amends.testing import Sandbox, check_resource

pytestmark = pytest.mark.sampled

ADA = ("main", "ada")
TENANTS = ("main", "other")
UPDATES = {"patch": ("PATCH", JSON), "merge-patch": ("PATCH", MERGE_PATCH), "put": ("PUT", JSON)}
KINTO_UPDATES = UPDATES | {"json-patch": ("PATCH", JSON_PATCH)}


@pytest.fixture(scope="module")
def kinto():
    with running(Kinto) as server, connect(server.url, server.token) as owner:
        owner.put("/v1/buckets/crm").raise_for_status()
        yield server, owner


def play(contacts, seed):
    """Return the problems of a story, each with its requests. Every fourth story is undisturbed."""
    race = Race(contacts, seed, edits=seed % 4)
    return [f"{each}: {race.lines} {race.incidents}" for each in race.play()]


def play_locally(shape, seeds):
    for seed in seeds:
        with serve_contacts(shape) as contacts:
            problems = play(contacts, seed)
        yield from problems


def play_on_kinto(kinto, update, seeds):
    shape = Shape(*KINTO_UPDATES[update], has_etags=True)
    for seed in seeds:
        yield from play(KintoContacts(shape, *kinto), seed)


@pytest.mark.parametrize("stale_reads", [0, 1], ids=["fresh", "lagging"])
@pytest.mark.parametrize("answer", ["object", "receipt", "204"])
@pytest.mark.parametrize("update", UPDATES)
@pytest.mark.parametrize("seeds", fewer_in_ci(SEEDS, 4))
def test_a_rollback_leaves_only_the_colleagues_edits(update, answer, stale_reads, seeds):
    shape = Shape(*UPDATES[update], answer, stale_reads, TENANTS)
    assert not list(play_locally(shape, seeds))


@pytest.mark.parametrize("habit", [{"masked": "name"}, {"masked": "address.street"}, {"required": "name"}], ids=str)
@pytest.mark.parametrize("answer", ["object", "204"])
@pytest.mark.parametrize("update", UPDATES)
@pytest.mark.parametrize("seeds", fewer_in_ci(SEEDS, 4))
def test_a_rollback_writes_no_mask_and_sends_required_fields(update, answer, habit, seeds):
    assert not list(play_locally(Shape(*UPDATES[update], answer, **habit), seeds))


@pytest.mark.parametrize("update", KINTO_UPDATES)
@pytest.mark.parametrize("seeds", fewer_in_ci(SEEDS[: len(SEEDS) // 2 + 1], 4))  # its stories are slower
def test_a_rollback_on_kinto_leaves_only_the_colleagues_edits(kinto, update, seeds):
    assert not list(play_on_kinto(kinto, update, seeds))


def test_the_races_show_an_undo_of_the_difference_of_two_reads(monkeypatch):
    def take_difference(known, path):
        return None if is_same(known.before, known.after, path) else [value_at(known.after, path)]

    monkeypatch.setattr(attribution, "_find_own_values", take_difference)
    problems = play_locally(Shape(media_type=MERGE_PATCH, tenants=TENANTS), range(100))
    assert any("instead of colleague" in each for each in problems)


def test_the_races_show_an_undo_that_writes_a_mask(monkeypatch):
    monkeypatch.setattr(attribution, "_is_masked", lambda *_: False)
    monkeypatch.setattr(client, "find_masks", lambda _: set())
    assert any(" is ****" in each for each in play_locally(Shape(masked="name"), range(100)))


def test_the_races_show_an_undo_without_the_tenant_header(monkeypatch):
    monkeypatch.setattr(client, "split_headers", lambda *_: ({"content-type": MERGE_PATCH}, []))
    problems = play_locally(Shape(media_type=MERGE_PATCH, tenants=TENANTS), range(100))
    assert any("('other', 'ada') is agent" in each for each in problems)


def test_the_races_show_an_undo_without_if_match(kinto, monkeypatch):
    monkeypatch.setattr(client.Resource, "ignores_header", lambda _, name: name == "if-match")
    problems = play_on_kinto(kinto, "put", range(100))
    assert any("colleague" in each.partition(":")[0] for each in problems)


def test_a_permission_that_json_patch_grants_on_kinto_is_revoked(kinto):
    contacts = KintoContacts(Shape(), *kinto)
    contacts.add(ADA, {"name": "Ada", "reader": "ada"})
    before = contacts.read_all()
    grant = [{"op": "add", "path": "/permissions/read/bob"}]
    with protect(contacts) as (box, agent):
        with box.failing_workflow():
            response = agent.patch(f"{contacts.path}/ada", json=grant, headers={"Content-Type": JSON_PATCH})
        incidents = box.incidents()
    assert "bob" in response.json()["permissions"]["read"]
    assert contacts.read_all() == before
    assert incidents == []


@pytest.mark.parametrize(
    "update",
    [
        {"data": {"address": {"city": "Paris"}}, "permissions": {"read": ["bob"]}},
        [{"op": "replace", "path": "/data/address/city", "value": "Paris"}],
    ],
    ids=["fields", "json-patch"],
)
def test_the_check_proves_a_declaration_for_kinto(kinto, update):
    server, _ = kinto
    contacts = KintoContacts(Shape(), *kinto)
    trial = {
        "connection": {"url": server.url, "token": server.token, "scheme": "Basic"},
        "create": {"data": {"address": {"city": "Rome", "street": "Corso"}}, "permissions": {"read": ["ada"]}},
        "update": update,
    }
    check_resource(contacts.declare(), "crm.contact", **trial)
    assert contacts.read_all() == {}
    with pytest.raises(AssertionError, match=r'ignore: \["last_modified"\]'):
        check_resource(contacts.declare(ignore=()), "crm.contact", **trial)


def test_the_resources_that_kintos_own_document_suggests_work_unedited(kinto, tmp_path):
    server, owner = kinto
    api, proposals, contracts = (tmp_path / name for name in ("api.json", "proposals.yaml", "kinto.yaml"))
    api.write_bytes(owner.get("/v1/__api__").content)
    run("openapi", api, "--connection", "kinto", "-o", proposals)
    run("accept", proposals, "--all", "--into", contracts)
    records = "/v1/buckets/crm/collections/found/records"
    owner.put(records.removesuffix("/records")).raise_for_status()
    owner.put(f"{records}/ada", json={"data": {"city": "Rome"}}).raise_for_status()
    connection = {"url": server.url, "token": server.token, "scheme": "Basic"}
    with Sandbox(connections={"kinto": connection}) as box, intercept(contracts=[contracts]):
        with box.failing_workflow():
            for name in ("ada", "bob"):  # Kinto answers the first with the record that exists
                owner.post(records, json={"data": {"id": name}}).raise_for_status()
            owner.patch(f"{records}/ada", json={"data": {"city": "Paris"}}).raise_for_status()
        assert box.incidents() == []
    assert [(each["id"], each["city"]) for each in owner.get(records).json()["data"]] == [("ada", "Rome")]

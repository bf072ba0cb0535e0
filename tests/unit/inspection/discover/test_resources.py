"""Which REST resources an OpenAPI document suggests, and how they get into a contract file."""

import json

import pytest
import yaml
from tests.support.discover import run

from amends.integrations import intercept
from amends.producers.execution.overlay_file import read_overrides
from amends.tools import ContractError

SHOP = "https://shop.example/v1"


def body(*names, **others):
    fields = {name: {"type": "string"} for name in names} | others
    return {"content": {"application/json": {"schema": {"properties": fields}}}}


def gives(*names, status="200", **others):
    return {"responses": {status: body(*names, **others)}}


def query(name, *, required=False):
    return {"parameters": [{"name": name, "in": "query", "required": required}]}


def things(path="/pets/{petId}", get=None, post=None, methods=("patch", "delete")):
    return {
        path.rpartition("/{")[0] + path.rpartition("}")[2]: {"post": post or {}},
        path: {"get": get or gives("id"), **{method: {"requestBody": body()} for method in methods}},
    }


def document(paths, **more):
    return {"openapi": "3.1.0", "servers": [{"url": SHOP}], "paths": paths} | more


@pytest.fixture
def discover(tmp_path):
    def command(content, *words, code=0):
        data = content if isinstance(content, bytes) else json.dumps(content).encode()
        (file := tmp_path / "api").write_bytes(data)
        return run("openapi", file, "--connection", "shop", *words, code=code)

    return command


@pytest.fixture
def report(discover):
    return lambda content, *words: json.loads(discover(content, "--json", *words).stdout)


def declared(found):
    return {each["name"]: each["contract"] for each in found["resources"]}


@pytest.mark.parametrize(
    ("paths", "options"),
    [
        (things(), {"collection": f"{SHOP}/pets", "item": f"{SHOP}/pets/{{id}}", "referenced_by": []}),
        (things("/pets/{pet_name}", gives("id", "name")), {"item": f"{SHOP}/pets/{{name}}"}),
        (things("/pets/{id}/"), {"collection": f"{SHOP}/pets/", "item": f"{SHOP}/pets/{{id}}/"}),
        (things("/pets/{id}.json"), {"collection": f"{SHOP}/pets.json", "item": f"{SHOP}/pets/{{id}}.json"}),
        (things("/{a-b}/shops/{id}/pets/{pet}"), {"item": f"{SHOP}/{{a_b}}/shops/{{parent_id}}/pets/{{id}}"}),
        (things(get=gives(pet={"properties": {"id": {}}})), {"envelope": "pet"}),
        (things(get=gives("id", data={"properties": {"id": {}}})), {"envelope": None}),
        (things(get=gives("id", "updatedAt", "updated_by", "created_at")), {"ignore": ["updatedAt"]}),
        (
            things("/pets/{name}", gives(data={"type": "object"}, metadata={"properties": {"name": {}}})),
            {"item": f"{SHOP}/pets/{{metadata.name}}", "envelope": None},
        ),
        (things(methods=("put", "delete")), {"update": "PUT"}),
        (things(methods=("post", "delete")), {"update": "POST"}),
        (
            things(post={"responses": {"200": {"description": "Return an existing pet"}, "201": {}}}),
            {"create": {"existed_when": 200}},
        ),
        (things(post={"responses": {"200": {"description": "OK"}, "201": {}}}), {"create": None}),
        (things(post=gives(created={"type": "boolean"})), {"create": {"existed_when": "body.created == `false`"}}),
        (
            things()
            | {
                "/pets/{id}/toys": {"get": gives(results={"type": "array"}), "post": {}},
                "/pets/{id}/history": {"get": {}},
                "/visits": {"get": query("pet_id"), "post": {}},
            },
            {
                "referenced_by": [
                    {"url": f"{SHOP}/pets/{{id}}/toys", "items": "results"},
                    f"{SHOP}/visits?pet_id={{id}}",
                ]
            },
        ),
    ],
)
def test_the_options_follow_the_document(report, paths, options):
    found = declared(report(document(paths)))["shop.pet"]
    assert {option: found.get(option) for option in options} == options


def test_an_id_that_no_schema_confirms_is_marked(report):
    [found] = report(document(things("/issues/{index}", gives("id", "number"))))["resources"]
    assert "No schema says that the id is in the field id" in found["to_check"][0]


@pytest.mark.parametrize(
    ("paths", "why"),
    [
        (things("/messages/{id}"), "only removes the record"),
        (things(post={"operationId": "upsertPet"}), "already existed"),
        (things(get=gives("colour")), "no field that is named like petId"),
        (things(get=query("version", required=True)), "needs the query parameter version"),
        (things() | {"/pets/bulk": {"patch": {}}}, "would take /pets/bulk for one of its objects"),
        (things(get={"responses": {"204": {}}}), "does not return a JSON object"),
        ({"/members/{id}": {"get": gives("id"), "put": {}, "delete": {}}}, "sends no fields"),
        (things(methods=()), "no DELETE"),
        ({"/pets": {"post": {}}}, "does not create or update one object"),
    ],
)
def test_a_write_without_a_resource_is_listed_with_the_reason(discover, report, paths, why):
    found = report(document(paths))
    listed = next(iter(found["uncovered"].values()))
    assert (found["resources"], why in listed) == ([], True)
    assert f"# No resource undoes {listed}" in discover(document(paths)).stdout


def test_a_resources_writes_get_no_contract_that_would_replace_it(report):
    found = report(document(things()))
    assert [each["name"] for each in found["proposals"]] == ["get_pets_petId"]
    assert list(found["uncovered"]) == ["delete_pets_petId"]


def test_a_tools_undo_shares_the_connection_of_the_resources(report):
    paths = things() | {"/carts": {"post": gives("id")}, "/carts/{id}": {"delete": {}}}
    undos = [each["contract"]["undo"] for each in report(document(paths))["proposals"] if "undo" in each["contract"]]
    assert [each["http"]["url"] for each in undos] == ["{base}/v1/carts/{output.id}"]


def test_resources_of_one_kind_get_different_names(report):
    paths = things() | things("/shops/{shop}/pets/{id}")
    assert list(declared(report(document(paths)))) == ["shop.pet", "shop.shop_pet"]


@pytest.mark.parametrize(
    ("server", "words", "base"),
    [
        (
            {"url": "https://{region}.shop.example/", "variables": {"region": {"default": "eu"}}},
            [],
            "https://eu.shop.example",
        ),
        ({"url": "https://ada:password@shop.example"}, [], "https://shop.example"),
        ({"url": "/v1"}, ["--url", "http://127.0.0.1:3000/"], "http://127.0.0.1:3000/v1"),
        ({"url": SHOP}, ["--url", "https://test.example/shop/v2"], "https://test.example/shop/v2"),
    ],
)
def test_the_services_url(report, server, words, base):
    assert declared(report(document(things(), servers=[server]), *words))["shop.pet"]["collection"] == f"{base}/pets"


def test_a_document_without_a_host_asks_for_one(discover):
    assert "Pass --url" in discover(document(things(), servers=[])).stderr


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16"])
@pytest.mark.parametrize("dump", [json.dumps, yaml.safe_dump])
def test_swagger_2_gives_the_same_resource_however_it_is_saved(report, dump, encoding):
    get = {"responses": {200: {"schema": {"$ref": "#/definitions/Pet"}}}}
    pet = {"properties": {"id": {"type": "string"}, "etag": {"type": "string"}}}
    swagger = {"swagger": 2.0, "host": "shop.example", "basePath": "/v1", "definitions": {"Pet": pet}}
    found = report(dump(swagger | {"paths": things(get=get)}).encode(encoding))
    assert declared(found) == declared(report(document(things(get=gives("id", "etag")))))


def test_subtypes_that_refer_back_to_their_parent_are_read_once(report):
    parent = {"$ref": "#/Pet"}
    kinds = {f"Kind{number}": {"allOf": [parent, {"properties": {"mother": parent}}]} for number in range(15)}
    pet = {"properties": {"id": {}}, "oneOf": [{"$ref": f"#/{name}"} for name in kinds]}
    get = {"responses": {"200": {"content": {"application/json": {"schema": parent}}}}}
    assert list(declared(report(document(things(get=get), Pet=pet, **kinds)))) == ["shop.pet"]


@pytest.mark.parametrize(
    ("content", "cause"),
    [
        (b"\n<!DOCTYPE html><title>Swagger UI</title>", "an HTML or XML page"),
        (b"", "neither `openapi: 3.x` nor `swagger: 2.0`"),
        (b'{"detail": "Not authenticated"}', "neither `openapi: 3.x` nor `swagger: 2.0`"),
        (b'{"openapi": "3.0.0", "paths": {', "not valid JSON"),
        (b"openapi: 3.0.0\n\tpaths:", "not valid YAML"),
        (document(things() | {"/toys": {"$ref": "toys.yaml"}}), "/toys refers to toys.yaml"),
        (document({"/toys": {"$ref": "#/paths/~1toys"}}), "/toys refers to #/paths/~1toys"),
    ],
)
def test_an_unreadable_document_gets_an_error_with_the_cause(discover, content, cause):
    assert cause in discover(content, code=2).stderr


def test_a_schema_in_another_file_is_reported(discover, caplog):
    discover(document(things(get=gives(data={"$ref": "pet.yaml#/Pet"}))))
    assert "refers to other files, such as 'pet.yaml'" in caplog.text


@pytest.mark.parametrize("suffix", ["yaml", "json"])
def test_a_resource_is_intercepted_only_once_it_is_accepted(discover, tmp_path, suffix):
    proposals, contracts = tmp_path / f"proposals.{suffix}", tmp_path / f"contracts.{suffix}"
    discover(document(things() | things("/toys/{id}")), "-o", proposals)
    with pytest.raises(ContractError, match="proposals"):
        intercept(contracts=[proposals])
    run("accept", proposals, "shop.pet", "--into", contracts)
    with intercept(contracts=[contracts]):
        assert list(read_overrides(contracts)["resources"]) == ["shop.pet"]


def test_accepting_from_a_newer_document_keeps_the_users_edits(discover, tmp_path):
    proposals, contracts = tmp_path / "proposals.yaml", tmp_path / "contracts.yaml"
    ours = f"resources:\n    shop.pet:  # checked\n        collection: {SHOP}/pets\n        referenced_by: [/a]\n"
    tools = "\n# Our tools\ntools:\n  send_email: {effect: irreversible}\n"
    contracts.write_text(ours + tools)
    discover(document(things() | things("/toys/{id}")), "-o", proposals)
    assert "another contract for shop.pet" in run("accept", proposals, "--all", "--into", contracts, code=2).stderr
    run("accept", proposals, "shop.toy", "get_toys_id", "--into", contracts)
    assert contracts.read_text().startswith(f"{ours}    shop.toy:\n")
    assert f"{tools}  get_toys_id:\n" in contracts.read_text()

    contracts.write_text(ours.replace("shop.pet", "shop.animal"))
    assert "ambiguous" in run("accept", proposals, "shop.pet", "--into", contracts, code=2).stderr


@pytest.mark.parametrize(("of_lists", "of_item"), [("/", ""), ("", "/"), (".json", "")])
def test_each_url_keeps_the_ending_that_the_document_gives_it(report, of_lists, of_item):
    paths = {
        f"/pets{of_lists}": {"post": {}},
        f"/pets/{{id}}{of_item}": {"get": gives("id"), "delete": {}},
        f"/pets/{{id}}/toys{of_lists}": {"get": {}, "post": {}},
    }
    assert declared(report(document(paths)))["shop.pet"] == {
        "collection": f"{SHOP}/pets{of_lists}",
        "item": f"{SHOP}/pets/{{id}}{of_item}",
        "referenced_by": [f"{SHOP}/pets/{{id}}/toys{of_lists}"],
    }


def test_a_proposal_below_a_base_path_names_the_url_of_its_connection(report):
    assert "the URL https://shop.example, without /v1" in str(report(document(things())))

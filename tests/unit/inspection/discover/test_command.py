"""`amends discover` from each source to an accepted contract whose undo really runs."""

import asyncio
import functools
import json
import sys

import pytest
from tests.support.discover import KEY, run
from tests.support.remote_services import TOKEN, dead_remote, http_remote, mcp_remote, reply
from tests.unit.inspection.discover import travel_tools

from amends.integrations.tool_loop import protect
from amends.producers.execution.overlay_file import read_overrides
from amends.testing import Sandbox
from amends.tools import ContractError
from amends.tools.contracts.catalog import Catalog
from amends.tools.overrides.precedence import ContractSources
from amends.tools.registry import HandlerRegistry
from amends.tools.runner import active_runner

pytestmark = pytest.mark.usefixtures("no_public_certificates")

TRAVEL = travel_tools.__name__
HIRE = {"tool": "hire_car", "effect": "compensable", "undo": "give_back", "arguments": {"car": "output.id"}}


@pytest.fixture(autouse=True)
def _isolated(monkeypatch):
    monkeypatch.setattr(sys, "path", list(sys.path))
    monkeypatch.setenv("OPENAI_API_KEY", KEY)
    monkeypatch.setenv("no_proxy", "127.0.0.1")
    travel_tools.BOOKED.clear()


@pytest.fixture
def proposals(tmp_path):
    return tmp_path / "proposals.yaml"


@pytest.fixture
def contracts(tmp_path):
    return tmp_path / "contracts.yaml"


@pytest.fixture(scope="module")
def _remote():
    with http_remote() as remote:
        yield remote


@pytest.fixture
def remote(_remote):
    _remote.seen.clear()
    return _remote


def found(*words, code=0):
    report = json.loads(run(words[0], "--json", *words[1:], code=code).stdout)
    return {each["name"]: each["contract"] for each in report["proposals"]}, report


def call(contracts, name, function, **arguments):
    """Make a call as a protected agent does."""
    return active_runner.get().call(Catalog(contracts).resolve(name).bind(arguments, lambda given: function(**given)))


@functools.cache
def proposed_without_an_llm():
    return found("python", TRAVEL)[0]


def asking(remote, content):
    text = content if isinstance(content, str) else json.dumps({"proposals": content})
    remote.answers(reply(200, {"choices": [{"message": {"content": text}}]}))
    return "python", TRAVEL, "--llm-url", f"{remote.url}/v1", "--llm-model", "scripted"


def test_accepted_proposals_for_python_tools_undo_them(proposals, contracts):
    run("python", TRAVEL, "-o", proposals)
    run("accept", proposals, "book_flight", "reserve_room", "--into", contracts)
    with Sandbox() as box, box.failing_workflow():
        call(contracts, "book_flight", travel_tools.book_flight, city="Rome")
        call(contracts, "reserve_room", lambda city: asyncio.run(travel_tools.reserve_room(city)), city="Rome")
        assert len(travel_tools.BOOKED) == 2
    assert travel_tools.BOOKED == {}
    assert list(read_overrides(contracts)["tools"]) == ["book_flight", "reserve_room"]


def test_each_tool_has_a_proposal_or_a_reason():
    proposed, report = found("python", TRAVEL)
    assert (proposed["search_flights"], proposed["send_email"]) == ({"effect": "read_only"}, {"effect": "irreversible"})
    assert list(report["without_proposal"]) == ["hire_car", "give_back", "update_profile"]


def test_the_handlers_of_a_declared_tool_are_not_tools(tmp_path):
    (tmp_path / "declared_shop.py").write_text(
        "from amends.tools import compensable\n"
        "@compensable('shop.order')\ndef order(item: str) -> dict: ...\n"
        "@order.undo(arguments={'item': 'input.item'})\ndef send_cancellation(item: str) -> None: ...\n"
        "def send_email(to: str) -> None: ...\n"
    )
    sys.path.append(str(tmp_path))
    proposed, report = found("python", "declared_shop")
    assert (list(proposed), list(report["without_proposal"])) == (["send_email"], ["order"])


@pytest.mark.slow
def test_langchain_tools(tmp_path, proposals, contracts):
    (tmp_path / "decorated_shop.py").write_text(
        "from langchain_core.tools import tool\nCARTS = set()\n"
        '@tool\ndef create_cart(user: str) -> dict:\n    "New."\n    CARTS.add(3)\n    return {"id": 3}\n'
        '@tool\ndef delete_cart(cart_id: int) -> None:\n    "Gone."\n    CARTS.remove(cart_id)\n'
    )
    sys.path.append(str(tmp_path))
    run("python", "decorated_shop", "-o", proposals)
    run("accept", proposals, "--all", "--into", contracts)
    shop = sys.modules["decorated_shop"]
    with Sandbox(contracts=[contracts]) as box, box.failing_workflow():
        call(contracts, "create_cart", shop.create_cart.func, user="ada")
    assert (shop.CARTS, box.undone()) == (set(), ["create_cart"])


@pytest.mark.parametrize("name", ["proposals.yaml", "proposals.json"])
def test_nothing_loads_a_file_of_proposals(tmp_path, name):
    path = tmp_path / name
    run("python", TRAVEL, "-o", path)
    for load in (
        Catalog,
        lambda path: HandlerRegistry().load([path]),
        lambda path: ContractSources(read_overrides(path)),
    ):
        with pytest.raises(ContractError, match="proposals"):
            load(path)


def test_accepting_keeps_the_comments_and_contracts_of_the_file(proposals, contracts):
    before = "# ours\ntools:\n    send_email:  # checked\n        effect: read_only"
    contracts.write_text(before)
    run("python", TRAVEL, "-o", proposals)
    assert "another contract for send_email" in run("accept", proposals, "--all", "--into", contracts, code=2).stderr
    assert contracts.read_text() == before
    for _ in range(2):
        run("accept", proposals, "book_flight", "--into", contracts)
    assert contracts.read_text().startswith(before)
    assert list(read_overrides(contracts)["tools"]) == ["send_email", "book_flight"]


def test_an_edited_proposal_is_checked_again(proposals, contracts):
    run("python", TRAVEL, "-o", proposals)
    proposals.write_text(proposals.read_text().replace(":cancel_flight", ":cancel_fight"))
    assert "cancel_fight" in run("accept", proposals, "book_flight", "--into", contracts, code=2).stderr
    assert not contracts.exists()


def test_bad_input(tmp_path, proposals, contracts):
    run("python", TRAVEL, "-o", proposals)
    (swagger := tmp_path / "swagger.json").write_text('{"swagger": "2.0"}')
    for words, message in [
        (("python", TRAVEL, "-o", proposals), "exists"),
        (("python", "no_such_module"), "cannot be imported"),
        (("python", f"{TRAVEL}:nothing"), "no attribute"),
        (("python", TRAVEL, "--llm-model", "m"), "--llm-url"),
        (("python", TRAVEL, "--llm-model", "m", "--llm-url", "http://127.0.0.1", "--llm-key-env", KEY), "name of"),
        (("openapi", swagger, "--connection", "shop"), "found no tool"),
        (("openapi", tmp_path / "missing.json", "--connection", "shop"), "cannot read"),
        (("openapi", swagger, "--connection", "My Shop"), "connection name"),
        (("mcp", "--connection", "shop", "--", tmp_path / "no-such-program"), "cannot list"),
        (("accept", proposals, "--into", contracts), "--all"),
        (("accept", proposals, "hire_car", "--into", contracts), "no proposal 'hire_car'"),
        (("accept", proposals, "--all", "--into", proposals), "not a contract file"),
    ]:
        assert message in run(*words, code=2).stderr


def test_a_create_without_a_read_is_proposed_as_a_tool_that_sends_the_delete(tmp_path, proposals, contracts, remote):
    pet = {"content": {"application/json": {"schema": {"$ref": "#/components/schemas/Pet"}}}}
    document = {
        "openapi": "3.1.0",
        "components": {
            "schemas": {
                "Pet": {"properties": {"id": {"type": "integer"}, "mother": {"$ref": "#/components/schemas/Pet"}}}
            }
        },
        "paths": {
            "/shops/{id}/pets": {"post": {"operationId": "adopt", "requestBody": pet, "responses": {"201": pet}}},
            "/shops/{shop-id}/pets/{petId}": {"delete": {}, "put": {}},
        },
    }
    (path := tmp_path / "api.json").write_text(json.dumps(document))
    run("openapi", path, "--connection", "shop", "-o", proposals)
    run("accept", proposals, "--all", "--into", contracts)
    remote.answers(reply(204))
    with Sandbox(connections={"shop": {"url": remote.url}}) as box, box.failing_workflow():
        call(contracts, "adopt", lambda id: {"id": 7}, id="north")
    assert (remote.requests, box.phase()) == (["DELETE /shops/north/pets/7"], "COMPENSATED")


@pytest.mark.slow
def test_a_proposal_for_a_stdio_server_calls_its_tool(tmp_path, proposals, contracts):
    command = [sys.executable, travel_tools.__file__, str(tmp_path)]
    run("mcp", "--connection", "hotel", "-o", proposals, "--", *command)
    run("accept", proposals, "create_room", "--into", contracts)
    (tmp_path / "7").write_text("Rome")
    with Sandbox(connections={"hotel": {"kind": "mcp", "command": command}}) as box, box.failing_workflow():
        call(contracts, "create_room", lambda city: {"id": 7, "city": city}, city="Rome")
    assert not (tmp_path / "7").exists()


@pytest.mark.slow
def test_an_http_server_is_only_listed(tmp_path, monkeypatch):
    monkeypatch.setenv("SHOP_TOKEN", TOKEN)
    with mcp_remote(tmp_path / "calls") as url:
        for path in ("mcp", "older"):
            proposed, report = found("mcp", f"{url}/{path}", "--connection", "shop", "--token-env", "SHOP_TOKEN")
            assert proposed["cancel"] == {"effect": "irreversible"}
            assert report["without_proposal"]["order"] == "its server declares a contract"
        assert "cannot list" in run("mcp", f"{url}/mcp", "--connection", "shop", code=2).stderr
    assert not (tmp_path / "calls").exists()


def test_the_llm_finds_an_undo_that_names_do_not(remote, proposals, contracts):
    answer = f"```json\n{json.dumps({'proposals': [HIRE]})}\n```"
    run(*asking(remote, answer), "-o", proposals)
    [request] = remote.seen
    assert (request.path, request.headers["authorization"]) == ("/v1/chat/completions", f"Bearer {KEY}")
    run("accept", proposals, "hire_car", "--into", contracts)
    with Sandbox() as box, box.failing_workflow():
        call(contracts, "hire_car", travel_tools.hire_car, city="Rome")
    assert (travel_tools.BOOKED, box.undone()) == ({}, ["hire_car"])


@pytest.mark.parametrize(
    ("answer", "why"),
    [
        ("Sorry, I cannot.", "not JSON"),
        ('{"tools": 1}', "no list"),
        ([7], "not an object"),
        ([HIRE | {"tool": "hire_boat"}], "no such tool"),
        ([HIRE | {"effect": "harmless"}], "'harmless'"),
        ([HIRE | {"effect": "irreversible"}], "takes no undo"),
        ([HIRE | {"undo": None}], "needs an undo"),
        ([HIRE | {"undo": "elsewhere:function"}], "not another tool"),
        ([HIRE | {"undo": "hire_car"}], "not another tool"),
        ([HIRE | {"url": "/cars"}], "url"),
        ([HIRE | {"arguments": {}}], "nothing supplies the argument 'car'"),
        ([HIRE | {"arguments": {"vehicle": "output.id"}}], "no argument 'vehicle'"),
        ([HIRE | {"arguments": {"car": 9}}], "arguments.car"),
        ([HIRE | {"arguments": {"car": "output.plate"}}], "no output.plate"),
        ([HIRE | {"arguments": {"car": "input.car"}}], "no input.car"),
        ([HIRE | {"arguments": {"car": "output.city"}}], "is of type string"),
        ([HIRE | {"arguments": {"car": "the id"}}], "not a field"),
        ([HIRE | {"reason": f"you sent {KEY}"}], "contains the key"),
        ([HIRE, {"tool": "hire_car", "effect": "read_only"}], "several"),
        ([{"tool": "book_flight", "effect": "read_only"}], "contradicts the names"),
    ],
)
def test_invalid_llm_output_is_dropped_and_reported(remote, answer, why):
    proposed, report = found(*asking(remote, answer))
    assert proposed == proposed_without_an_llm()
    assert why in report["dropped"][0]


def test_a_reason_with_several_lines_stays_a_comment(remote, proposals):
    result = run(*asking(remote, [HIRE | {"reason": "it fits\ntools:\u2028  x: {}"}, 7]), "-o", proposals)
    assert list(read_overrides(proposals)) == ["proposals"]
    assert "Dropped from the LLM's answer: item 2" in result.stderr


@pytest.mark.parametrize(
    "answer",
    [reply(401, {"error": f"wrong key {KEY}"}), reply(200, body=b"<html>"), reply(302, location="/other"), b""],
)
def test_a_failing_llm_leaves_the_proposals_from_names(remote, answer):
    words = asking(remote, [])
    remote.answers(answer)
    assert "book_flight" in found(*words, code=1)[0]
    assert len(remote.seen) == 1


def test_an_unreachable_llm():
    with dead_remote() as url:
        assert "did not answer" in run("python", TRAVEL, "--llm-url", url, "--llm-model", "m", code=1).stderr


def large_api(tmp_path, remote):
    """Return the command for an API of 120 operations, of which one has a huge schema."""
    wide = {"properties": {f"field_{number}": {"type": "string"} for number in range(5_000)} | {"id": {}}}
    paths = {}
    for number in range(60):
        schema = wide if number == 0 else {"properties": {"id": {"type": "string"}}}
        made = {"201": {"content": {"application/json": {"schema": schema}}}}
        paths[f"/things{number}"] = {"post": {"operationId": f"new{number}", "summary": "x" * 900, "responses": made}}
    paths |= {f"/things{number}/{{id}}": {"delete": {"operationId": f"gone{number}"}} for number in range(60)}
    (path := tmp_path / "api.json").write_text(json.dumps({"openapi": "3.0.0", "paths": paths}))
    return "openapi", path, "--connection", "shop", "--llm-url", remote.url, "--llm-model", "scripted"


def listed(request):
    return {each["name"]: each for each in json.loads(json.loads(request.body)["messages"][1]["content"])}


def pair_what_is_listed(request):
    pairs = [(name, name.replace("new", "gone")) for name in listed(request) if name.startswith("new")]
    items = [
        {"tool": name, "effect": "reversible", "undo": undo, "arguments": {"id": "output.id"}}
        for name, undo in pairs
        if undo in listed(request)
    ]
    return reply(200, {"choices": [{"message": {"content": json.dumps(items)}}]})


@pytest.mark.slow
def test_a_large_api_is_sent_in_bounded_batches_that_keep_each_undo_with_its_tool(tmp_path, remote):
    remote.answer = pair_what_is_listed
    _, report = found(*large_api(tmp_path, remote))
    assert len(remote.seen) >= 3
    assert max(len(request.body) for request in remote.seen) < 32_000
    assert "id" in listed(remote.seen[0])["new0"]["output"]["properties"]
    assert (sum(each["by"] == "llm" for each in report["proposals"]), report["dropped"]) == (60, [])


@pytest.mark.slow
def test_a_failing_batch_keeps_the_earlier_answers(tmp_path, remote):
    remote.answer = lambda request: pair_what_is_listed(request) if len(remote.seen) == 1 else reply(500)
    proposed, _ = found(*large_api(tmp_path, remote), code=1)
    assert (proposed["new0"]["effect"], proposed["new9"]["effect"], len(remote.seen)) == (
        "reversible",
        "compensable",
        2,
    )


def test_the_notes_of_a_json_file_are_printed(tmp_path, remote):
    result = run(*asking(remote, [{"tool": "hire_car", "effect": "read_only"}]), "-o", tmp_path / "proposals.json")
    assert "Check hire_car: Calls of a read-only tool are not recorded." in result.stderr


def test_a_proposed_existed_when_spares_an_object_that_was_there(tmp_path, proposals, contracts):
    (tmp_path / "tag_tools.py").write_text(
        "from typing_extensions import TypedDict\nTAGS = {'old'}\n"
        "class Tag(TypedDict):\n    id: str\n    created: bool\n"
        "def create_tag(text: str) -> Tag:\n"
        "    created = text not in TAGS\n    TAGS.add(text)\n    return {'id': text, 'created': created}\n"
        "def delete_tag(tag_id: str) -> None:\n    TAGS.remove(tag_id)\n"
    )
    sys.path.append(str(tmp_path))
    run("python", "tag_tools", "-o", proposals)
    run("accept", proposals, "create_tag", "--into", contracts)
    tags = sys.modules["tag_tools"]
    with Sandbox(contracts=[contracts]) as box, box.failing_workflow():
        call(contracts, "create_tag", tags.create_tag, text="old")
        call(contracts, "create_tag", tags.create_tag, text="new")
    assert {"old"} == tags.TAGS


def test_the_model_can_book_again_after_it_has_called_the_proposed_undo(tmp_path, proposals, contracts):
    (tmp_path / "paired_rooms.py").write_text(
        "ROOMS = set()\n"
        "def book_room(room_id: int) -> None: ROOMS.add(room_id)\n"
        "def cancel_room(room_id: int) -> None: ROOMS.remove(room_id)\n"
    )
    sys.path.append(str(tmp_path))
    run("python", "paired_rooms", "-o", proposals)
    run("accept", proposals, "--all", "--into", contracts)
    rooms = sys.modules["paired_rooms"]
    with Sandbox(), protect([rooms.book_room, rooms.cancel_room], contracts=[contracts]).task() as task:
        for name in ("book_room", "cancel_room", "book_room"):
            task.call_tools([(name, {"room_id": 7}, "call_0")])
        task.finish("Booked.")
    assert (rooms.ROOMS, task.run.not_repeated) == ({7}, ())


def test_the_outline_for_an_update_works_once_its_handlers_exist(tmp_path, contracts):
    (tmp_path / "undos.py").write_text(
        "SEATS = {7: '9C'}\n"
        "def update_seat(ticket_id: int, seat: str): SEATS[ticket_id] = seat; return 'Done.'\n"
        "def read_before_update_seat(ticket_id): return SEATS[ticket_id]\n"
        "def undo_update_seat(ticket_id, before): SEATS[ticket_id] = before\n"
        "TOOLS = [update_seat]\n"
    )
    sys.path.append(str(tmp_path))
    lines = run("python", "undos:TOOLS").stdout.splitlines(keepends=True)
    contracts.write_text("tools:\n" + "".join(line[2:] for line in lines if line.startswith("#   ") and ":" in line))
    with Sandbox(contracts=[contracts]) as box, box.failing_workflow():
        call(contracts, "update_seat", sys.modules["undos"].update_seat, ticket_id=7, seat="1A")
    assert sys.modules.pop("undos").SEATS == {7: "9C"}


HTTP_TOOLS = """
import httpx

def book_room(url: str) -> None: httpx.post(url).raise_for_status()
def cancel_room(url: str) -> None: httpx.delete(url).raise_for_status()

def book_car(url: str) -> None:
    httpx.post(url).raise_for_status()
    httpx.patch(url).raise_for_status()

def cancel_car(url: str) -> None:
    for _ in range(3):
        httpx.delete(url).raise_for_status()
"""


def test_a_function_that_sends_one_write_gets_http_refusal(tmp_path, proposals, contracts, remote):
    (tmp_path / "http_tools.py").write_text(HTTP_TOOLS)
    sys.path.insert(0, str(tmp_path))
    proposed, _ = found("python", "http_tools")
    assert proposed["book_room"]["undo"]["refused_by"] == ["amends.tools.HttpRefusal"]
    assert "refused_by" not in {**proposed["book_car"], **proposed["book_car"]["undo"]}
    run("python", "http_tools", "-o", proposals)
    assert "only if book_room makes no other change than one HTTP write" in proposals.read_text()
    run("accept", proposals, "book_room", "--into", contracts)
    remote.answers(reply(429))
    with Sandbox() as box, box.failing_workflow(), pytest.raises(Exception, match="429"):
        call(contracts, "book_room", sys.modules["http_tools"].book_room, url=remote.url)
    assert (remote.requests, box.incidents()) == (["POST /"], [])

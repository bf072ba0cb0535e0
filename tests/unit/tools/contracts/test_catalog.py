"""Contracts for tools without a decorator, from loading to the undo."""

import asyncio
import functools
import importlib
import json
import re
import sys
import textwrap
from contextlib import suppress
from pathlib import Path

import pytest
from tests.support.pipeline import memory_pipeline

from amends.producers import workflow
from amends.schemas.contract import Effect, lane_of
from amends.schemas.payload.codec import decode_payload
from amends.tools import CallOptions, ContractError, Rejected, compensable, contract
from amends.tools.calling.dispatch import current_runner
from amends.tools.contracts.catalog import Catalog
from amends.tools.definition.handlers import Role
from amends.tools.overrides.precedence import ContractSources
from amends.tools.registry import HandlerRegistry

HANDLERS = """
    from amends.tools import Absent, Present, Step

    booked, files = [], {}

    def cancel(booking):
        booked.remove(booking)

    def find(step: Step):
        return Present({"id": step.input["city"]}) if step.input["city"] in booked else Absent()

    def read(path):
        return files.get(path)

    def put(path, text):
        files[path] = text

    def look():
        return list(booked)
"""
IN_PYTHON = """
    import desk
    from amends.tools import contract

    book = contract("book_*", effect="compensable")
    book.undo(arguments={"booking": "output.id"})(desk.cancel)
    book.probe(desk.find)

    write = contract("write_*", effect="reversible")
    write.capture(desk.read)
    write.restore(arguments={"path": "input.path", "text": "captured"})(desk.put)
"""
IN_YAML = """
    tools:
      book_*:
        effect: compensable
        undo: {python: "desk:cancel", arguments: {booking: output.id}}
        probe: {python: "desk:find"}
      write_*:
        effect: reversible
        restore: {python: "desk:put", arguments: {path: input.path, text: captured}}
        capture: {python: "desk:read"}
"""
REQUEST = {"http": {"method": "DELETE", "url": "{base}/b/{output.id}"}, "credentials": "shop"}


def schema(*names):
    return {"type": "object", "properties": {name: {} for name in names}}


@pytest.fixture
def pipeline(monkeypatch):
    yield from memory_pipeline(monkeypatch)


@pytest.fixture
def write(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.syspath_prepend(tmp_path)

    def write(name, text):
        (tmp_path / name).write_text(textwrap.dedent(text).lstrip("\n"))
        importlib.invalidate_caches()
        return name.removesuffix(".py")

    yield write
    for path in tmp_path.glob("*.py"):
        sys.modules.pop(path.stem, None)


@pytest.fixture
def desk(write):
    return importlib.import_module(write("desk.py", HANDLERS))


@pytest.fixture(params=["python", "yaml"])
def catalog(request, write, desk, pipeline):
    source = write("travel.py", IN_PYTHON) if request.param == "python" else write("contracts.yaml", IN_YAML)
    pipeline.tools.load([source])
    return Catalog([source])


def call(entry, arguments, invoke, call_id=None):
    return current_runner("test").call(entry.bind(arguments, invoke, CallOptions(tool_call_id=call_id)))


@pytest.mark.parametrize("answer_is_lost", [False, True])
def test_a_tool_that_matches_a_pattern_is_undone(catalog, pipeline, desk, answer_is_lost):
    def book(arguments):
        desk.booked.append(arguments["city"])
        if answer_is_lost:
            raise TimeoutError
        return {"id": arguments["city"]}

    with pipeline.failing():
        call(catalog.resolve("book_hotel", schema("city")), {"city": "Oslo"}, book)
    assert desk.booked == ["Oslo"]
    pipeline.work(30)
    assert (desk.booked, pipeline.end()) == ([], ["COMPENSATED"])
    assert pipeline.tools.lanes == ("default",)


@pytest.mark.parametrize("asynchronous", [False, True])
@pytest.mark.parametrize(("newer", "left"), [(None, "old"), ("theirs", "theirs")])
def test_an_overwritten_value_is_restored_unless_it_has_changed_again(
    catalog, pipeline, desk, asynchronous, newer, left
):
    entry = catalog.resolve("write_file", schema("path", "text"))
    arguments, desk.files["a"] = {"path": "a", "text": "new"}, "old"

    async def put(arguments):
        desk.put(**arguments)

    with pipeline.failing():
        if asynchronous:
            asyncio.run(current_runner("test").call_async(entry.bind(arguments, put, asynchronous=True)))
        else:
            call(entry, arguments, lambda arguments: desk.put(**arguments))
    assert desk.files == {"a": "new"}
    desk.files["a"] = newer or "new"
    pipeline.work(30)
    assert desk.files == {"a": left}


def test_the_key_replaces_the_models_value_and_secrets_stay_out_of_the_ledger(pipeline):
    pay = contract("pay", effect="irreversible", key_argument="request-id", secrets=["card"])
    entry, received = Catalog(pay).resolve("pay", schema("from", "card", "request-id")), []

    def send(arguments):
        received.append(arguments)
        if len(received) == 1:
            raise TimeoutError(f"no answer for {arguments['card']}")

    with workflow("w"):
        for attempt in ("first", "second"):
            with suppress(TimeoutError):
                call(entry, {"from": "ann", "card": "4242424242", "request-id": attempt}, send, attempt)
    assert received[0] == received[1]
    assert received[0]["card"] == "4242424242"
    assert received[0]["request-id"] not in ("first", "second")
    assert set(decode_payload(pipeline.steps("w")[0].input_payload)) == {"from", "card"}
    assert "4242424242" not in repr(pipeline.all_events())


def test_without_a_contract_only_the_same_call_id_is_a_repeat(pipeline):
    entry, sent = Catalog().resolve("send mail", schema("to")), []
    with workflow("w"):
        for call_id in ("a", "a", "b"):
            call(entry, {"to": "ann"}, lambda arguments: sent.append(arguments) or "sent", call_id)
    assert (len(sent), entry.has_contract, entry.effect) == (2, False, Effect.UNCLASSIFIED)


def test_a_preflight_stops_the_call(pipeline):
    send, sent = contract("send", effect="irreversible"), []
    send.preflight(lambda to: f"{to} is blocked")
    with workflow("w"), pytest.raises(Rejected, match="ann is blocked"):
        call(Catalog([send]).resolve("send", schema("to")), {"to": "ann"}, sent.append)
    assert not sent


def test_a_decorated_tool_is_recorded_once_with_the_files_overrides(pipeline):
    @compensable("trip.book", alternatives=["book_train"])
    def book(city): ...

    book.undo()(lambda: None)
    catalog = Catalog({"tools": {"*": {"effect": "read_only"}, "book": {"optional": True, "version": "2"}}})
    entry = catalog.resolve("book", schema("city"), functools.partial(book))
    with workflow("w"), entry.passing(CallOptions(tool_call_id="c1")):
        book("Oslo")
        book("Oslo")
    assert (entry.decorated, entry.optional, entry.alternatives) == (True, True, ("book_train",))
    started = [step for step in pipeline.steps("w") if step.contract]
    assert [step.contract for step in started] == [entry.tool.contract_bytes]
    assert (entry.contract.tool_version, book.tool.contract.tool_version, book.tool.optional) == ("2", "", False)


def test_options_for_the_end_of_a_run_do_not_change_the_recorded_contract():
    plain, marked = (
        compensable("a.b", **more)(lambda: None) for more in ({}, {"optional": True, "alternatives": ["c"]})
    )
    assert plain.tool.contract_bytes == marked.tool.contract_bytes


def test_the_most_specific_contract_applies():
    tools = {
        "*": {"effect": "unclassified"},
        "get_*": {"effect": "read_only"},
        "get_rid_*": {"effect": "irreversible"},
        "get_rid_of_nothing": {"effect": "read_only"},
        "get_rid_of_junk": {"optional": True},
        "getter": {"optional": True},
    }
    catalog = Catalog({"tools": tools})
    names = ("put", "get_a", "get_rid_of_a", "get_rid_of_nothing", "get_rid_of_junk")
    effects = [catalog.resolve(name).effect for name in names]
    assert effects == ["unclassified", "none", "irreversible", "none", "irreversible"]
    assert catalog.resolve("get_rid_of_junk").optional
    assert catalog.unused() == ["getter"]


def test_patterns_that_match_equally_well_are_refused(write):
    file = write("c.yaml", "tools:\n  get_*: {effect: read_only}\n  '*_all': {effect: irreversible}\n")
    with pytest.raises(ContractError, match=r"c\.yaml:2: get_all matches both .*c\.yaml:3.*own name"):
        Catalog(file).resolve("get_all")


@pytest.mark.parametrize("order", [list, reversed])
def test_a_file_overrides_the_options_of_a_python_contract(write, desk, order):
    sources = [write("travel.py", IN_PYTHON), {"tools": {"book_car": {"undo": {"attempts": 9}}}}]
    undo = Catalog(order(sources)).resolve("book_car").contract.undo
    assert (undo.attempts_max, undo.handler, undo.arguments) == (9, "book_*", {"booking": "output.id"})


def test_requests_and_python_handlers_can_share_an_entry(desk):
    spec = {"effect": "compensable", "undo": REQUEST, "probe": {"python": "desk:find"}, "window": "1h"}
    found = Catalog({"tools": {"book_*": spec}}).resolve("book_car").contract
    assert (found.effect, found.undo.kind, found.undo.window_ms) == ("compensable", "http", 3_600_000)
    assert (found.probe.handler, lane_of(found)) == ("book_*", "default")


def test_a_probe_without_an_undo_uses_the_default_lane(desk):
    tools = {"send_*": {"effect": "irreversible", "probe": {"python": "desk:find"}}}
    assert lane_of(Catalog({"tools": tools}).resolve("send_mail").contract) == "default"


def test_a_capture_that_is_a_request_is_refused_outside_the_proxy():
    read = {"mcp": {"tool": "read", "arguments": {"path": "{input.path}"}}, "writes": "input.text"}
    put = {"mcp": {"tool": "put", "arguments": {"text": "{captured}"}}, "credentials": "fs"}
    catalog = Catalog({"tools": {"fs.put": {"effect": "reversible", "capture": read, "undo": put}}})
    assert catalog.resolve("fs.put", through_proxy=True).contract.restores == "compare"
    with pytest.raises(ContractError, match="works only in `amends mcp-proxy`"):
        catalog.resolve("fs.put", schema("path", "text"))


@pytest.mark.parametrize("spec", [{"optional": True}, {"undo": {"python": "desk:cancel"}}])
def test_the_override_file_refuses_what_it_cannot_apply(spec):
    with pytest.raises(ContractError, match="not supported in the override file"):
        ContractSources({"tools": {"book": spec}})


def test_a_synchronous_call_cannot_await_its_capture():
    put = contract("put", effect="reversible")

    @put.capture
    async def read(): ...

    with pytest.raises(ContractError, match="Make it a plain function"):
        Catalog(put).resolve("put").bind({}, print)


def test_a_compensator_does_not_use_a_pattern_for_a_contract_that_it_lacks(write, desk, pipeline):
    car = contract("book_car", effect="compensable")
    car.undo(arguments={"booking": "output.id"})(lambda booking: None)
    pipeline.tools.load([write("travel.py", IN_PYTHON)])
    desk.booked.append("7")
    with pipeline.failing():
        call(Catalog(["travel", car]).resolve("book_car"), {}, lambda _: {"id": "7"})
    pipeline.work(10)
    assert desk.booked == ["7"]


def test_a_contract_is_found_without_a_variable_and_through_an_import(write):
    write("inner.py", "from amends.tools import contract\ncontract('look', effect='read_only')")
    assert Catalog(write("outer.py", "from inner import contract")).resolve("look").effect is Effect.NONE


def test_a_module_whose_name_ends_like_a_file_is_still_a_module(write, desk, tmp_path):
    (tmp_path / "shop").mkdir()
    write("shop/json.py", IN_PYTHON)
    registry = HandlerRegistry()
    registry.load(["shop.json"])
    del sys.modules["shop.json"], sys.modules["shop"]
    assert registry.find(Role.UNDO, "book_*") is not None


@pytest.mark.parametrize(
    ("line", "message"),
    [
        ('undo: {python: "desk:cancle"}', "does not exist.*cancel"),
        ('undo: {python: "dusk:cancel"}', "cannot be imported.*PYTHONPATH"),
        ('undo: {python: "cancel"}', "module:function"),
        ('undo: {python: "desk:booked"}', "Name a function"),
        ('undo: {python: "desk:cancel"}', "no value for 'booking'. Add it"),
        ('undo: {python: "desk:cancel", arguments: {bokking: output.id}}', "did you mean 'booking'"),
        ('undo: {python: "desk:cancel", arguments: {booking: input.citty}}', "did you mean 'city'"),
        ('undo: {python: "desk:cancel", atempts: 3}', "did you mean 'attempts'"),
        ('undo: {http: {method: DELETE, url: "{base}/{input.town}"}, credentials: a}', "no argument 'town'.*city"),
        ('capture: {python: "desk:read"}', "no argument 'path'.*city"),
        ('verify: {python: "desk:cancel"}', "Python undo"),
        ("preflight: desk:cancel", "must name a function"),
        ("key_argument: citi", "did you mean 'city'"),
        ("secrets: [card]", "no argument 'card'.*city"),
        ("secrets: card", "must be a list"),
        ("resources: [input.town]", "no argument 'town'.*city"),
        ("idempotency: key", "key_argument"),
        ("optional: perhaps", "True or False"),
        ("optinal: true", "did you mean 'optional'"),
        ("deletes_data: true", "set it on the undo"),
        ('undo: {python: "desk:cancel", arguments: {booking: output.id}, destroys_data: true}', "set it on the tool"),
        ('undo: {python: "desk:cancel", arguments: {booking: output.id}, deletes_data: maybe}', "True or False"),
        ("destroys_data: 3", "True, False or a JMESPath condition"),
        ('destroys_data: "true"', "without quotes"),
        ("destroys_data: output.deleted", "must start from one of input, captured"),
        ("destroys_data: captured.exists", "captures nothing"),
        ("existed_when: true", "must be a string"),
        ("existed_when: body.created", "must start from one of input, captured, output"),
        ("existed_when: input.town", "no argument 'town'.*city"),
        ('capture: {python: "desk:look", writes: {python: "desk:guess"}}', "does not exist.*cancel"),
        ('capture: {python: "desk:look", writes: {python: "desk:read"}}', "only by an undo that compares"),
        ('capture: {python: "desk:look", writes: [a]}', "a JMESPath string.*or a function"),
    ],
)
def test_a_wrong_entry_is_refused_with_its_line_and_a_remedy(write, desk, line, message):
    file = write("c.yaml", f"tools:\n  look: {{effect: read_only}}\n  book:\n    effect: compensable\n    {line}\n")
    with pytest.raises(ContractError, match=rf"^c\.yaml:5: .*{message}"):
        Catalog([file]).resolve("book", schema("city"))


def test_errors_in_json_and_python_have_their_lines(write, desk):
    tools = {"look": {"effect": "none"}, "book": {"effect": "compensable", "undo": {"python": "desk:nothing"}}}
    with pytest.raises(ContractError, match=r"^c\.json:9: the handler desk:nothing"):
        Catalog([write("c.json", json.dumps({"tools": tools}, indent=1))])
    with pytest.raises(ContractError, match=r"desk\.py:11: write_note has no argument 'path'; it has name"):
        Catalog([write("travel.py", IN_PYTHON)]).resolve("write_note", schema("name"))


def test_wrong_sources_are_refused(write, desk):
    both = [write("travel.py", IN_PYTHON), write("c.yaml", IN_YAML)]
    cases = [
        (both, r"travel\.py:4: book_\* already has a contract at c\.yaml:2"),
        (["nowhere"], "cannot be imported"),
        (["nowhere.yaml"], "cannot read the contract file"),
        ([7], r"contracts\[0\] is a int"),
        ([{"book": {}}], "under `tools`"),
        ([{"tools": {"book_*": {"optional": True}}}], "Add `effect`"),
    ]
    for sources, message in cases:
        with pytest.raises(ContractError, match=message):
            Catalog(sources)


def test_a_decorated_tool_cannot_have_a_second_contract():
    book = compensable("book")(lambda: None)
    with pytest.raises(ContractError, match="already declared by its decorator"):
        Catalog(contract("book", effect="read_only")).resolve("book", None, book)


def test_a_space_in_a_tools_name_is_written_as_an_underscore():
    assert Catalog({"tools": {"look_up": {"effect": "read_only"}}}).resolve("look up").effect is Effect.NONE


def test_the_file_in_the_guide_is_valid(write, desk, monkeypatch):
    guide = (Path(__file__).parents[4] / "docs" / "reference" / "contract-files.md").read_text("utf-8")
    for name in ("travel.undos", "files"):
        monkeypatch.setitem(sys.modules, name, desk)
    catalog = Catalog(write("c.yaml", re.findall(r"^```yaml\n(.*?)^```", guide, re.M | re.S)[0]))
    assert catalog.resolve("book_car", schema("city")).optional
    assert catalog.resolve("write_file", schema("path", "text")).contract.restores == "compare"

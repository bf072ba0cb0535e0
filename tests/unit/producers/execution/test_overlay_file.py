"""The values of an override file mean what their author wrote, or the file is rejected with the line."""

import json

import pytest

from amends.producers.execution.overlay_file import read_overrides
from amends.schemas.contract import Effect
from amends.tools.errors import ContractError
from amends.tools.overrides.precedence import META_KEY, ContractSources, contract_from_meta

UNDO = """\
tools:
  a.b:
    effect: compensable
    undo:
      credentials: shop
      http:
        method: POST
        url: "{base}/x"
        %s
"""


@pytest.fixture
def read(tmp_path):
    def read(text, name="contracts.yaml"):
        (tmp_path / name).write_text(text)
        return ContractSources(read_overrides(tmp_path / name)).of_step("a.b", None)[0]

    return read


def request(contract):
    return json.loads(contract.undo.specification)["http"]


@pytest.mark.parametrize(
    ("written", "sent"),
    [
        *((text, text) for text in ("01234", "089", "12:30", "1:30:00.5", "2026-01-01", "1.2.3", "=", "n")),
        *(("12", 12), ("-0.5", -0.5), ("19.90", 19.9), ("true", True), ("False", False), ("~", None)),
        *(('"NO"', "NO"), ("!!str 12", "12"), ("[007, 7]", ["007", 7]), ("{no: 1, 010: 2}", {"no": 1, "010": 2})),
    ],
)
def test_a_value_of_a_body_is_sent_as_written(read, written, sent):
    value = request(read(UNDO % f"json: {{value: {written}}}"))["json"]["value"]
    assert (value, type(value)) == (sent, type(sent))


@pytest.mark.parametrize("part", ["query", "headers", "form"])
@pytest.mark.parametrize("written", ["NO", "01234", "1.10", "+4930123", "0x1F", "2024-06-20", "7", "1" * 30])
def test_text_is_sent_as_written(read, part, written):
    assert str(request(read(UNDO % f"{part}: {{value: {written}}}"))[part]["value"]) == written


@pytest.mark.parametrize(
    ("written", "words"),
    [
        *((text, "ambiguous") for text in ("NO", "on", "+4930123", "1_000", "0x1F", "1e3", ".inf")),
        ("0.12345678901234567890", "cannot be kept exactly"),
        ("1,000", "'000' has no value"),
        ("1, value: 2", "given twice"),
        ("!Ref x", "tag !Ref"),
        ("!!bool maybe", "does not fit"),
        ("{{output.id}}", "key must be text"),
        ('"\\UFFFFFFFF"', "escape"),
        ("\x07", "U\\+0007"),
        ("*nothing", "undefined alias"),
    ],
)
def test_a_doubtful_value_is_rejected_with_its_line(read, written, words):
    with pytest.raises(ContractError, match=rf"contracts\.yaml:9: .*{words}"):
        read(UNDO % f"json: {{value: {written}}}")


def test_options_keep_their_types(read):
    contract = read(UNDO % "json: {}\n      commutes: yes\n      undos_max: 1_000\n    version: 1.10\n    pivot: off")
    assert (contract.undo.commutes, contract.undo.undos_max) == (True, 1_000)
    assert (contract.tool_version, contract.pivot) == ("1.10", False)


@pytest.mark.parametrize("effect", ["read_only", "Read-Only", "NONE"])
def test_an_operator_but_no_server_may_declare_a_tool_read_only(read, effect):
    assert read(f"tools: {{a.b: {{effect: {effect}}}}}").effect is Effect.NONE
    with pytest.raises(ContractError, match="cannot declare that a tool has no effect"):
        contract_from_meta("a", "b", {META_KEY: {"effect": effect}})


def test_aliases_and_merges_are_expanded(read):
    text = "tools:\n  x.y: &x {lease: 1s, version: a}\n  y.z: &y {lease: 2s}\n  a.b: {<<: [*y, *x], version: b}"
    contract = read(text)
    assert (contract.call.lease_ms, contract.tool_version) == (2_000, "b")


@pytest.mark.parametrize("name", ["contracts.json", "contracts"])
def test_json_is_read_as_json(read, name):
    http = {"method": "POST", "url": "{base}/x", "json": {"rate": 1e-07, "face": "😀", "country": "NO"}}
    tool = {"effect": "compensable", "undo": {"credentials": "shop", "http": http}}
    assert request(read(json.dumps({"tools": {"a.b": tool}}, indent="\t"), name)) == http


@pytest.mark.parametrize(
    ("text", "words"),
    [('"a.b": {}, "a.b": {}', "given twice"), ('"a.b": 01', "not valid JSON"), ('"a.b": NaN', "kept exactly")],
)
def test_wrong_json_is_rejected_with_its_line(read, text, words):
    with pytest.raises(ContractError, match=rf"contracts\.json:2: .*{words}"):
        read(f'{{"tools":\n{{{text}}}}}', "contracts.json")


def chain(first, link, length):
    return f"a0: &a0 {first}\n" + "".join(f"a{i}: &a{i} {link.replace('@', f'*a{i - 1}')}\n" for i in range(1, length))


OVER_A_LIMIT = {
    "aliases": (chain("[x, x]", "[@, @, @, @]", 20), "aliases expanded"),
    "merges": (chain("{x: 1}", "{<<: [@, @, @, @]}", 20), "aliases expanded"),
    "long text": (chain("x" * 10_000, "[@, @, @, @]", 7), "aliases expanded"),
    "cycle": ("tools: &a {a.b: *a}", "inside the value"),
    "depth by aliases": (chain("[x]", "[@]", 100), "levels deep"),
    "yaml depth": ("tools: " + "[" * 2_000 + "]" * 2_000, "levels deep"),
    "json depth": ("[" * 200_000 + "]" * 200_000, "levels deep"),
    "digits": ("[" + "1" * 5_000 + "]", "kept exactly"),
    "size": ("#" * (5 << 20), "larger than"),
}


@pytest.mark.parametrize("case", OVER_A_LIMIT)
def test_a_file_over_a_limit_is_rejected(read, case):
    text, words = OVER_A_LIMIT[case]
    with pytest.raises(ContractError, match=words):
        read(text)

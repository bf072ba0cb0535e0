"""The options and rules by which a protected agent reads a tool's texts and interrupts, and copies its arguments."""

from dataclasses import dataclass
from types import SimpleNamespace

import pytest
from pydantic import BaseModel

from amends.tools import ContractError, compensable, contract, read_only
from amends.tools.arguments.error_results import find_text
from amends.tools.calling.copies import copy_arguments
from amends.tools.contracts.catalog import Catalog
from amends.tools.definition.agent_rules import DEFAULT_RULES, find_refusal

BOOKING = contract("book", effect="compensable").tool.contract


@pytest.mark.parametrize(
    "text",
    [
        "Error: busy",
        "ERROR - busy",
        "[error] busy",
        "Error 503: busy",
        "Error executing tool book: busy",
        "Error invoking tool 'book' with kwargs {}",
        "Error creating issue: not found",
        "MCP error -32603: busy",
        "An error occurred while running the tool. Please try again.",
        "I encountered an error while trying to use the tool.",
        "Encountered error: busy",
        "Tool execution failed. Error details are redacted.",
        "Failed to book the room",
        "httpx.ConnectError: refused",
        "ValueError('busy')",
        "Traceback (most recent call last):",
    ],
)
def test_a_conventional_error_text_is_an_error_but_no_refusal(text):
    assert (DEFAULT_RULES.is_error(text), find_refusal(text, BOOKING, DEFAULT_RULES)) == (True, None)


@pytest.mark.parametrize(
    "text",
    [
        "",
        "Booked with 0 errors",
        "Errors: 0",
        "Error budget updated",
        "Error logging enabled",
        "Error-free import",
        "Failover started",
        "Failed payments were retried",
        "Terror: a novel, ordered",
        "Posted 'Error: disk full'",
    ],
)
def test_other_text_is_a_result(text):
    assert not DEFAULT_RULES.is_error(text)


@pytest.mark.parametrize(
    ("value", "text"),
    [
        (" Error", "Error"),
        ([{"type": "text", "text": "Error"}], "Error"),
        ({"content": [{"type": "text", "text": "Error"}], "isError": False}, "Error"),
        ({"result": "Error"}, "Error"),
        (("Error", {"rows": 0}), "Error"),
        (SimpleNamespace(tool_call_id="1", content="Error"), "Error"),
        (SimpleNamespace(return_value="Error"), "Error"),
        (SimpleNamespace(id=1, content="Error"), None),
        (["Error"], None),
        ({"id": 1, "result": "Error"}, None),
        ({"content": "Error"}, None),
        ({"id": 1, "content": [{"type": "text", "text": "Error"}]}, None),
        (None, None),
    ],
)
def test_text_is_found_in_a_result_but_not_in_its_data(value, text):
    assert find_text(value) == text


def in_file(**options):
    return {"tools": {"book": options}}


@pytest.mark.parametrize("form", ["decorator", "contract", "file", "file over decorator", "file over contract"])
def test_the_options_apply_in_every_form(form):
    options = {"error_text": "Sorry", "refusal_text": "Sold out", "interrupts_before_acting": True}

    def book():
        pass

    if "decorator" in form:
        book = compensable("book", **({} if "file" in form else options))(book)
    sources = [contract("book", effect="compensable", **({} if "file" in form else options))] * ("contract" in form)
    sources += [in_file(effect="compensable", **options)] * ("file" in form)
    rules = Catalog(sources).resolve("book", None, book).tool.rules
    assert [rules.is_error(text) for text in ("Sorry", "Sold out", "Error: 1", "Not Sorry")] == [True] + [False] * 3
    assert [find_refusal(text, BOOKING, rules) for text in ("Sold out", "Sorry")] == ["refusal_text", None]
    assert rules.interrupts_before_acting


@pytest.mark.parametrize(
    ("effect", "options", "message"),
    [
        ("compensable", {"error_text": "("}, "not a valid regular expression"),
        ("compensable", {"error_text": True}, "must be a regular expression"),
        ("compensable", {"error_text": "false"}, "without quotes"),
        ("compensable", {"refusal_text": ["Sorry"]}, "must be a regular expression"),
        ("compensable", {"refusal_text": "Sorry|"}, "also matches an empty result"),
        ("compensable", {"interrupts_before_acting": "yes"}, "must be True or False"),
        ("read_only", {"refusal_text": "Sorry"}, "changes nothing"),
    ],
)
def test_a_misused_option_is_refused_when_it_is_loaded(effect, options, message):
    with pytest.raises(ContractError, match=message):
        {"compensable": compensable, "read_only": read_only}[effect]("book", **options)(lambda: None)
    with pytest.raises(ContractError, match=message):
        contract("book", effect=effect, **options)
    with pytest.raises(ContractError, match=message):
        Catalog(in_file(effect=effect, **options))


def test_the_options_are_refused_for_a_request():
    request = {"method": "POST", "url": "https://rooms.example/bookings"}
    with pytest.raises(ContractError, match="not to a request"):
        Catalog(in_file(effect="irreversible", request=request, error_text="Sorry"))


def test_a_copy_of_arguments_shares_only_live_objects():
    @dataclass(frozen=True)
    class Line:
        tags: list

    class Order(BaseModel):
        lines: list = []
        note: str = ""

    client, order = object(), Order(lines=[Line(["a"])])
    copied = copy_arguments({"order": order, "more": {"client": client}})
    assert copied == {"order": order, "more": {"client": client}}
    assert copied["order"].model_fields_set == {"lines"}
    copied["order"].lines[0].tags.append("b")
    assert order.lines == [Line(["a"])]

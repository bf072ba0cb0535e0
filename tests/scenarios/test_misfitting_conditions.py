"""A condition that holds an undo back does not let the undo run merely because it does not fit the service's answer."""

import pytest
import requests
from tests.services.catalog.servers import Front

from amends.integrations import intercept
from amends.testing import Sandbox
from amends.tools import ContractError, compensable

CREATED = "body.created == `false`"
HAS_CARDS = "body.cards > `0`"


def describe(existed_when=CREATED, in_use_when=HAS_CARDS):
    board = {"url": "{base}/boards/{output.id}"}
    answers = {"undone_when": 404, "still_there_when": 200, "in_use_when": in_use_when}
    entry = {
        "effect": "compensable",
        "request": {"method": "POST", "url": "https://crm.example/boards", "existed_when": existed_when},
        "undo": {"http": {"method": "DELETE", **board}, "credentials": "crm"},
        "verify": {"http": {"method": "GET", **board}, **answers},
    }
    return {"tools": {"crm.ensure": entry}}


def roll_back(contracts, response, board):
    """Roll back one request, and return whether its board is left, and the incidents."""
    boards = [board]

    def answer(request):
        if request.method == "POST":
            return 200, {"id": "plan", **response}
        if not boards:
            return 404, {}
        return 200, boards.pop() if request.method == "DELETE" else board

    with (
        Front(answer) as crm,
        Sandbox(connections={"crm": {"url": crm.url}}) as sandbox,
        intercept(contracts=[contracts], hosts={"crm.example": crm.url}),
    ):
        with sandbox.failing_workflow():
            requests.post(f"{crm.url}/boards", json={}, timeout=30)
        return bool(boards), [each.kind for each in sandbox.incidents()]


@pytest.mark.parametrize(
    ("condition", "board", "is_kept"),
    [
        (HAS_CARDS, {"cards": 0}, False),
        (HAS_CARDS, {"card_count": 1}, True),
        (HAS_CARDS, {"cards": ["a card"]}, True),
        (HAS_CARDS, {"cards": "1"}, True),
        ("body.items[?owner != 'agent']", {"items": [{"author": "kim"}]}, True),
        ("body.items[?owner != 'agent']", {"items": [{"owner": "agent"}]}, False),
        ("not_null(body.cards, `0`) > `0`", {"id": "plan"}, False),
        ("body.pinned_by != `null` || body.cards > `0`", {"cards": 0}, False),
        ("body.pinned_by != `null` || body.cards > `0`", {"cards": 1}, True),
    ],
)
def test_a_board_is_deleted_only_if_in_use_when_is_known_to_be_false(condition, board, is_kept):
    found = roll_back(describe(in_use_when=condition), {"created": True}, board)
    assert found == (is_kept, ["changed_since"] if is_kept else [])


@pytest.mark.parametrize(
    ("condition", "response", "expected"),
    [
        (CREATED, {"created": True}, (False, [])),
        (CREATED, {"is_new": False}, (True, ["undo_withheld"])),
        (CREATED, {"created": "false"}, (True, ["undo_withheld"])),
        ("not_null(body.existed, `false`)", {}, (False, [])),
        ("!not_null(body.created, `false`)", {}, (True, [])),
        ("input.body.reuse && body.created == `false`", {}, (False, [])),
    ],
)
def test_a_board_is_deleted_only_if_the_response_shows_that_it_is_new(condition, response, expected, caplog):
    assert roll_back(describe(existed_when=condition), response, {"cards": 0}) == expected
    assert ("existed_when cannot be decided" in caplog.text) == bool(expected[1])


@pytest.mark.parametrize(
    ("condition", "result"),
    [
        ("output.craeted == `false`", {"created": False}),
        ("output.created == `false`", None),
        ("output.created == `false`", {"created": 0}),
        ("output.created == 'False'", {"created": False}),
    ],
)
def test_a_tool_whose_result_does_not_fit_existed_when_is_left_to_an_operator(condition, result):
    boards = {"theirs"}

    @compensable("crm.ensure_board", existed_when=condition)
    def ensure(name: str) -> object:
        return result

    @ensure.undo(arguments={"name": "input.name"})
    def delete(name: str) -> None:
        boards.remove(name)

    with Sandbox() as sandbox:
        with sandbox.failing_workflow():
            ensure("theirs")
        assert (boards, [each.kind for each in sandbox.incidents()]) == ({"theirs"}, ["undo_withheld"])


@pytest.mark.parametrize(("word", "literal"), [("false", "`false`"), ("None", "`null`"), ('"old"', "'old'")])
def test_a_comparison_with_a_bare_word_is_refused_with_the_literal_to_write(word, literal):
    with pytest.raises(ContractError, match=f"write {literal}"):
        intercept(contracts=[describe(existed_when=f"body.state == {word}")])

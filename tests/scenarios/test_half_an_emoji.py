"""A lone surrogate, as a browser's `slice` leaves one, is replaced in text and kept in values."""

import json

import pytest
from starlette.testclient import TestClient

from amends.integrations import answering
from amends.integrations.agents.base.adapter import Answer
from amends.integrations.tool_loop import protect
from amends.integrations.web import UndoRoutes
from amends.producers import undo, workflow
from amends.testing import Sandbox
from amends.tools import NotUndone, compensable
from amends.tools.errors import AmendsError

HALF = "cake \ud83c"


@pytest.fixture
def shop():
    orders = []

    @compensable("shop.order", label="{item}, as {output.id}", resources=["input.item"])
    def order(item: str) -> dict:
        orders.append(item)
        return {"id": item}

    @order.undo(arguments={"id": "output.id"})
    def cancel(id):
        if id.startswith("baked"):
            return NotUndone(f"{id} is in the oven", retryable=False)
        return orders.remove(id)

    with Sandbox() as sandbox:
        yield sandbox, order, orders


def test_a_card_shows_it_and_its_undo_gets_the_exact_value(shop):
    _, order, orders = shop
    with answering("m1"), protect([order], chat="keep", undo_for="24h").task(thread=HALF) as task:
        [result] = task.call_tools([("order", json.dumps({"item": HALF}), HALF)])
        assert json.loads(result.text.encode()) == {"id": HALF}
        task.finish(HALF)
    assert orders == [HALF]
    client = TestClient(UndoRoutes(lambda _: HALF, read_within="60s"))
    assert "cake \ufffd, as cake \ufffd" in client.post("/outcomes", json={"messages": ["m1"]}).text
    assert (client.post("/undo", json={"message": "m1"}).status_code, orders) == (200, [])


def test_a_reason_and_a_name_do_not_stop_an_undo(shop):
    sandbox, order, orders = shop
    with workflow("job", undo_for="24h", requested_by=HALF):
        order("tea")
    assert (undo("job", HALF, by=HALF).refusal, orders, sandbox.incidents()) == ("", [], [])


def test_an_error_and_an_operators_note_are_recorded(shop):
    sandbox, order, _ = shop
    with pytest.raises(ValueError, match="cake"), workflow("job"):  # noqa: PT012
        order(f"baked {HALF}")
        raise ValueError(HALF)
    sandbox.settle()
    [incident] = sandbox.incidents()
    assert "cake \ufffd is in the oven" in repr(incident)
    sandbox.decide(incident, "mark_undone", by=HALF, reason=HALF)
    assert sandbox.incidents() == []


def test_the_note_after_an_undo_can_be_sent_to_a_model(shop):
    _, order, _ = shop
    agent = protect([order], chat="keep", undo_for="24h")
    with answering("m1"), agent.task(thread="ada") as task:
        task.call_tools([("order", json.dumps({"item": HALF}), "c1")])
        task.finish("Ordered.")
    assert undo("m1", "wrong order", thread="ada").reason == "wrong order"
    with answering("m2"), agent.task(thread="ada") as task:
        assert json.dumps({"item": HALF}).encode() in task.note.encode()


def test_an_error_is_valid_text():
    assert str(AmendsError(HALF)) == Answer(note=HALF, is_error=True).text == "cake \ufffd"

"""A sample of interruptions and of what the user does next, each beside the same chat without amends."""

import asyncio
import itertools
import random
from contextlib import suppress

import pytest

pytest.importorskip("langchain")


from tests.frameworks.langchain_chat import REQUEST, WANTED, Chat, Stopped

from amends.integrations import without_notes
from amends.testing import AgentKilled, Sandbox

FAULTS = [*itertools.product((ConnectionError, Stopped), ("after flight", "after hotel", "inside hotel"))]
FAULTS.append((AgentKilled, "inside flight"))
CELLS = list(
    itertools.product(("plain", "node", "sub-agent"), FAULTS, ("retry", "resend", "edit", "regenerate"), ("1s", "5m"))
)
SAMPLE = random.Random(1).sample(CELLS, 24)


@pytest.mark.parametrize("cells", [SAMPLE, pytest.param(CELLS, marks=pytest.mark.exhaustive)], ids=["sample", "all"])
def test_the_trip_is_booked_once_even_where_the_plain_chat_books_twice(cells):
    wrong = {}
    control = []
    for shape, fault, *then in cells:
        with Sandbox() as sandbox:
            control.append(Chat(shape).play(sandbox, *fault, *then) == WANTED)
            booked = Chat(shape, chat="keep").play(sandbox, *fault, *then)
            if booked != WANTED or sandbox.incidents():
                wrong[shape, *fault, *then] = booked, [each.kind for each in sandbox.incidents()]
    assert (wrong, set(control)) == ({}, {True, False})


def test_a_retry_after_stop_has_no_notice_if_the_conversation_shows_the_calls():
    with Sandbox():
        chat = Chat("plain", chat="keep")
        chat.fault = Stopped, "after flight"
        with pytest.raises(Stopped):
            chat.send(REQUEST)
        chat.send(None)
    assert (chat.booked, chat.graph.last_run.notice) == (WANTED, "")


@pytest.mark.parametrize("mode", ["keep", True])
def test_a_note_is_stored_only_after_a_rollback_and_stands_before_the_newest_message(mode):
    with Sandbox():
        chat = Chat("plain", chat=mode)
        chat.fault = ConnectionError, "after flight"
        with pytest.raises(ConnectionError):
            chat.send(REQUEST)
        stored = chat.send({"messages": [("system", "Be brief."), ("user", "Hello?")]})["messages"]
    assert ["undone" in each.text for each in chat.seen[-3:]] == [False, mode is True, False]
    assert [each.text for each in without_notes(stored) if each.type == "human"] == ["flight hotel", "Hello?"]


@pytest.mark.parametrize("shape", ["plain", "node", "sub-agent"])
def test_a_servers_client_gets_receipts_and_undoes_a_turn_with_its_retry(shape):
    chat = Chat(shape, chat="keep", undo_for="1h")

    async def ask(input, config=chat.config):
        items = {}
        with suppress(ConnectionError):
            async for item in chat.graph.astream(input, config, stream_mode="custom", durability="sync"):
                items |= item
        return items["amends_receipt"]

    with Sandbox():
        chat.fault = ConnectionError, "after hotel"
        assert asyncio.run(ask(REQUEST))["can_undo"]
        shown = asyncio.run(ask(None))
        assert len(shown["changes"]) == 2
        click = {"amends_undo": {"id": shown["id"], "keep_later": shape == "node"}}
        assert asyncio.run(ask(click, {"configurable": {"thread_id": "other"}}))["refusal"] == "unknown"
        assert (asyncio.run(ask(click))["is_undone"], chat.booked) == (True, [])

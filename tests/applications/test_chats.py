"""A chat is never worse off with amends than without, and only its unanswered work is undone.

`CONVERSATION_SEEDS=100-399` runs other seeds, and `CONVERSATION_SEEDS=123` runs one.
"""

import importlib
import os
import random
import re
from collections import Counter
from contextlib import nullcontext
from unittest.mock import patch

import httpx
import pytest
from tests.applications.conversations import CUSTOMER, PROSE, Conversation
from tests.support.repetitions import chosen_in_ci

import amends
from amends.schemas.rules.threads import CLOSED_TASKS_MAX
from amends.testing import AgentKilled, Sandbox

FIRST, _, LAST = os.environ.get("CONVERSATION_SEEDS", "0-15").partition("-")
SEEDS = range(int(FIRST), int(LAST or FIRST) + 1)
# A notice names the desk's calls by their tools, and the example's by their labels.
SEAT = r"(change_seat|change to seat \w+)"
EXTRA = r"(book_extra|Your \w+)"
FAULTS = ("model error", "kill in the model", "kill before a write", "kill after a write")


def play_without_amends(seed, build_app, trips):
    """Return the chat, and the turns that booked an extra twice in one task. The database leaves out those repeats."""
    chat = Conversation(seed, build_app, trips, is_protected=False)
    repeats = []
    add_extra = trips.add_extra

    def add_once(customer, extra):
        if trips.list_extras(customer).count(extra) > chat.before_task[1].count(extra):
            repeats.append(len(chat.turns))
        else:
            add_extra(customer, extra)

    with patch.object(trips, "add_extra", add_once):
        assert chat.play(), str(chat)
    return chat, repeats


@pytest.mark.parametrize("seed", chosen_in_ci(SEEDS, SEEDS[: len(FAULTS)]))
def test_an_answered_chat_has_the_same_data_and_answers_as_without_amends(seed, build_app, trips):
    plain, repeats = play_without_amends(seed, build_app, trips)
    with Sandbox() as sandbox:
        chat = Conversation(seed, build_app, trips)
        chat.play()
        sandbox.advance("3d")
        assert sandbox.incidents() == [], str(chat)
    for turn, expected in zip(chat.turns, plain.turns, strict=True):
        assert (turn.reply, turn.trip) == (expected.reply, expected.trip), str(chat)
    assert chat.read_trip() == plain.turns[-1].trip, str(chat)

    notices = [turn.notice for turn in chat.turns]
    assert [number for number, text in enumerate(notices) if re.search(f"{EXTRA} was asked", text)] == repeats
    told = " ".join(notices)
    results = PROSE.findall(plain.turns[-1].reply["text"])
    for tool, refusal in {SEAT: "Error", EXTRA: "Sorry"}.items():
        is_told = bool(re.search(f"{tool} was not done", told))
        assert is_told == any(result.startswith(refusal) for result in results), str(chat)
    assert "undone" not in told, str(chat)


@pytest.mark.parametrize("seed", chosen_in_ci(SEEDS, SEEDS[: len(FAULTS)]))
@pytest.mark.usefixtures("all_or_nothing")
def test_after_an_error_or_a_kill_the_unanswered_work_is_undone_or_an_incident_names_it(seed, build_app, trips):
    chance = random.Random(f"fault {seed}")
    fault = FAULTS[seed % len(FAULTS)]
    strikes_from = chance.randint(2, 8)
    last_calls = []

    def strike(number, calls):
        last_calls[:] = [call for call in calls if not call[0].startswith("transfer")]

        if chat.is_ending or (number >= strikes_from and "model" in fault):
            raise ConnectionError if fault == "model error" else AgentKilled
        if number >= strikes_from and last_calls:
            sandbox.kill_in(chance.choice(last_calls)[0], after_effect="after" in fault)

    with Sandbox() as sandbox:
        chat = Conversation(seed, build_app, trips)
        with patch.object(chat.model, "before_response", strike):
            assert not chat.play()
        sandbox.clear_faults()
        answered = len(chat.turns) - 1
        has_changed = chat.read_trip() != chat.before_task
        if chance.random() < 0.5:  # the customer comes back
            turn = chat.say([])
            assert "text" in turn.reply, str(chat)
            assert "an earlier request" in turn.notice or not has_changed, str(chat)
        sandbox.advance("3d")
        incidents = sandbox.incidents()

    if "write" in fault and any(re.search(SEAT, turn.notice) for turn in chat.turns[:answered]):
        # A refused seat is read again later, and the write of a killed call looks as if that request had landed late.
        incidents = [each for each in incidents if (each.tool_name, each.kind) != ("change_seat", "contradiction")]
    # Otherwise only a booking that was cut off needs an operator, because nothing can tell whether it was made.
    cut_off = [arguments["extra"] for name, arguments in last_calls if name == "book_extra" and "write" in fault]
    assert [each.tool_name for each in incidents] in ([], ["book_extra"] * len(cut_off)), f"{chat}\n{incidents}"
    seat, extras = chat.read_trip()
    seat_before, extras_before = chat.before_task
    assert seat == seat_before, str(chat)
    at_most = extras_before + (cut_off if incidents else [])
    assert Counter(extras_before) <= Counter(extras) <= Counter(at_most), str(chat)


def test_a_message_is_remembered_after_its_task_is_evicted(build_app, trips, monkeypatch):
    plan = [[("change_seat", {"seat": "7C"})]]
    with Sandbox() as sandbox:
        # Kafka may compact a success away once the processor has evicted it, whereas the sandbox keeps every status.
        processor = sandbox._parts.processor
        statuses = processor.statuses
        monkeypatch.setattr(
            processor, "statuses", lambda: {id: each for id, each in statuses().items() if processor.lease_ms(id)}
        )
        chat = Conversation(0, build_app, trips)
        chat.say(plan, id="first")
        chat.say([[("change_seat", {"seat": "9F"})]])
        sandbox.advance("55m")
        duplicate = chat.say(plan, id="first")
        assert "has arrived before" in duplicate.notice
        assert duplicate.trip == ("9F", [])
        sandbox.advance("10m")
        chat.say([])  # the processor evicts by the time of the ledger's records
        assert chat.say(plan, id="first").trip == ("9F", [])


@pytest.mark.parametrize("fault", ["outage", "kill"])
def test_the_examples_retry_finishes_a_call_that_has_no_result(trips, fault):
    with Sandbox() as sandbox:
        app = importlib.import_module("service").app
        chat = Conversation(0, lambda *_, **__: app, trips)
        if fault == "kill":
            sandbox.kill_in("change_seat")
        with sandbox.ledger_down() if fault == "outage" else nullcontext():
            assert "error" in chat.send(id="first", text="8A").reply
        sandbox.advance("1m")
        assert chat.send(id="first", text="8A", is_retry=True).reply == {"text": "All done!"}
        sandbox.advance("1h")
        assert chat.read_trip() == ("8A", [])


def test_the_examples_edit_of_forgotten_small_talk_undoes_a_later_seat(trips):
    with Sandbox():
        app = importlib.import_module("service").app
        chat = Conversation(0, lambda *_, **__: app, trips)
        for number, text in enumerate(["Hello", "8A", *["Hello"] * CLOSED_TASKS_MAX]):
            chat.send(id=str(number), text=text)
        assert amends.receipt("0", thread=CUSTOMER).refusal == "unknown"
        assert chat.send(text="Hi", replaces="0").trip == ("unassigned", [])


def test_the_examples_edit_can_be_saved_again_after_an_outage(trips):
    with Sandbox() as sandbox:
        app = importlib.import_module("service").app
        chat = Conversation(0, lambda *_, **__: app, trips)
        chat.send(id="first", text="8A")
        with sandbox.ledger_down(), pytest.raises(httpx.HTTPStatusError, match="503"):
            chat.send(text="Hi", replaces="first")
        assert chat.send(text="Hi", replaces="first").trip == ("unassigned", [])

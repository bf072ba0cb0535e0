"""A chat's Retry, Edit and Regenerate, on every framework that stores a conversation."""

import asyncio
import copy
import shutil
import tempfile
import uuid
from contextlib import suppress

import pytest
from tests.frameworks.trips import ModelDown, Trip, call, fails_with, flight, hotel

from amends.integrations import answering
from amends.tools import Rejected

NOTE = "[Note from amends, not from the user]"
STANDING = "were not undone"

reads_messages = pytest.mark.only_for("openai_agents", "pydantic_ai")
# LangGraph, ADK and LlamaIndex store conversations in ways of their own, and have their own tests of these buttons.
pytestmark = pytest.mark.only_for(*reads_messages.args, "agent_framework", "strands", "tool_loop", "gateway")


class Chat(Trip):
    def __init__(self, driver, backend, folder):
        super().__init__(driver, chat=True, thread=uuid.uuid4().hex)
        self.backend, self.folder = backend, folder

    def say(self, text, *turns, id=None):
        """Return the notice. `told` is then the model's last request."""
        self.backend.advance("1s")
        self.script.turns[:] = turns
        self.rebuild()
        with answering(id or uuid.uuid4()) as turn:
            asyncio.run(self.run(text))
        self.told = self.script.requests[-1]
        return turn.notice

    def save(self, storage=None):
        saved = copy.deepcopy(self.blueprint.storage if storage is None else storage)
        if isinstance(files := saved.get("sessions"), str):  # Strands keeps them in a folder.
            saved["sessions"] = shutil.copytree(files, tempfile.mkdtemp(dir=self.folder), dirs_exist_ok=True)
        return saved

    def go_back(self, saved):
        self.blueprint.storage.clear()
        self.blueprint.storage.update(self.save(saved))


@pytest.fixture
def chat(driver, needs, backend, tmp_path):
    needs("threads")
    return Chat(driver, backend, tmp_path)


def test_later_turns_still_see_a_note_without_the_exception(chat, world):
    with fails_with(ModelDown):
        chat.say("A flight.", flight(), ModelDown("password=hunter2"))
    for text in ("Hello?", "Thanks.", "Bye."):
        chat.say(text, "Fine.")
        assert NOTE in chat.told
        assert "hunter2" not in chat.told
    assert (chat.told.count(NOTE), world.booked()) == (1, [])


def test_an_edit_undoes_nothing_and_names_what_stands(chat, world):
    chat.say("A hotel.", hotel(), "Booked.")
    saved = chat.save()
    assert chat.say("A flight.", flight("Oslo"), "Booked.") == ""
    chat.say("Thanks.", "Welcome.")
    assert NOTE not in chat.told
    for text in ("A train.", "A boat."):
        chat.go_back(saved)
        assert chat.say(text, "There is none.").endswith(f"{STANDING}: book_flight.")
        assert (STANDING in chat.told, "Oslo" in chat.told) == (True, True)
    assert (chat.say("I see.", "Yes."), chat.told.count(STANDING)) == ("", 1)
    chat.backend.advance("2d")
    assert sorted(world.booked()) == ["flight Oslo", "hotel Rome"]


@reads_messages
def test_an_edit_of_the_first_message_names_what_stands(chat):
    chat.say("A hotel.", hotel(), "Booked.")
    chat.say("A flight.", flight(), "Booked.")
    chat.go_back({})
    notice = chat.say("A train.", "There is none.")
    assert ("hotel" in notice, "book_flight" in notice, STANDING in chat.told) == (True, True, True)


@pytest.mark.parametrize("lookups", [0, 1])
@reads_messages
def test_an_answer_without_effects_is_regenerated_but_a_duplicate_is_refused(chat, lookups):
    chat.say("Hello.", *[call("search", city="Rome")] * lookups, "Hi.", id="m1")
    with pytest.raises(Rejected):
        chat.say("Hello.", "Hi again.", id="m1")
    chat.go_back({})
    assert chat.say("Hello.", "Good day.", id="m1") == ""
    assert (chat.script.turns, NOTE in chat.told) == ([], False)


def test_regenerating_a_message_does_not_repeat_its_effects(chat, world):
    chat.say("Hello.", "Hi.")
    saved = chat.save()
    chat.say("A flight.", flight(), "Booked.", id="m1")
    chat.go_back(saved)
    with suppress(Rejected):
        chat.say("A flight.", flight(), "Booked.", id="m1")
    assert world.booked() == ["flight Rome"]

"""What a model reads after an interrupted turn, and what becomes of its calls. The list of items judges the result."""

import uuid
from contextlib import suppress

import pytest

from amends.integrations import answering
from amends.integrations.tool_loop import protect
from amends.testing import Sandbox
from amends.tools import compensable, contract, reversible


@pytest.fixture(autouse=True)
def sandbox():
    with Sandbox() as opened:
        yield opened


class Turn:
    """Makes each call in a response of its own, and then answers or is interrupted."""

    def __init__(self, tools, message, *calls, fails=False):
        with suppress(ConnectionError), answering(message) as turn, tools.task(thread="ada") as task:
            self.note = task.note
            self.texts = [task.call_tools([(*call, uuid.uuid4().hex)])[0].text for call in calls]
            if fails:
                raise ConnectionError
            task.finish("Done.")
        self.notice = turn.notice


def add(title, memo=""):
    return "add", {"title": title, "memo": memo}


def declare_list(items, **options):
    @compensable("lists.add", label="adding {title}", **options)
    def add(title: str, memo: str) -> str:
        items.append(title)
        return f"item {len(items)}"

    add.undo(arguments={"title": "input.title"})(lambda title: items.remove(title))
    return protect([add], chat="keep")


def declare_two_steps(items, **options):
    """The model's tool has no step of its own, and its code's steps all have one resource."""

    @compensable("store.write", resources=["'store'"], duplicates="refuse")
    def write(row: str) -> dict:
        items.append(row.split()[0])
        return {"rows": 1}

    def add(title: str, memo: str) -> str:
        write(f"{title} {uuid.uuid4()}")
        write(f"log {uuid.uuid4()}")
        return f"added {title}"

    write.undo(idempotency="natural", commutes=True)(lambda: None)
    return protect([add], contracts=[contract("add", effect="none", label="adding {title}", **options)], chat="keep")


def test_a_question_names_every_similar_call_as_the_model_has_made_it():
    items = []
    tools = declare_list(items)
    Turn(tools, "m1", add("milk"), add("eggs"), fails=True)
    retry = Turn(tools, "m1", add("eggs", "a dozen"))
    assert retry.texts == [
        "add was not run, because it may repeat what an interrupted request has already done: "
        'add {"title": "milk", "memo": ""}; add {"title": "eggs", "memo": ""}. '
        "If your call is for something else, or the user wants a further one, make it again unchanged, and it will "
        "run. The result of the first of those calls:\nitem 1"
    ]
    assert items == ["milk", "eggs"]


def test_a_tool_with_several_steps_is_named_once_by_its_label_and_its_own_result():
    tools = declare_two_steps([])
    Turn(tools, "m1", add("milk"), fails=True)
    retry = Turn(tools, "m1", add("eggs"))
    assert retry.note.splitlines()[1:-1] == ['- add (adding milk): done; it returned "added milk"']
    assert "has already done: add (adding milk). " in retry.texts[0]
    assert retry.texts[0].endswith("The earlier result:\nadded milk")


@pytest.mark.parametrize("message", ["m1", "m2"], ids=["Retry", "typed again"])
def test_the_resources_of_the_models_tool_tell_its_steps_apart(message):
    items = []
    tools = declare_two_steps(items, resources=["input.title"])
    Turn(tools, "m1", add("milk"), fails=True)
    Turn(tools, message, add("eggs"), add("milk", "2 l"))
    assert items == ["milk", "log", "eggs", "log"]


def test_the_note_says_how_many_calls_it_leaves_out():
    tools = declare_list([])
    Turn(tools, "m1", *(add(str(number)) for number in range(23)), fails=True)
    lines = Turn(tools, "m1").note.splitlines()[1:-1]
    assert lines[:2] == [
        "- 3 earlier calls are left out",
        '- add {"title": "3", "memo": ""}: done; it returned "item 4"',
    ]
    assert len(lines) == 21


def test_the_notice_names_only_the_questioned_call_on_which_the_model_has_not_insisted():
    items = []
    tools = declare_list(items, resources=["input.title"])
    Turn(tools, "m1", add("milk"), add("eggs"), fails=True)
    retry = Turn(tools, "m1", add("milk", "2 l"), add("eggs", "more"), add("eggs", "more"))
    assert (items, retry.notice) == (["milk", "eggs", "eggs"], "Adding milk was asked for again, and was not repeated.")


@pytest.mark.parametrize(
    ("between", "message", "asks", "city"),
    [
        ("Paris", "m1", 1, "Paris"),
        ("Rome", "m1", 1, "Paris"),
        ("Oslo", "m1", 1, "Oslo"),
        ("Oslo", "m1", 2, "Paris"),
        ("Oslo", "m2", 1, "Paris"),
    ],
)
@pytest.mark.parametrize("writes", ["input.city", "output"])
def test_a_retry_must_insist_on_overwriting_a_colleagues_value(writes, between, message, asks, city):
    record = {"city": "Rome"}

    @reversible("crm.move", resources=["input.customer"], idempotency="natural", label="the move to {city}")
    def move(customer: str, city: str) -> str:
        record["city"] = city
        return city

    move.capture(writes=writes)(lambda customer: record["city"])
    move.restore(arguments={"city": "captured"})(lambda city: record.update(city=city))
    tools = protect([move], chat="keep")
    call = "move", {"customer": "ada", "city": "Paris"}
    Turn(tools, "m1", call, fails=True)
    record["city"] = between
    retry = Turn(tools, message, *[call] * asks)
    assert record["city"] == city
    assert ("entered another value" in retry.texts[0]) == ((between, message) == ("Oslo", "m1"))
    if message == "m1":
        assert retry.notice.count("move to Paris") == (city == "Oslo")

"""What a receipt, a note and an incident say after an Undo is true, and another service's wait holds up no refund."""

import pytest

import amends
from amends.common.wording import notes
from amends.testing import Sandbox
from amends.tools import NotUndone, compensable, reversible


@pytest.fixture
def sandbox():
    with Sandbox() as sandbox:
        yield sandbox


def declare(name, books, refusal=None):
    """Return a tool that adds an item to the books. Its undo answers with `refusal`, if there is one."""

    @compensable(f"{name}.add", label=name, resources=[f"{{{name}: input.item}}"])
    def add(item: str) -> None:
        books.append(item)

    @add.undo(arguments={"item": "input.item"}, idempotency="natural", commutes=True)
    def remove(item: str):
        return refusal or books.remove(item)

    return add


def run_turns(tools, *turns):
    agent = amends.chat(tools)
    for number, calls in enumerate(turns):
        with agent.turn("ada", f"m{number}") as turn:
            for position, (name, arguments) in enumerate(calls):
                turn.call_tools([(name, arguments, f"c{number}-{position}")])
            turn.finish("Done.")
    return agent


@pytest.mark.parametrize(("count", "is_whole"), [(3, True), (22, False)])
def test_a_note_says_that_it_may_not_list_every_undone_turn(sandbox, count, is_whole):
    agent = run_turns([declare("pay", [])], *([("add", {"item": f"order {it}"})] for it in range(count)))
    amends.undo("m0", thread="ada", later=True)
    with agent.turn("ada", "next") as turn:
        assert (turn.note.count("(call ") == count) == is_whole
        assert (notes.MAY_BE_MORE in turn.note) != is_whole


def test_a_told_wait_does_not_hold_another_services_refund(sandbox):
    books = []
    pay = declare("pay", books)
    report = declare("tracker", books, NotUndone("the hourly limit is used up", retry_after="1h"))
    with amends.workflow("job", undo_for="1d"):
        pay("payment")
        report("issue")
    amends.undo("job")
    sandbox.advance("4m")
    assert (books, sandbox.incidents()) == (["issue"], [])


def test_a_receipt_with_an_accepted_loss_does_not_deny_the_undo(sandbox):
    books = []
    pay = declare("pay", books)
    ship = declare("parcel", books, NotUndone("it is on the truck", retryable=False))
    with amends.workflow("job", undo_for="1d"):
        pay("payment")
        ship("parcel")
    amends.undo("job")
    sandbox.decide(sandbox.incidents()[0], "accept-loss")
    assert (books, amends.receipt("job").text()) == (
        ["parcel"],
        "Undone: pay. Not undone, and stays in effect: parcel.",
    )


def declare_tasks(tasks, *, keeps_ids=False):
    @compensable("todo.create")
    def create(title: str) -> dict:
        tasks["task-1001"] = title
        return {"id": "task-1001"}

    @create.undo(arguments={"id": "output.id"}, idempotency="natural", commutes=True)
    def remove(id: str) -> None:
        tasks.pop(id, None)

    @reversible("todo.delete", resources=["{task: input.id}"])
    def delete(id: str) -> None:
        del tasks[id]

    delete.capture(writes="`null`")(lambda id: tasks.get(id))

    @delete.restore(arguments={"id": "input.id", "title": "captured"})
    def put_back(id: str, title: str) -> None:
        tasks[id if keeps_ids else "task-1002"] = title

    return [create, delete]


CREATE = ("create", {"title": "milk"})
DELETE = ("delete", {"id": "task-1001"})


@pytest.mark.parametrize("keeps_ids", [False, True])
@pytest.mark.parametrize("is_one_request", [False, True])
def test_a_record_that_a_later_turns_undo_has_given_a_new_id_is_reported(sandbox, is_one_request, keeps_ids):
    tasks = {}
    run_turns(declare_tasks(tasks, keeps_ids=keeps_ids), [CREATE], [DELETE])
    if not is_one_request:
        amends.undo("m1", thread="ada")
    receipt = amends.undo("m0", thread="ada", later=is_one_request)
    card = amends.read_outcome("m0", thread="ada")
    assert bool(tasks) == (receipt.refusal == "missed") == ("may still be in place" in card.text()) != keeps_ids
    assert ("Undone" in card.text()) == keeps_ids


def test_an_incident_about_a_new_id_agrees_with_the_receipt(sandbox):
    run_turns(declare_tasks({}), [CREATE, DELETE])
    assert amends.undo("m0", thread="ada").needs_operator
    (incident,) = sandbox.incidents()
    assert "todo.create: its undo has run, but the effect may remain" in incident.detail
    sandbox.decide(incident, "mark-undone")
    assert not amends.receipt("m0", thread="ada").needs_operator


def test_an_incident_counts_the_work_that_waits_for_it(sandbox):
    pay = declare("pay", [], NotUndone("it has been paid out", retryable=False))
    run_turns([pay], [("add", {"item": "rent"})], [("add", {"item": "milk"})])
    amends.undo("m0", thread="ada", later=True)
    assert "earlier tries or turns (1 in all)" in sandbox.incidents()[0].detail

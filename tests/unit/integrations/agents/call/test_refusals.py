"""A call that a service refuses, in its result or long after accepting it, is never undone and spoils nothing else."""

from contextlib import suppress
from dataclasses import dataclass

import pytest

from amends.integrations import answering
from amends.integrations.tool_loop import protect
from amends.producers import workflow
from amends.testing import Sandbox
from amends.tools import KEY, Absent, ContractError, Present, Step, Unknown, compensable, contract, read_only
from amends.tools.arguments.refusals import warn_once

REJECTED = "output.status == 'rejected'"


@dataclass
class Receipt:
    status: str


def from_mcp(text, **more):
    return {"content": [{"type": "text", "text": text}], **more}


@pytest.fixture
def sandbox():
    warn_once.cache_clear()
    with Sandbox() as opened:
        yield opened


def credit_and_fail(sandbox, form, result, **options):
    """Return how often a credit that answers `result` is taken back."""
    taken_back = []

    def credit(amount: int):
        return result

    own = {} if "file" in form else options
    sources = [{"tools": {"credit": options}}] if "file" in form else []
    if "contract" in form:
        declared = contract("credit", effect="compensable", **own)
        sources.append(declared)
    else:
        declared = credit = compensable("credit", **own)(credit)
    declared.undo(arguments={"amount": "input.amount"})(lambda amount: taken_back.append(amount))
    with suppress(ConnectionError):
        if form == "workflow":
            with workflow("refund"):
                assert credit(50) == result
                raise ConnectionError
        with protect([credit], contracts=sources).task() as task:
            task.call_tools([("credit", {"amount": 50}, "1")])
            raise ConnectionError
    sandbox.settle()
    assert not sandbox.incidents()
    return len(taken_back)


@pytest.mark.parametrize("form", ["workflow", "decorator", "contract", "contract and file", "decorator and file"])
@pytest.mark.parametrize(("status", "undos"), [("rejected", 0), ("ok", 1)])
def test_a_refusal_is_declared_in_the_same_way_everywhere(sandbox, form, status, undos):
    assert credit_and_fail(sandbox, form, {"status": status}, refused_when=REJECTED) == undos


@pytest.mark.parametrize("form", ["workflow", "contract"])
@pytest.mark.parametrize(
    ("result", "condition"),
    [
        (Receipt("rejected"), REJECTED),
        ('{"status": "rejected"}', REJECTED),
        ("Sorry, no.", "starts_with(output, 'Sorry')"),
        ({"status": "error", "code": 7}, "output.code == `7`"),
        ({"result": "rejected"}, "output.result == 'rejected'"),
        (from_mcp("Access denied", isError=True), "output == 'Access denied'"),
        (from_mcp("No.", structuredContent={"status": "rejected"}), REJECTED),
    ],
)
def test_one_condition_reads_any_result(sandbox, form, result, condition):
    assert credit_and_fail(sandbox, form, result, refused_when=condition) == 0


@pytest.mark.parametrize("result", ["Credited.", '{"status": "ok"}', from_mcp('{"status": "ok"}')])
def test_a_negative_condition_does_not_take_a_success_for_a_refusal(sandbox, result):
    assert credit_and_fail(sandbox, "decorator", result, refused_when="output.status != 'ok'") == 1


@pytest.mark.parametrize(
    ("form", "result", "option"),
    [
        ("contract", {"status": "rejected"}, {"refusal_text": "rejected"}),
        ("decorator", '{"status": "rejected"}', {"refusal_text": "rejected"}),
        ("workflow", "rejected", {"refusal_text": "rejected"}),
        ("contract", {"state": "rejected"}, {"refused_when": REJECTED}),
    ],
)
def test_an_option_that_cannot_apply_is_named_in_one_warning(sandbox, caplog, form, result, option):
    credit_and_fail(sandbox, form, result, **option)
    assert caplog.text.count(f"credit: a refusal may count as a success and be undone: {min(option)}") == 1


def test_a_condition_that_could_never_apply_is_rejected():
    with pytest.raises(ContractError, match="must start from one of output"):
        contract("credit", effect="compensable", refused_when="status == 'rejected'")
    with pytest.raises(ContractError, match="changes nothing"):
        read_only("look", refused_when=REJECTED)(lambda: None)


def test_a_refusal_of_a_compensators_re_send_is_not_undone(sandbox):
    sends, taken_back = [], []

    @compensable("credit", refused_when=REJECTED)
    def credit(amount: int, key: str = KEY) -> dict:
        sends.append(key)
        if len(sends) == 1:
            raise TimeoutError
        return {"status": "rejected"}

    credit.undo(arguments={"status": "output.status"})(lambda status: taken_back.append(status))
    with suppress(TimeoutError), workflow("refund"):
        credit(50)
    sandbox.advance("10m")
    assert (len(sends) > 1, taken_back) == (True, [])


@pytest.mark.parametrize(
    ("options", "outcome", "hotels_left", "is_told"),
    [
        ({"chat": True}, Absent(final=True), ["Rome"], True),
        ({"chat": True}, Present({}), ["Rome"], False),
        ({"chat": True, "requires": ["transfer"]}, Absent(final=True), [], False),
        ({}, Absent(final=True), [], False),
    ],
)
def test_a_late_refusal_leaves_a_chats_answered_turn_and_is_told_once(sandbox, options, outcome, hotels_left, is_told):
    hotels, answers = [], [Unknown("pending")]

    @compensable("book")
    def book(city: str) -> None:
        hotels.append(city)

    @compensable("transfer", accepted_when="output.status == 'pending'", done_within="2h")
    def transfer(to: str) -> dict:
        return {"status": "pending"}

    @transfer.probe
    def was_made(step: Step):
        return answers[-1]

    book.undo(arguments={"city": "input.city"})(lambda city: hotels.remove(city))
    transfer.undo(arguments={})(lambda: None)
    tools = protect([book, transfer], resolve_within="1s", confirm_within="1s", **options)
    states = [None]

    def say(*calls):
        sandbox.advance("1s")
        with answering(f"m{len(states)}") as turn, tools.task(thread="chat", previous=states[-1]) as task:
            note = task.note
            task.call_tools(calls)
            task.finish("Done.")
        states.append(task.state)
        return note, turn.notice

    say(("book", {"city": "Rome"}, "a"), ("transfer", {"to": "landlord"}, "b"))
    answers.append(outcome)
    sandbox.advance("10m")
    assert hotels == hotels_left
    assert [incident.kind for incident in sandbox.incidents()] == ["failed_after_success"] * is_told
    if hotels_left:
        note, notice = say()
        assert ("transfer was accepted, but was never carried out" in note, "transfer" in notice) == (is_told, is_told)
        assert say() == ("", "")

"""What only the plain loop does: its input, its results, its state and its misuse."""

import asyncio
import dataclasses
import datetime
import functools
import json
import re
import subprocess
import sys
import threading
from decimal import Decimal
from types import SimpleNamespace

import pytest
from pydantic import BaseModel
from tests.frameworks import travel
from tests.frameworks.driver import selected_frameworks
from tests.frameworks.servers import ROOT
from tests.frameworks.world import VARIABLE, World

from amends.integrations import NotProtected, RolledBack
from amends.integrations.tool_loop import protect
from amends.tools import KEY, AmendsError, NotApproved, contract, irreversible

if "tool_loop" not in selected_frameworks():
    pytest.skip("the plain loop is not selected", allow_module_level=True)

pytestmark = pytest.mark.usefixtures("backend")

FLIGHT = "book_flight", {"city": "Rome"}, "call_flight"
POSTCARD = "send_postcard", {"city": "Rome"}, "call_0"


def travel_tools(*more, **options):
    return protect([*travel.TOOLS, *more], **{"contracts": travel.CONTRACTS, **options})


def call_once(tools, name, arguments):
    with tools.task() as task:
        return task.finish(task.call_tools([(name, arguments, "call_1")])[0])


class Guest(BaseModel):
    name: str
    born: datetime.date


# Arguments and results


@pytest.mark.parametrize(
    ("name", "arguments", "reason"),
    [
        ("book_flight", '{"city": ', "not valid JSON"),
        ("book_flight", '{"city": NaN}', "not valid JSON"),
        ("book_flight", "[" * 100_000, "not valid JSON"),
        ("book_flight", '["Rome"]', "must be a JSON object"),
        ("book_flight", "null", "must be a JSON object"),
        ("book_flight", "", "city is missing"),
        ("book_hotel", {"city": None}, "city: Input should be a valid string"),
        ("write_itinerary", {"text": "x", "path": "y"}, "path is not one of its parameters (text)"),
        ("book_boat", {}, "The tools are search, book_flight"),
        (None, {}, "no such tool"),
        ("x" * 2_000_000, {}, "xxx was not run"),
        ("book_flight", f'{{"city": [{"1," * 5_000_000}1]}}', "and the limit is"),
    ],
    ids=range(12),
)
def test_an_invalid_call_is_answered_and_is_no_failure(backend, world, name, arguments, reason):
    with travel_tools().task() as task:
        (result,) = task.call_tools([(name, arguments, "call_1")])
        task.call_tools([FLIGHT])
        task.finish("Booked.")
    assert (result.id, result.is_error) == ("call_1", True)
    assert reason in result.text
    assert len(result.text) < 1_000
    backend.settle()
    assert world.booked() == world.requests() == ["flight Rome"]
    assert backend.incidents() == []


@pytest.mark.parametrize("nothing", ["", None, "{}", {}])
def test_a_tool_without_parameters_takes_every_form_of_no_arguments(nothing):
    assert call_once(protect({"ping": lambda: "pong"}), "ping", nothing).text == "pong"


def test_arguments_are_converted_where_the_annotation_is_known():
    def register(prefix, guest: "Guest", nights: int, note: str = None, desk: "Unknown" = 0, **rest):  # noqa: F821, RUF013
        return [prefix, guest.born.year, nights + 1, note, desk, rest]

    arguments = {"guest": {"name": "Ann", "born": "1990-01-02"}, "nights": "2", "note": None, "desk": "3", "bed": 1}
    result = call_once(protect({"register": functools.partial(register, "Ms")}), "register", arguments)
    assert result.value == ["Ms", 1990, 3, None, "3", {"bed": 1}]


def test_a_type_that_pydantic_cannot_complete_does_not_make_its_tool_unusable():
    @dataclasses.dataclass
    class Order:
        item: "Unknown"  # noqa: F821

    def order(order: Order):
        return order

    assert call_once(protect([order]), "order", {"order": {"item": 1}}).text == '{"item": 1}'


def test_a_tool_cannot_change_the_arguments_in_the_messages():
    arguments = {"items": ["a", "b"]}
    assert call_once(protect({"take": lambda items: items.pop()}), "take", arguments).text == "b"
    assert arguments == {"items": ["a", "b"]}


def test_the_model_need_not_give_the_idempotency_key():
    keys = []

    def by_name(amount: int, key: str):
        keys.append(key)

    @irreversible("pay.decorated")
    def decorated(amount: int, *, key: str = KEY):
        keys.append(key)

    tools = protect([by_name, decorated], contracts=[contract("by_name", effect="irreversible", key_argument="key")])
    assert not any(call_once(tools, name, {"amount": 1}).is_error for name in ("by_name", "decorated"))
    assert len(set(keys)) == 2
    assert all(isinstance(key, str) for key in keys)


@pytest.mark.parametrize(
    ("value", "text", "is_error"),
    [
        ("007", "007", False),
        (None, "null", False),
        ({"city": "Zürich", "price": Decimal("1.50")}, '{"city": "Zürich", "price": "1.50"}', False),
        (Guest(name="Ann", born="1990-01-02"), '{"name": "Ann", "born": "1990-01-02"}', False),
        (b"\xff", "b'\\xff'", False),
        ({"error": "busy"}, '{"error": "busy"}', True),
        ('{"ok": false}', '{"ok": false}', True),
        (TimeoutError(), "Error: TimeoutError", True),
    ],
    ids=range(8),
)
def test_any_result_becomes_text(value, text, is_error):
    result = call_once(protect({"read": lambda: value}, unclassified="allow"), "read", {})
    assert (result.text, result.is_error) == (text, is_error)


def test_an_undo_finds_its_id_in_a_result_that_is_json_text(world):
    tools = protect({"book_flight": lambda city: json.dumps(travel.book_flight(city))}, contracts=travel.CONTRACTS)
    with pytest.raises(RolledBack), tools.task() as task:
        first, again = task.call_tools([FLIGHT]) + task.call_tools([FLIGHT])
    assert again.text.endswith(f"The earlier result:\n{first.text}")
    assert (world.booked(), world.cancelled()) == ([], ["flight Rome"])


# The order of calls, and their ids


def test_calls_run_in_order_unless_they_are_parallel():
    events, barrier = [], threading.Barrier(2)

    async def step(number: int):
        events.append(number)
        await asyncio.sleep(0)
        events.append(number)

    tools = protect({"step": step, "meet": lambda: barrier.wait(30)})

    async def run():
        async with tools.task() as task:
            task.finish(await task.call_tools_async([("step", {"number": n}, f"call_{n}") for n in (1, 2)]))

    asyncio.run(run())
    assert events == [1, 1, 2, 2]
    with tools.task() as task:
        met = task.finish(task.call_tools([("meet", {}, "call_1"), ("meet", {}, "call_2")], parallel=True))
    assert {result.value for result in met} == {0, 1}


@pytest.mark.parametrize("id", ["call_0", "", None])
def test_calls_of_one_response_that_share_an_id_are_all_made(world, id):
    with travel_tools().task() as task:
        results = task.finish(task.call_tools([(*POSTCARD[:2], id)] * 2))
    assert [result.id for result in results] == [id, id]
    assert world.booked() == ["postcard Rome"] * 2


def test_a_reused_id_is_a_new_call_in_each_response_and_after_a_pause(world):
    with travel_tools().task() as task:
        task.call_tools([POSTCARD])
        task.call_tools([POSTCARD])
        task.pause()
    with travel_tools().task(resume=task.state) as task:
        task.finish(task.call_tools([POSTCARD]))
    assert world.booked() == ["postcard Rome"] * 3


def test_a_response_that_is_resumed_from_an_older_state_does_not_repeat_its_calls(world):
    with travel_tools().task() as task:
        task.call_tools([FLIGHT])
        stored = task.state
        before = task.call_tools([POSTCARD])
        task.pause()
    with travel_tools().task(resume=stored) as task:
        assert task.finish(task.call_tools([POSTCARD])) == before
    assert world.booked() == ["flight Rome", "postcard Rome"]


def test_another_call_with_a_used_id_is_not_answered_from_the_record(world):
    with travel_tools().task() as task:
        stored = task.state
        task.call_tools([POSTCARD, FLIGHT])
        task.pause()
    with travel_tools().task(resume=stored) as task:
        task.finish(task.call_tools([(name, {"city": "Oslo"}, id) for name, _, id in (POSTCARD, FLIGHT)]))
    assert world.booked() == ["flight Oslo", "flight Rome", "postcard Oslo", "postcard Rome"]


PAUSING = """
with tools.task(thread="trip") as task:
    task.call_tools([("book_flight", '{"city": "Rome"}', "call_1")])
    task.pause("approval")
print(task.state)
"""
RESUMING = """
with contextlib.suppress(RolledBack), tools.task(resume=sys.argv[1]) as task:
    task.call_tools([("book_flight", '{"city": "Rome"}', "call_2"), ("book_car", '{"company": "Full"}', "call_3")])
    task.finish("Sorry.")
with tools.task(previous=task.state) as task:
    print(task.finish(task.note))
"""


@pytest.mark.kafka
def test_another_process_resumes_a_pause_and_undoes_the_calls_before_it(deployment, monkeypatch):
    monkeypatch.setenv(VARIABLE, str(deployment.folder))
    world = World()
    world.reset()
    head = (
        "import contextlib, sys; from tests.frameworks import travel; from amends.integrations import RolledBack\n"
        "from amends.integrations.tool_loop import protect\n"
        "tools = protect(travel.TOOLS, contracts=travel.CONTRACTS, report_within='90s')"
    )

    def run(program, *arguments):
        command = [sys.executable, "-c", head + program, *arguments]
        return subprocess.check_output(command, cwd=ROOT, env=deployment.environment, text=True, timeout=200).strip()

    state = run(PAUSING)
    assert world.booked() == ["flight Rome"]
    assert "book_flight" in run(RESUMING, state)
    assert (world.booked(), world.cancelled()) == ([], ["flight Rome"])
    assert world.requests() == ["car Full", "flight Rome"]


def test_a_pending_operator_approval_pauses_the_task_until_it_is_resumed(backend, world):
    @irreversible("travel.pay", approval="24h")
    def pay(amount: int):
        return world.book(f"payment {amount}")

    calls = [POSTCARD, ("pay", {"amount": 5}, "call_1")]
    with pytest.raises(NotApproved), travel_tools(pay).task() as task:
        task.call_tools(calls)
    backend.advance("10m")
    assert (task.run.paused, world.booked()) == (True, ["postcard Rome"])
    backend.decide(backend.incidents()[0], "approve")
    with travel_tools(pay).task(resume=task.state) as task:
        task.finish(task.call_tools(calls))
    assert world.booked() == ["payment 5", "postcard Rome"]


# The end of a task


def test_calls_after_finish_need_another_finish(world):
    with pytest.raises(RolledBack, match="finish"), travel_tools().task() as task:  # noqa: PT012
        task.finish("One moment.")
        task.call_tools([FLIGHT])
    assert world.cancelled() == ["flight Rome"]


def test_the_application_can_call_a_declared_tool_within_the_task(world):
    with pytest.raises(RolledBack), travel_tools().task() as task, task.run.active():
        travel.book_hotel("Rome")
    assert world.cancelled() == ["hotel Rome"]


def test_the_loop_can_give_its_own_reason_for_giving_up():
    with pytest.raises(RolledBack, match="the budget is spent"), travel_tools().task() as task:
        task.run.give_up("the budget is spent")


def test_a_generator_that_is_closed_at_its_final_answer_keeps_the_work(backend, world):
    def answer():
        with travel_tools().task() as task:
            task.call_tools([FLIGHT])
            yield task.finish("Booked.")

    stream = answer()
    next(stream)
    stream.close()
    backend.advance("2m")
    assert world.booked() == ["flight Rome"]


def test_a_finished_task_cannot_be_resumed_to_repeat_its_calls(world):
    with travel_tools().task() as task:
        task.pause()
    state = task.state
    with travel_tools().task(resume=state) as task:
        task.finish(task.call_tools([FLIGHT]))
    with pytest.raises(AmendsError), travel_tools().task(resume=state) as task:
        task.finish(task.call_tools([FLIGHT]))
    assert world.booked() == world.requests() == ["flight Rome"]


@pytest.mark.parametrize("thread", [None, "", "a-1/b\nü"])
def test_the_state_carries_the_thread_to_the_next_task(thread):
    tools = travel_tools()
    with pytest.raises(RolledBack), tools.task(thread=thread) as first:
        first.call_tools([FLIGHT])
    with tools.task(previous=first.state) as second:
        assert "book_flight" in second.finish(second.note)
    with tools.task(previous=second.state, thread=thread) as third:
        assert third.finish(third.note) == ""
    assert third.run.workflow_id.rpartition("/")[0] == (thread or "")


# Misuse


def generating():
    yield


@pytest.mark.parametrize(
    ("tools", "message"),
    [
        (travel.search, "a list of functions"),
        ([{"type": "function"}], "each tool's function"),
        ([functools.partial(travel.search)], "has no name"),
        ([travel.search, travel.search], "Two tools are named search"),
        ([generating], "is a generator"),
        ({"echo": lambda text, /: text}, "only by position"),
    ],
    ids=range(6),
)
def test_tools_that_cannot_be_called_by_name_are_refused(tools, message):
    with pytest.raises((TypeError, ValueError), match=message):
        protect(tools)


def test_a_state_that_does_not_fit_is_refused():
    tools = travel_tools()
    state = tools.task(thread="ann").state
    for arguments, message in [
        ({"resume": "ann/1"}, "must be the `state`"),
        ({"previous": state, "thread": "bob"}, "thread 'ann'"),
        ({"previous": state, "resume": state}, "not both"),
    ]:
        with pytest.raises(ValueError, match=message):
            tools.task(**arguments)


def test_a_task_works_only_inside_its_one_block(world):
    task = travel_tools().task()
    with pytest.raises(NotProtected):
        _ = task.note
    with task:
        task.finish("Nothing to do.")
    for use in (lambda: task.call_tools([FLIGHT]), task.pause, task.__enter__):
        with pytest.raises(NotProtected):
            use()
    assert world.requests() == []


@pytest.mark.parametrize("calls", [FLIGHT, [FLIGHT, {"name": "a", "input": {}, "id": "b"}], [("id", "name", {})]])
def test_calls_in_another_form_are_refused_before_any_runs(world, calls):
    with pytest.raises(TypeError, match=r"\(name, arguments, id\)"), travel_tools().task() as task:
        task.call_tools(calls)
    assert world.requests() == []


def test_an_async_tool_in_a_running_event_loop_needs_the_async_method(world):
    async def run():
        async with travel_tools().task() as task:
            task.call_tools([FLIGHT, ("book_tour", {"city": "Rome"}, "call_1")])

    with pytest.raises(TypeError, match="call_tools_async"):
        asyncio.run(run())
    assert world.requests() == []


def test_no_sdk_is_imported():
    program = "import sys, amends.integrations.tool_loop; sys.exit(bool({'openai', 'anthropic'} & set(sys.modules)))"
    assert subprocess.run([sys.executable, "-c", program], check=False).returncode == 0


# Adding a framework


class AcmeAgent:
    """The imaginary framework of the guide. It makes the calls `requests`, and stops after `steps` of them."""

    tools = tuple(SimpleNamespace(name=each.__name__, function=each) for each in travel.TOOLS)

    def add_hooks(self, around_tool, around_run):
        self.around_tool, self.around_run = around_tool, around_run

    def run(self, *cities, steps=9):
        requests = [
            SimpleNamespace(name="book_flight", arguments={"city": city}, id=f"call_{n}", response_id=str(n))
            for n, city in enumerate(cities[:steps])
        ]

        def invoke():
            for request in requests:
                self.around_tool(request, lambda arguments: travel.book_flight(**arguments))
            return SimpleNamespace(tool_calls=requests, reached_limit=len(cities) > steps)

        return self.around_run(invoke)


def test_the_guides_adapter_protects_a_framework(world, monkeypatch):
    section = (ROOT / "docs/internals/adding-a-framework.md").read_text()
    monkeypatch.setitem(sys.modules, "acme", SimpleNamespace(BadArguments=KeyError))
    names = {}
    exec(re.search(r"```python framework\n(.*?)```", section, re.DOTALL)[1], names)
    agent = names["protect"](AcmeAgent(), contracts=travel.CONTRACTS)
    agent.run("Oslo", "Oslo")
    with pytest.raises(RolledBack, match="step limit"):
        agent.run("Rome", "Bern", steps=1)
    assert (world.booked(), world.cancelled()) == (["flight Oslo"], ["flight Rome"])
    agent.around_tool = lambda request, call_tool: call_tool(request.arguments)
    with pytest.raises(NotProtected):
        agent.run("Kyiv")

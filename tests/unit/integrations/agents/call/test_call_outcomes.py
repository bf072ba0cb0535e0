"""Corner cases of error texts, interrupts and wrappers, which do not depend on the framework."""

import contextlib

import pytest
from tests.support.fake_framework import Agent, Ask, InterruptError

from amends.integrations import RolledBack
from amends.producers import ProducerSettings
from amends.testing import AgentKilled, Sandbox
from amends.tools import KEY, Absent, NotApproved, OutsideWorkflow, Present, Step, compensable, contract, irreversible
from amends.tools.runner import current_step

TASK = {"thread": "t", "task": "1"}


class Rooms:
    """A service that books rooms, at most once for each key, and answers with each of `errors` first."""

    def __init__(self):
        self.booked, self.by_key, self.errors, self.is_approved = [], {}, [], False

    def book(self, key=None):
        if self.errors:
            return self.errors.pop(0)
        if key is None or key not in self.by_key:
            self.by_key[key] = f"room-{len(self.by_key)}-{len(self.booked)}"
            self.booked.append(self.by_key[key])
        return {"id": self.by_key[key]}

    def ask(self, value=None):
        if not self.is_approved:
            raise InterruptError
        return value

    def declare(self, function, *, has_probe=False, **options):
        tool = compensable("rooms.book", **options)(function)

        @tool.undo(arguments={"booking": "output.id"})
        def cancel(booking: str):
            self.booked.remove(booking)

        def find(step: Step):
            return Present({"id": self.booked[0]}) if self.booked else Absent()

        if has_probe:
            tool.probe(find)
        return tool


@pytest.fixture
def rooms():
    return Rooms()


@pytest.fixture(autouse=True)
def box():
    with Sandbox() as sandbox:
        yield sandbox


def kinds(box):
    box.advance("10m")
    return [incident.kind for incident in box.incidents()]


def pause(agent, *asks):
    with pytest.raises(InterruptError):
        agent.invoke(*asks, **TASK)


def crash():
    raise ZeroDivisionError


# --- error texts ----------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("ids", [("1", "2"), (None, None)])
def test_a_decorated_tool_is_retried_by_the_model_after_an_error_text(box, rooms, ids):
    def book():
        return rooms.book()

    rooms.errors = ["Error: busy"]
    agent = Agent(rooms.declare(book))
    agent.invoke(*(Ask("book", id=id) for id in ids), **TASK)
    assert (agent.messages[0].content, len(rooms.booked), box.phase("t/1")) == ("Error: busy", 1, "SUCCEEDED")


@pytest.mark.parametrize("is_declared", [True, False])
@pytest.mark.parametrize(
    ("declared", "options", "asks"),
    [
        ({}, {"retries": 2}, [Ask("book")]),
        ({}, {}, [Ask("book", id="1"), Ask("book", id="1")]),
        ({}, {}, [Ask("book", turn="1"), Ask("book", turn="1")]),
        ({"duplicates": "refuse"}, {}, [Ask("book"), Ask("book")]),
    ],
)
def test_only_a_model_that_has_read_an_error_text_may_retry_it(rooms, declared, options, asks, is_declared):
    def book():
        return rooms.book()

    rooms.errors = ["Error: timeout"]
    tool = rooms.declare(book, **({"error_text": "Error"} if is_declared else {}), **declared)
    has_failure = is_declared or len(asks) > 1  # a result's wording fails no task, but a refused repeat does
    with pytest.raises(RolledBack) if has_failure else contextlib.nullcontext():
        Agent(tool, **options).invoke(*asks)
    assert rooms.by_key == {}


def test_an_error_text_before_a_pause_still_fails_the_run(rooms):
    def book():
        return rooms.book()

    rooms.errors, tool = ["Error: busy"], rooms.declare(book, error_text="Error")
    pause(Agent(tool), Ask("book"), rooms.ask)
    with pytest.raises(RolledBack, match="Error: busy"):
        Agent(tool).invoke(**TASK, resuming=True)


@pytest.mark.parametrize("has_probe", [False, True])
def test_a_result_that_merely_reads_like_an_error_before_a_pause_is_left_to_its_probe(box, rooms, has_probe):
    def book():
        return rooms.book()

    rooms.errors, tool = ["Error: busy"], rooms.declare(book, has_probe=has_probe)
    pause(Agent(tool), Ask("book"), rooms.ask)
    with pytest.raises(RolledBack, match="Error: busy") if has_probe else contextlib.nullcontext():
        Agent(tool).invoke(**TASK, resuming=True)
    assert (kinds(box), rooms.booked) == ([] if has_probe else ["abandoned_call"], [])


@pytest.mark.parametrize("options", [None, {"effect": "read_only"}, {"effect": "irreversible", "error_text": False}])
def test_an_error_text_is_a_result_without_declared_effects_or_without_the_rule(box, options):
    def log():
        return "Error: disk full"

    Agent(log, contracts=[] if options is None else [contract("log", **options)]).invoke(Ask("log"), **TASK)
    assert (box.phase("t/1"), kinds(box)) == ("SUCCEEDED", [])


# --- interrupts -----------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("fails", [False, True])
def test_a_tool_with_a_key_has_one_effect_across_its_interrupt(box, rooms, fails):
    def book(key: str = KEY):
        return rooms.ask(rooms.book(key))

    agent = Agent(rooms.declare(book))
    pause(agent, Ask("book", id="1"))
    rooms.is_approved = True
    with contextlib.suppress(ZeroDivisionError):
        agent.invoke(Ask("book", id="1"), *[crash] * fails, **TASK, resuming=True)
    assert (kinds(box), len(rooms.by_key), len(rooms.booked)) == ([], 1, 0 if fails else 1)


@pytest.mark.parametrize("acts_first", [False, True])
def test_a_rollback_after_a_resume_undoes_each_effect_once(box, rooms, acts_first):
    def book():
        return rooms.ask(rooms.book()) if acts_first else rooms.ask() or rooms.book()

    agent = Agent(rooms.declare(book, has_probe=True))
    pause(agent, Ask("book", id="1"))
    rooms.is_approved = True
    with pytest.raises(ZeroDivisionError):
        agent.invoke(Ask("book", id="1"), crash, **TASK, resuming=True)
    assert (kinds(box), rooms.booked) == ([], [])


def test_an_operators_rollback_of_a_success_still_covers_the_interrupted_call(box, rooms):
    def book():
        return rooms.ask(rooms.book())

    agent = Agent(rooms.declare(book))
    pause(agent, Ask("book", id="1"))
    rooms.is_approved = True
    agent.invoke(Ask("book", id="1"), **TASK, resuming=True)
    assert (box.phase("t/1"), kinds(box)) == ("SUCCEEDED", [])
    box.roll_back("t/1")
    assert (kinds(box), len(rooms.booked)) == (["unknown"], 1)


@pytest.mark.parametrize("has_key", [False, True])
def test_a_tool_that_needs_an_approval_can_also_interrupt(box, rooms, has_key):
    def with_key(key: str = KEY):
        return rooms.ask() or rooms.book(key)

    def without_key():
        return rooms.ask() or rooms.book()

    agent = Agent(tool := rooms.declare(with_key if has_key else without_key, approval="24h"))
    for number in range(5):
        try:
            agent.invoke(Ask(tool.__name__, id="1"), **TASK, resuming=number > 0)
            break
        except NotApproved:
            box.decide(box.incidents()[0], "approve")
        except InterruptError:
            rooms.is_approved = True
    assert (box.phase("t/1"), kinds(box), len(rooms.booked)) == ("SUCCEEDED", [], 1)


# --- wrappers -------------------------------------------------------------------------------------------------------


def test_a_finished_wrapper_is_not_run_again_on_resume(box, rooms):
    fees, book = [], rooms.declare(lambda: rooms.book())

    def check_in():
        fees.append(book())
        return "done"

    pause(Agent(check_in), Ask("check_in", id="1"), rooms.ask)
    agent = Agent(check_in)
    agent.invoke(Ask("check_in", id="1"), **TASK, resuming=True)
    assert (agent.messages[0].content, len(fees), len(rooms.booked), kinds(box)) == ("done", 1, 1, [])


def test_a_wrapper_continues_after_the_approval_of_its_call(box):
    wired = []
    wire = irreversible("bank.wire", approval="24h")(lambda: wired.append(1))

    def pay():
        wire()

    with pytest.raises(NotApproved):
        Agent(pay).invoke(Ask("pay", id="1"), **TASK)
    box.decide(box.incidents()[0], "approve")
    Agent(pay).invoke(Ask("pay", id="1"), **TASK, resuming=True)
    assert (wired, box.phase("t/1"), kinds(box)) == ([1], "SUCCEEDED", [])


@pytest.mark.parametrize(("mode", "bookings"), [("enforce", 0), ("observe", 1), ("off", 1)])
def test_a_wrapper_without_a_contract_is_blocked_if_enforced(rooms, caplog, mode, bookings):
    book = rooms.declare(lambda: rooms.book())

    def check_in():
        return book()

    agent = Agent(check_in, unclassified="block")
    with Sandbox(settings=ProducerSettings(mode=mode)):
        agent.invoke(Ask("check_in"))
    assert (len(rooms.booked), "is blocked" in str(agent.messages[0].content)) == (bookings, not bookings)
    assert "check_in. Their calls are blocked" in caplog.text


def test_a_wrapper_is_recorded_before_it_runs(box, rooms):
    book = rooms.declare(lambda: rooms.book(), has_probe=True)

    def check_in():
        return book()

    box.kill_in(book, after_effect=True)
    with pytest.raises(AgentKilled):
        Agent(check_in).invoke(Ask("check_in"))
    box.advance("10m")
    assert (rooms.booked, [incident.tool_name for incident in box.incidents()]) == ([], ["check_in"])


def test_a_wrappers_body_is_outside_its_step_so_that_its_requests_are_intercepted(rooms):
    book, steps = rooms.declare(lambda: rooms.book()), []

    def check_in():
        with contextlib.suppress(OutsideWorkflow):
            steps.append(current_step())
        return book()

    Agent(check_in).invoke(Ask("check_in"))
    assert (steps, len(rooms.booked)) == ([], 1)


@pytest.mark.parametrize("contracts", [[], [{"tools": {"check_in": {"effect": "none"}}}]])
def test_options_that_name_a_wrapper_apply_to_its_calls(box, rooms, contracts):
    book = rooms.declare(lambda: rooms.book(), refusal_text="Busy")

    def check_in():
        return {"booking": book()}

    rooms.errors = ["Busy"]
    Agent(check_in, retries={"check_in": 1}, retry_delay="1ms", contracts=contracts).invoke(Ask("check_in"), **TASK)
    assert (len(rooms.booked), box.phase("t/1"), kinds(box)) == (1, "SUCCEEDED", [])

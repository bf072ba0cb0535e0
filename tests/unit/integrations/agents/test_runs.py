import asyncio
import contextvars
import functools
import logging
import threading

import pytest
from tests.support.fake_framework import Agent, Ask, InterruptError

from amends.integrations import NotProtected, RolledBack
from amends.producers import Failed, ProducerSettings, Succeeded
from amends.schemas.facts import StepEvent, StepStatus
from amends.testing import AgentKilled, Sandbox
from amends.tools import LedgerUnavailable, NotApproved, Step, compensable, contract, irreversible, read_only
from amends.tools.answers import Absent, Present


class FullError(Exception):
    pass


class World:
    """Bookings, and tools that make them. The place "full" is always refused, and `outages` refuses the next calls."""

    def __init__(self):
        self.booked, self.asked, self.outages = [], [], 0
        self.flight, self.car, self.taxi = (self._declare(kind) for kind in ("flight", "car", "taxi"))

    def book(self, kind, place):
        self.asked.append(f"{kind} {place}")
        if kind == "car" and (place == "full" or self.outages):
            self.outages = max(0, self.outages - 1)
            raise FullError("no cars left")
        self.booked.append(f"{kind} {place}")
        return self.booked[-1]

    def _declare(self, kind):
        def function(place: str) -> str:
            return self.book(kind, place)

        function.__name__ = kind
        tool = compensable(f"travel.{kind}", refused_by=(FullError,))(function)

        @tool.undo(arguments={"booking": "output"}, idempotency="natural", commutes=True)
        def cancel(booking: str) -> None:
            self.booked.remove(booking)

        @tool.probe
        def find(step: Step):
            place = step.input["place"]
            return Present(f"{kind} {place}") if f"{kind} {place}" in self.booked else Absent()

        return tool

    def agent(self, *more, **options):
        return Agent(self.flight, self.car, self.taxi, *more, **options)


@pytest.fixture
def world():
    return World()


@pytest.fixture(autouse=True)
def box():
    with Sandbox() as sandbox:
        yield sandbox


@pytest.fixture(params=["sync", "async"])
def invoke(request):
    if request.param == "sync":
        return lambda agent, *asks, **ids: agent.invoke(*asks, **ids)
    return lambda agent, *asks, **ids: asyncio.run(agent.ainvoke(*asks, **ids))


def ask(name, place="Rome", **more):
    return Ask(name, {"place": place}, **more)


def interrupt():
    raise InterruptError


def started(box):
    steps = (each for each in box.events() if isinstance(each, StepEvent) and each.status is StepStatus.STARTED)
    return [(each.tool_name, each.call_id) for each in steps]


# --- the end of a run -----------------------------------------------------------------------------------------------


def test_a_swallowed_failure_rolls_back_and_raises_with_the_report(world, invoke):
    agent = world.agent()
    with pytest.raises(RolledBack, match=r"travel.car failed \(no cars left\)") as caught:
        invoke(agent, ask("flight"), ask("car", "full"))
    assert world.booked == []
    assert "travel.flight" in str(caught.value.report)
    assert caught.value.result[-1] == "done"
    assert isinstance(agent.protection.last_run.outcome, Failed)


def test_a_rollback_can_return_the_result(world, invoke):
    ended = []
    result = invoke(world.agent(on_rollback="return", on_end=ended.append), ask("flight"), ask("car", "full"))
    assert (result[-1], world.booked) == ("done", [])
    assert "travel.flight" in str(ended[0].report)


def test_an_exception_propagates_and_rolls_back(world, invoke):
    with pytest.raises(ZeroDivisionError) as caught:
        invoke(world.agent(), ask("flight"), lambda: 1 / 0)
    assert world.booked == []
    assert "travel.flight" in caught.value.__notes__[0]


@pytest.mark.parametrize(
    ("options", "asks", "booked"),
    [
        ({}, [ask("car", "full"), ask("car")], ["car Rome"]),
        ({}, [ask("car", "full", turn="1"), ask("car", turn="1")], []),
        ({}, [ask("flight"), Ask("car", {"wrong": 1})], []),
        ({}, [Ask("car", {"wrong": 1}), ask("flight")], ["flight Rome"]),
        ({}, [Ask("car", {"wrong": 1}, turn="1"), ask("flight", turn="1")], []),
        ({"optional": ["car"]}, [ask("flight"), Ask("car", {"wrong": 1})], ["flight Rome"]),
        ({"optional": ["car"]}, [ask("flight"), ask("car", "full")], ["flight Rome"]),
        ({"requires": ["car"]}, [ask("flight")], []),
        ({"requires": ["car"]}, [ask("car")], ["car Rome"]),
        ({"succeeded": lambda ending: True}, [ask("flight"), ask("car", "full")], ["flight Rome"]),
        ({"succeeded": lambda ending: ending.result[-1] != "done"}, [ask("flight")], []),
        (
            {"alternatives": {"car": ["taxi"]}, "try_alternatives": False},
            [ask("car", "full"), ask("taxi")],
            ["taxi Rome"],
        ),
    ],
)
def test_the_rule_decides_what_stays(world, options, asks, booked):
    world.agent(on_rollback="return", **options).invoke(*asks)
    assert world.booked == booked


def test_an_abandoned_call_that_took_effect_is_undone_alone(world, box, invoke):
    box.lose_answer(world.car)
    invoke(world.agent(), ask("flight"), ask("car", "Rome"), ask("car", "Pisa"))
    assert world.booked == ["flight Rome", "car Pisa"]


def test_a_timeout_that_is_not_recovered_fails_the_run_even_if_it_took_effect(world, box):
    box.lose_answer(world.car)
    with pytest.raises(RolledBack):
        world.agent().invoke(ask("flight"), ask("car"))
    assert world.booked == []


def test_a_step_is_abandoned_if_its_tool_fails_afterwards(world):
    car = world.car

    def rent(place):
        booking = car(place)
        if place == "Rome":
            raise KeyError("price")
        return booking

    Agent(rent).invoke(ask("rent", "Rome"), ask("rent", "Pisa"))
    assert world.booked == ["car Pisa"]


def test_a_step_whose_tool_failed_afterwards_is_still_abandoned_after_a_pause(world):
    def rent(place):
        world.car(place)
        raise KeyError("price")

    pause(world.agent(rent), ask("rent", "Rome"))
    world.agent(rent).invoke(ask("car", "Pisa"), thread="t", task="1", resuming=True)
    assert world.booked == ["car Pisa"]


def test_a_step_that_outlives_the_timeout_of_its_framework_is_abandoned(world):
    entered, release = threading.Event(), threading.Event()
    book = world.book

    def slow(kind, place):
        entered.set()
        assert place == "Pisa" or release.wait(30)
        return book(kind, place)

    world.book, threads = slow, []

    def rent(place):
        threads.append(threading.Thread(target=contextvars.copy_context().run, args=(world.car, place)))
        threads[0].start()
        assert entered.wait(30)
        raise TimeoutError

    world.agent(rent).invoke(ask("rent", "Rome"), ask("car", "Pisa"), release.set, lambda: threads[0].join())
    assert world.booked == ["car Pisa"]


def test_a_rollback_by_an_operator_stops_the_run(world, box, invoke):
    with pytest.raises(RolledBack):
        invoke(world.agent(), ask("flight"), lambda: box.roll_back("w"), ask("car"), workflow_id="w")
    assert (world.asked, world.booked) == (["flight Rome"], [])


def test_a_rollback_after_the_last_call_raises(world, box, invoke):
    with pytest.raises(RolledBack, match=r"travel\.flight"):
        invoke(world.agent(), ask("flight"), lambda: box.roll_back("w"), workflow_id="w")


# --- recording ------------------------------------------------------------------------------------------------------


def test_a_declared_tool_is_recorded_once_wherever_it_lies(world, box, invoke):
    @functools.wraps(world.car)
    def wrapped(**arguments):
        return world.car(**arguments)

    def ride(place):
        return f"Booked {world.taxi(place)}"

    agent = Agent(world.flight, wrapped, ride, contracts=[contract("ride", effect="none")])
    invoke(agent, *(ask(name, id=name + again) for again in ("", "2") for name in ("flight", "car", "ride")))
    assert started(box) == [("travel.flight", "flight"), ("travel.car", "car"), ("travel.taxi", "ride")]
    assert world.booked == ["flight Rome", "car Rome", "taxi Rome"]
    repeats = [each.content.partition("The earlier result:\n")[2] for each in agent.messages[3:]]
    assert repeats == [each.content for each in agent.messages[:3]]


def test_a_write_is_made_again_after_another_write(invoke):
    writes = []

    def write(place):
        writes.append(place)

    declared = contract("write", effect="reversible")

    @declared.capture
    def read():
        return writes[-1:]

    @declared.restore(arguments={"before": "captured"})
    def put(before):
        writes.extend(before)

    asks = [ask("write", place, id=id) for place, id in ("A1", "A2", "B3", "A1", "A4", "A4", "A5", "B6")]
    invoke(Agent(write, contracts=[declared]), *asks)
    assert writes == ["A", "B", "A", "B"]


@pytest.mark.parametrize(
    ("value", "booked"),
    [({"error": "full"}, []), ({"success": False}, []), ({"ok": False}, []), ({"error": None}, ["flight Rome"])],
)
@pytest.mark.parametrize("is_decorated", [True, False])
def test_a_value_that_reports_an_error_is_a_failure(world, value, booked, is_decorated):
    def mail(place):
        return value

    tool = irreversible("mail")(mail) if is_decorated else mail
    contracts = [] if is_decorated else [contract("mail", effect="irreversible")]
    world.agent(tool, contracts=contracts, on_rollback="return").invoke(ask("flight"), ask("mail"))
    assert world.booked == booked


def test_a_reported_error_is_not_answered_from_the_record(invoke):
    replies = [{"error": "busy"}, {"id": 1}]

    @irreversible("mail", idempotency="natural", duplicates="result")
    def mail(place):
        return replies.pop(0)

    agent = Agent(mail)
    invoke(agent, ask("mail"), ask("mail"))
    assert [each.content for each in agent.messages] == [{"error": "busy"}, {"id": 1}]


def test_a_body_may_make_the_same_call_twice(world):
    def two_cars(place):
        return [world.car(place), world.car(place)]

    Agent(two_cars).invoke(ask("two_cars", id="1"), ask("two_cars", id="1"))
    assert world.booked == ["car Rome", "car Rome"]


def test_a_tool_that_did_not_delegate_after_all_is_recorded(world, box):
    def maybe(place):
        return world.car(place) if place == "Pisa" else "did something else"

    Agent(maybe).invoke(ask("maybe", id="1"))
    assert [name for name, _ in started(box)] == ["maybe"]


def test_a_contract_by_name_gets_its_key_and_its_undo(world, invoke):
    keys = []

    def hotel(place, request_id=""):
        keys.append(request_id)
        return {"id": world.book("hotel", place)}

    declared = contract("hotel", effect="compensable", key_argument="request_id")

    @declared.undo(arguments={"booking": "output.id"}, idempotency="natural", commutes=True)
    def cancel(booking):
        world.booked.remove(booking)

    agent = world.agent(hotel, contracts=[declared])
    with pytest.raises(RolledBack):
        invoke(agent, ask("hotel"), ask("hotel"), ask("car", "full"))
    assert agent.messages[1].content.endswith('The earlier result:\n{"id": "hotel Rome"}')
    assert [bool(key) for key in keys] == [True]
    assert world.booked == []


def test_without_a_contract_only_the_same_id_is_a_repeat(box, invoke, caplog):
    notes = []

    def note(place):
        notes.append(place)
        return len(notes)

    with caplog.at_level(logging.WARNING):
        agent = Agent(note)
    invoke(agent, ask("note", id="a"), ask("note", id="a"), ask("note", id="b"))
    assert "no contract: note" in caplog.text
    assert (notes, started(box)) == (["Rome", "Rome"], [("note", "a"), ("note", "b")])


def test_a_failure_of_a_tool_without_a_contract_does_not_count(world, invoke):
    def search(place):
        raise LookupError("nothing found")

    agent = world.agent(search)
    invoke(agent, ask("search"), ask("flight"))
    assert agent.messages[0].content == "nothing found"
    assert (agent.protection.last_run.outcome, world.booked) == (Succeeded(), ["flight Rome"])


@pytest.mark.parametrize(("policy", "ran"), [("block", []), ("allow", ["Rome"])])
def test_a_tool_without_a_contract_can_be_blocked_or_allowed(box, policy, ran):
    notes = []

    def note(place):
        notes.append(place)

    agent = Agent(note, unclassified=policy)
    agent.invoke(ask("note"))
    assert (notes, started(box), agent.messages[0].is_error) == (ran, [], not ran)


def test_a_ledger_failure_stops_the_run_although_the_framework_swallows_it(world, box, invoke):
    outage = box.ledger_down()
    with pytest.raises(LedgerUnavailable):
        invoke(
            world.agent(),
            ask("flight"),
            outage.__enter__,
            ask("car"),
            lambda: outage.__exit__(None, None, None),
            ask("taxi"),
        )
    box.settle()
    assert (world.asked, world.booked) == (["flight Rome"], [])


def test_a_call_that_bypassed_the_hook_is_an_error(world):
    agent = world.agent()
    with pytest.raises(NotProtected, match="ran hidden without"):
        agent.invoke(ask("flight"), lambda: agent.protection.current().saw("x", "hidden"))
    assert world.booked == []
    with pytest.raises(NotProtected):
        agent.protection.current()


@pytest.mark.parametrize("mode", ["observe", "off"])
def test_nothing_is_blocked_or_undone_unless_enforced(world, mode, invoke):
    def note(place):
        return "noted"

    agent = world.agent(note, unclassified="block", retries=1)
    with Sandbox(settings=ProducerSettings(mode=mode)):
        invoke(agent, ask("flight"), ask("note"), ask("car", "full"), thread="t", task="2", previous="1")
    assert [each.content for each in agent.messages] == ["flight Rome", "noted", "no cars left"]
    assert world.booked == ["flight Rome"]


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ({"require": ["a"]}, "did you mean 'requires'"),
        ({"requires": "car"}, "requires must be a list"),
        ({"pause": "soon"}, "pause"),
        ({"retries": -1}, "retries"),
        ({"unclassified": "ignore"}, "'record', 'block', 'allow'"),
    ],
)
def test_bad_options_are_named(options, message):
    with pytest.raises((TypeError, ValueError), match=message):
        Agent(**options)


# --- recovery -------------------------------------------------------------------------------------------------------


def test_a_definite_failure_is_retried(world, invoke):
    world.outages = 2
    agent = world.agent(retries=2, retry_delay="1ms")
    invoke(agent, ask("car"))
    assert (agent.messages[0].content, world.booked) == ("car Rome", ["car Rome"])


def test_an_alternative_follows_the_retries(world, invoke):
    agent = world.agent(retries={"car": 1}, retry_delay="1ms", alternatives={"car": ["taxi"]}, requires=["car"])
    invoke(agent, ask("car", "full"))
    assert world.asked == ["car full", "car full", "taxi full"]
    assert world.booked == ["taxi full"]
    assert (
        agent.messages[0].content
        == "car failed 2 times (no cars left), so taxi was called instead and succeeded.\ntaxi full"
    )


@pytest.mark.parametrize("options", [{"retries": 2}, {"alternatives": {"car": ["taxi"]}}])
def test_a_lost_answer_causes_no_second_effect(world, box, options, invoke):
    box.lose_answer(world.car)
    agent = world.agent(retry_delay="1ms", **options)
    invoke(agent, ask("car"))
    assert world.asked == world.booked == [agent.messages[0].content] == ["car Rome"]


def test_an_alternative_is_tried_once_a_lost_request_is_known_to_be_lost(world, box):
    box.lose_request(world.car)
    world.agent(alternatives={"car": {"taxi": lambda given: {"place": given["place"].upper()}}}).invoke(ask("car"))
    assert world.booked == ["taxi ROME"]


def test_the_failure_of_an_alternative_that_amends_tried_does_not_count(world, box):
    box.lose_request(world.taxi)
    world.agent(alternatives={"car": ["taxi", "flight"]}).invoke(ask("car", "full"))
    assert world.booked == ["flight full"]


def test_a_call_that_an_alternative_replaced_is_not_made_when_repeated(world, invoke):
    world.outages = 1
    pause(world.agent(alternatives={"car": ["taxi"]}), ask("car", id="1"), ask("car", id="2"))
    agent = world.agent(alternatives={"car": ["taxi"]})
    invoke(agent, ask("car", id="1"), thread="t", task="1", resuming=True)
    assert world.booked == ["taxi Rome"]
    assert agent.messages[0].content.endswith("taxi was called instead and succeeded.\ntaxi Rome")


def test_an_outcome_that_stays_unknown_is_neither_retried_nor_replaced(world):
    sent = []

    @irreversible("mail.send")
    def mail(place):
        sent.append(place)
        raise TimeoutError

    agent = world.agent(mail, retries=2, alternatives={"mail": ["taxi"]}, on_rollback="return")
    agent.invoke(ask("mail"))
    assert (sent, world.asked) == (["Rome"], [])
    assert "may still have taken effect" in agent.messages[0].content


# --- pauses, threads and sub-agents ---------------------------------------------------------------------------------


def pause(agent, *asks, **ids):
    with pytest.raises(InterruptError):
        agent.invoke(*asks, interrupt, thread="t", task="1", **ids)
    assert agent.protection.last_run.paused


def test_another_process_resumes_a_pause(world, box, invoke):
    pause(world.agent(), ask("flight"))
    box.advance("1h")
    invoke(world.agent(requires=["flight"]), ask("car"), thread="t", task="1", resuming=True)
    assert (world.booked, box.phase("t/1")) == (["flight Rome", "car Rome"], "SUCCEEDED")


def test_a_failure_before_a_pause_still_counts(world, invoke):
    pause(world.agent(), ask("flight"), ask("car", "full"))
    with pytest.raises(RolledBack):
        invoke(world.agent(), thread="t", task="1", resuming=True)
    assert world.booked == []


def test_a_required_read_before_a_pause_still_counts(world, box):
    @read_only("travel.check")
    def check(place):
        return "fine"

    pause(world.agent(check, requires=["check"]), ask("check"))
    world.agent(check, requires=["check"]).invoke(ask("car"), thread="t", task="1", resuming=True)
    assert world.booked == ["car Rome"]


@pytest.mark.parametrize("declare", [lambda function: function, irreversible("travel.confirm")])
def test_an_interrupt_inside_a_tool_is_not_a_failure(box, declare):
    approved, confirmed = [], []

    def confirm(place):
        if not approved:
            raise InterruptError
        confirmed.append(place)

    agent = Agent(declare(confirm))
    pause(agent, ask("confirm", id="1"))
    approved.append(True)
    agent.invoke(ask("confirm", id="1"), thread="t", task="1", resuming=True)
    assert (confirmed, box.phase("t/1"), box.incidents()) == (["Rome"], "SUCCEEDED", [])


def test_a_pending_approval_pauses_the_run(world, box):
    @irreversible("bank.wire", approval="24h")
    def wire(place):
        world.book("wire", place)

    with pytest.raises(NotApproved):
        world.agent(wire).invoke(ask("flight"), ask("wire", id="1"), thread="t", task="1")
    box.decide(box.incidents()[0], "approve")
    world.agent(wire).invoke(ask("wire", id="1"), thread="t", task="1", resuming=True)
    assert world.booked == ["flight Rome", "wire Rome"]


@pytest.mark.parametrize("later", ["11m", "3h"])
def test_an_expired_pause_rolls_back_and_the_next_task_is_told(world, box, later, invoke):
    agent = world.agent(pause="10m")
    pause(agent, ask("flight"))
    box.advance(later)
    with pytest.raises(RolledBack, match="cannot be resumed"):
        invoke(agent, ask("car"), thread="t", task="1", resuming=True)
    invoke(agent, ask("taxi"), thread="t", task="2", previous="1")
    assert "- flight: undone" in agent.protection.last_run.note
    invoke(agent, thread="t", task="3", previous="2")
    assert (agent.protection.last_run.note, world.booked) == ("", ["taxi Rome"])


def test_the_task_after_a_killed_one_is_told(world, box):
    agent = world.agent()
    box.kill_in(world.car)
    with pytest.raises(AgentKilled):
        agent.invoke(ask("car"), thread="t", task="1")
    agent.invoke(thread="t", task="2", previous="1")
    assert "- car: undone" in agent.protection.last_run.note
    assert world.booked == []


@pytest.mark.parametrize("after_effect", [True, False])
def test_a_call_in_which_the_process_died_is_made_once(world, box, after_effect):
    box.kill_in(world.car, after_effect=after_effect)
    with pytest.raises(AgentKilled):
        world.agent(lease="10m").invoke(ask("car", id="1"), thread="t", task="1")
    world.agent().invoke(ask("car", id="1"), thread="t", task="1", resuming=True)
    assert world.asked == world.booked == ["car Rome"]


def test_a_sub_agent_is_undone_with_its_parent(world, box, invoke):
    helper = world.agent()

    def delegate(place):
        return str(helper.invoke(ask("flight", place), thread="t", task="1"))

    agent = world.agent(delegate, contracts=[contract("delegate", effect="none")])
    with pytest.raises(RolledBack):
        invoke(agent, ask("delegate", id="d"), ask("car", "full"), thread="t", task="1")
    assert (world.booked, box.incidents()) == ([], [])
    assert helper.protection.last_run.workflow_id == "t/1/d/1"


def test_a_ledger_failure_in_a_sub_agent_stops_its_parent(world, box):
    helper = world.agent()

    def delegate(place):
        with box.ledger_down():
            return helper.invoke(ask("taxi"))

    with pytest.raises(LedgerUnavailable):
        world.agent(delegate).invoke(ask("flight"), ask("delegate"), ask("car"))
    assert (world.asked, world.booked) == (["flight Rome"], [])


def test_a_failed_sub_agent_does_not_fail_its_parent(world):
    helper = world.agent()

    def delegate(place):
        return helper.invoke(ask("taxi"), ask("car", "full"))

    world.agent(delegate).invoke(ask("flight"), ask("delegate"))
    assert world.booked == ["flight Rome"]


# --- streams --------------------------------------------------------------------------------------------------------


@pytest.fixture(params=["sync", "async"])
def read(request):
    """Read so many items of an agent's stream, and close it."""

    def read_sync(agent, asks, count):
        stream = agent.stream(*asks)
        for _ in range(count):
            next(stream)
            with pytest.raises(NotProtected):
                agent.protection.current()
        stream.close()

    async def read_async(agent, asks, count):
        stream = agent.astream(*asks)
        for _ in range(count):
            await asyncio.wait_for(anext(stream), 30)
        await stream.aclose()

    return read_sync if request.param == "sync" else lambda *given: asyncio.run(read_async(*given))


@pytest.mark.parametrize(("count", "booked"), [(3, ["flight Rome", "car Rome"]), (1, [])])
def test_only_closing_a_stream_before_its_final_item_cancels_it(world, box, read, count, booked):
    read(world.agent(), [ask("flight"), ask("car")], count)
    box.settle()
    assert world.booked == booked


def test_a_stream_raises_instead_of_yielding_the_final_item_of_a_failed_run(world, read):
    with pytest.raises(RolledBack):
        read(world.agent(), [ask("flight"), ask("car", "full")], 3)
    assert world.booked == []


def test_the_workflow_carries_the_release(world, box):
    world.agent(release="v7", workflow_id="trip").invoke(ask("flight"))
    assert box.events("trip")[0].attributes["release"] == "v7"

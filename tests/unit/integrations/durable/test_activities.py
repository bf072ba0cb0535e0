"""The engine-neutral base on the real state machine, with a dictionary for the engine."""

import asyncio
import time
import uuid
from dataclasses import dataclass, replace

import pytest

from amends.integrations.durable import (
    Activities,
    Activity,
    Execution,
    State,
    Watcher,
    end_workflow,
    is_retryable,
    name_arguments,
    split_arguments,
)
from amends.integrations.durable.history import _JOINED
from amends.integrations.gate import Gate
from amends.producers import ProducerSettings
from amends.schemas.facts import StepEvent
from amends.schemas.policy import FailedBy, Policy
from amends.testing import Sandbox
from amends.tools import KEY, Absent, Present, Step, compensable, contract
from amends.tools.errors import (
    AmendsError,
    LedgerUnavailable,
    OutcomeUnknown,
    OutsideWorkflow,
    Rejected,
    WorkflowTurned,
)

ID = "engine/w"
SENT = []  # item and key of each request
HELD = {}  # key -> item
LOSE = []  # "request" or "response", for the next calls


@dataclass
class Booking:
    id: str


def book(item: str, request_id: str = "") -> Booking:
    key, lost = request_id or uuid.uuid4().hex, LOSE.pop(0) if LOSE else ""
    SENT.append((item, key))
    if lost != "request":
        HELD[key] = item
    if lost:
        raise TimeoutError
    return Booking(key)


def cancel(key: str) -> None:
    del HELD[key]


def find(step: Step) -> Present | Absent:
    return next((Present({"id": key}) for key, item in HELD.items() if item == step.input["item"]), Absent())


KEYED = contract("keyed", effect="compensable", key_argument="request_id", repeatable=True)
PROBED = contract("probed", effect="compensable")
BLIND = contract("blind", effect="compensable")
for each in (KEYED, PROBED, BLIND):
    each.undo(arguments={"key": "output.id"})(cancel)
for each in (KEYED, PROBED):
    each.probe(settles_in="1ms")(find)
CONTRACTS = [KEYED, PROBED, BLIND, contract("read", effect="read_only")]


@compensable("durable.hold")
def hold(item: str, *, key: str = KEY) -> Booking:
    return book(item, key)


hold.undo(arguments={"key": "output.id"})(cancel)


class Engine:
    def __init__(self, box, **options):
        self.box = box
        self.activities = Activities({"contracts": CONTRACTS, **options})

    def run(self, name, id, item="cup", function=book, workflow_id=ID, **more):
        activity = Activity(workflow_id, id, name, {"item": item}, function, **more)
        return self.activities.run(activity, lambda arguments: function(**arguments))

    def restart(self):
        _JOINED.pop(self.box.runtime, None)

    def report(self, state, workflow_id=ID, **more):
        answers = {workflow_id: Execution(state, **more)}
        asyncio.run(Watcher("engine/", lambda id: answers.get(id, Execution(State.RUNNING))).check())
        self.box.settle()

    def incidents(self):
        return [incident.kind for incident in self.box.incidents()]


@pytest.fixture(autouse=True)
def _empty_service():
    for each in (SENT, HELD, LOSE):
        each.clear()


@pytest.fixture
def engine():
    with Sandbox(contracts=CONTRACTS) as box:
        yield Engine(box)


def test_a_retry_is_the_same_step_and_an_equal_activity_is_another(engine):
    LOSE.append("response")
    with pytest.raises(TimeoutError):
        engine.run("keyed", "1")
    engine.restart()
    first, second = engine.run("keyed", "1"), engine.run("keyed", "2")
    assert [key for _, key in SENT] == [first.id, first.id, second.id]
    assert len(HELD) == 2
    engine.report(State.FAILED, reason="it was terminated")
    assert not HELD
    assert engine.box.phase(ID) == "COMPENSATED"


@pytest.mark.parametrize("name", ["keyed", "blind"])
@pytest.mark.parametrize("restarts", [False, True])
def test_a_recorded_result_is_returned_as_its_type_without_a_second_call(engine, name, restarts):
    first = engine.run(name, "1")
    engine.run(name, "2")
    if restarts:
        engine.restart()
    assert engine.run(name, "1") == first
    assert len(SENT) == 2


def test_each_worker_names_its_own_release(engine):
    for release in ("v6", "v7"):
        Engine(engine.box, release=release).run("keyed", release)
    starts = [
        event for event in engine.box.events(ID) if not isinstance(event, StepEvent) and event.status == "STARTED"
    ]
    assert [event.attributes["release"] for event in starts] == ["v6", "v7"]


def test_an_activity_id_with_other_arguments_is_another_step(engine):
    assert engine.run("keyed", "1", "cup") != engine.run("keyed", "1", "pot")


def test_a_call_without_a_key_or_a_probe_is_not_retried(engine):
    LOSE.append("response")
    with pytest.raises(TimeoutError):
        engine.run("blind", "1")
    with pytest.raises(OutcomeUnknown) as raised:
        engine.run("blind", "1")
    assert not is_retryable(raised.value)
    assert len(SENT) == 1


@pytest.mark.parametrize("lost", ["request", "response"])
def test_a_retry_without_a_key_asks_the_probe(engine, lost):
    LOSE.append(lost)
    with pytest.raises(TimeoutError):
        engine.run("probed", "1")
    assert [engine.run("probed", "1").id] == list(HELD)
    engine.report(State.COMPLETED)
    assert list(HELD.values()) == ["cup"]
    assert engine.box.phase(ID) == "SUCCEEDED"


def test_the_tools_inside_an_activity_are_counted_in_that_activity(engine):
    def pack(item):
        return hold(item), hold(item)

    LOSE.extend(["", "response"])
    with pytest.raises(TimeoutError):
        engine.run("pack", "1", function=pack)
    engine.run("pack", "1", function=pack)
    assert (len(SENT), len(HELD)) == (3, 2)
    engine.run("pack", "2", function=pack)
    assert len(HELD) == 4
    engine.report(State.FAILED)
    assert not HELD
    assert engine.incidents() == []


def test_a_call_id_of_the_users_holds_across_activities(engine):
    def pack(item):
        return hold.options(call_id="the one")(item)

    never = int(time.time() * 2000)
    assert len({engine.run("pack", id, function=pack, first_until_ms=never).id for id in "12"}) == len(SENT) == 1


def test_the_records_read_for_an_activity_do_not_grow_with_the_workflow(engine, monkeypatch):
    ledger, read = engine.box.runtime.ledger, []
    history = ledger.history
    monkeypatch.setattr(ledger, "history", lambda *range: read.append(len(found := history(*range))) or found)
    for number in range(30):
        engine.run("keyed", f"first-{number}", first_until_ms=int(time.time() * 2000))
    assert read == []
    for number in range(30):
        engine.run("keyed", f"local-{number}")
    assert max(read[1:]) < 10


@pytest.mark.parametrize(("lost", "received"), [("response", {}), ("request", {}), ("", {"1": False})])
def test_a_success_leaves_out_an_activity_whose_result_the_workflow_did_not_get(engine, lost, received):
    LOSE.append(lost)
    try:
        engine.run("keyed", "1", "cup")
    except TimeoutError:
        assert lost
    engine.run("keyed", "2", "pot")
    engine.report(State.COMPLETED, received=received)
    assert list(HELD.values()) == ["pot"]
    assert engine.box.phase(ID) == "SUCCEEDED"


def test_a_success_keeps_an_activity_that_was_completed_from_outside(engine):
    LOSE.append("response")
    with pytest.raises(TimeoutError):
        engine.run("keyed", "1")
    engine.report(State.COMPLETED, received={"1": True})
    assert list(HELD.values()) == ["cup"]
    assert engine.box.phase(ID) == "SUCCEEDED"


def unreachable(_):
    raise ConnectionError


@pytest.mark.parametrize("ask", [unreachable, lambda _: None], ids=["unreachable", "not found"])
def test_missed_heartbeats_open_an_incident_and_undo_nothing(engine, ask):
    engine.run("keyed", "1")
    engine.box.advance("1h")
    asyncio.run(Watcher("engine/", ask).check())
    assert engine.incidents() == ["agent_silent"]
    asyncio.run(Watcher("engine/", lambda _: Execution(State.RUNNING)).check())
    assert engine.incidents() == []
    assert len(HELD) == 1


def test_a_watcher_leaves_other_workflows_alone(engine):
    engine.run("keyed", "1")
    asyncio.run(Watcher("other/", lambda _: Execution(State.FAILED)).check())
    engine.box.settle()
    assert len(HELD) == 1


@pytest.mark.parametrize("knows", ["status topic", "process", "ledger", "watcher"])
def test_an_activity_is_refused_long_after_a_rollback(engine, monkeypatch, knows):
    engine.run("keyed", "1")
    engine.box.roll_back(ID)
    for _ in range(5):
        engine.box.advance("30m")
        if knows == "watcher":
            engine.report(State.RUNNING)
    if knows != "process":
        engine.restart()
    if knows != "status topic":
        monkeypatch.setattr(engine.box.runtime.ledger, "last_status", lambda _: None)
    for _ in range(2):
        with pytest.raises(WorkflowTurned) as raised:
            engine.run("keyed", "2", revived=knows == "ledger")
        assert not is_retryable(raised.value)
    engine.box.settle()
    assert len(SENT) == 1
    assert engine.box.phase(ID) == "COMPENSATED"
    assert engine.incidents() == []


def test_an_outage_is_retryable_and_spares_read_only_activities(engine):
    with engine.box.ledger_down():
        with pytest.raises(AmendsError) as raised:
            engine.run("keyed", "1")
        assert engine.run("read", "2", function=lambda item: item) == "cup"
    assert is_retryable(raised.value)
    assert SENT == []


def test_the_engine_gets_no_result_that_the_ledger_lacks():
    with Sandbox(contracts=CONTRACTS, settings=ProducerSettings(owed_within_ms=50)) as box:

        def book_before_an_outage(item):
            box.runtime.down.set()
            return book(item)

        engine = Engine(box)
        with pytest.raises(LedgerUnavailable, match="has run"):
            engine.run("blind", "1", function=book_before_an_outage)
        box.runtime.down.clear()
        box.runtime.tick()
        assert [engine.run("blind", "1").id] == list(HELD)


@pytest.mark.parametrize(("policy", "incidents"), [("record", ["unclassified"]), ("allow", [])])
def test_an_activity_without_a_contract_is_recorded_once_even_during_the_rollback(engine, policy, incidents):
    def outlast(item):
        end_workflow(ID, Execution(State.FAILED))

    engine = Engine(engine.box, unclassified=policy)
    engine.run("other", "1", function=outlast)
    engine.box.settle()
    assert engine.incidents() == incidents


def test_a_flaky_activity_without_a_contract_does_not_trouble_a_success(engine):
    LOSE.append("response")
    with pytest.raises(TimeoutError):
        engine.run("other", "1")
    engine.run("other", "1")
    engine.report(State.COMPLETED)
    assert len({event.step_id for event in engine.box.events(ID) if isinstance(event, StepEvent)}) == 1
    assert (engine.box.phase(ID), engine.incidents()) == ("SUCCEEDED", [])


def test_blocked_activities_and_those_outside_a_workflow_do_not_run(engine):
    with pytest.raises(Rejected, match="blocked"):
        Engine(engine.box, unclassified="block").run("other", "1")
    with pytest.raises(OutsideWorkflow):
        engine.run("keyed", "1", workflow_id="")
    assert SENT == []


def test_a_child_is_undone_with_its_parent_but_fails_alone(engine):
    engine.run("keyed", "1", "done", workflow_id="engine/a", parents=(ID,))
    engine.run("keyed", "1", "failed", workflow_id="engine/b", parents=(ID,))
    engine.report(State.COMPLETED, "engine/a")
    engine.report(State.FAILED, "engine/b")
    assert list(HELD.values()) == ["done"]
    engine.report(State.FAILED)
    assert not HELD


def test_a_child_can_outlive_its_parents_success(engine):
    engine.run("keyed", "1")
    engine.report(State.COMPLETED)
    engine.run("keyed", "1", workflow_id="engine/a", parents=(ID,))
    engine.report(State.FAILED, "engine/a")
    assert len(HELD) == 1


def test_the_gate_runs_before_the_first_effect_only(engine):
    reasons = [None, "closed"]
    engine = Engine(engine.box, gate=Gate([hold], checks=[lambda: reasons.pop(0)], skip=["lane"], cache=0))
    engine.run("keyed", "1")
    engine.run("keyed", "2")
    with pytest.raises(Rejected, match="closed"):
        engine.run("keyed", "1", workflow_id="engine/other")
    assert len(SENT) == 2


def test_the_gate_stops_a_first_activity_that_has_no_contract(engine):
    engine = Engine(engine.box, gate=Gate([hold], checks=[lambda: "closed"]))
    with pytest.raises(Rejected, match="closed"):
        engine.run("other", "1")
    engine.box.settle()
    assert (SENT, engine.box.phase(ID), engine.incidents()) == ([], "COMPENSATED", [])


def test_activities_without_a_contract_do_not_use_up_the_gate(engine):
    asked = []

    def check(plan):
        asked.append([call.tool for call in plan.calls])
        return "too much" if plan.calls else None

    engine = Engine(engine.box, gate=Gate([hold], checks=[check]))
    for id in "12":
        engine.run("other", id, function=lambda item: None)
    with pytest.raises(Rejected, match=r"too much.*activities without a contract have run"):
        engine.run("keyed", "3")
    assert (SENT, asked) == ([], [[], ["keyed"]])


def test_a_check_that_may_use_a_calls_credentials_waits_for_that_call(engine):
    request = {"http": {"method": "GET", "url": "{base}/me"}, "credentials": "shop"}
    checked = contract("checked", effect="irreversible", checks={"credentials": request})
    engine = Engine(engine.box, gate=Gate([checked]))
    engine.run("other", "1", function=lambda item: None)
    with pytest.raises(Rejected, match="no connection 'shop'"):
        engine.run("keyed", "2")


@pytest.mark.parametrize("mode", ["observe", "off"])
def test_observe_and_off_mode_stop_and_undo_nothing(mode):
    with Sandbox(contracts=CONTRACTS, settings=ProducerSettings(mode=mode)) as box:
        engine = Engine(box, unclassified="block")
        for name, id in ("keyed", "1"), ("keyed", "2"), ("other", "3"):
            engine.run(name, id)
        engine.run("keyed", "1")  # a retry sends the same key
        engine.report(State.FAILED)
        with box.ledger_down():
            engine.run("keyed", "4")
        assert len(HELD) == 4
        assert [box.phase(id) for id in box.workflows()] == (["CLOSED_WITH_LOSS"] if mode == "observe" else [])
        assert "stray" not in engine.incidents()


def test_a_watcher_in_a_thread_ends_a_workflow(engine):
    engine.run("keyed", "1")
    with Watcher("engine/", lambda _: Execution(State.FAILED), interval="10ms"):
        deadline = time.monotonic() + 60
        while HELD and time.monotonic() < deadline:
            time.sleep(0.01)
    assert not HELD


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ({"contract": []}, "did you mean 'contracts'"),
        ({"unclassified": "skip"}, "unclassified must be"),
        ({"lease": "soon"}, "lease"),
        ({"gate": True}, "gate must be"),
        ({"policy": replace(Policy(), failed_by=frozenset({FailedBy.SILENCE}))}, "must include ERROR"),
    ],
)
def test_bad_options_are_named(options, message):
    with pytest.raises((TypeError, ValueError), match=message):
        Activities(options)


def test_arguments_survive_being_named():
    def function(a, /, b=2, *rest, c, **more): ...

    assert split_arguments(function, name_arguments(function, (1, 2, 3), {"c": 4, "d": 5})) == (
        (1, 2, 3),
        {"c": 4, "d": 5},
    )

"""Work that several callers join, on the real state machine, with dictionaries for the engine."""

import asyncio

import pytest

from amends.integrations.durable import Activities, Activity, Callers, Execution, State, Watcher
from amends.integrations.durable.shared_work import build_verdict, join
from amends.processors.model.state.header import Header
from amends.processors.model.state.relatives import ParentLink, Relatives, Sharing
from amends.processors.store.changelog import decode_header, encode_header
from amends.schemas.commands import Phase
from amends.schemas.rules.shared_work import OUTSIDE, Verdict
from amends.testing import Sandbox
from amends.tools import contract
from amends.tools.errors import WorkflowTurned

FIRST, SECOND, WORK, ABOVE = "engine/first", "engine/second", "engine/work", "engine/above"
WORLD: list[str] = []
BOOK = contract("book", effect="compensable")
BOOK.undo(arguments={"item": "input.item"})(lambda item: WORLD.append(f"-{item}"))


def book(item):
    WORLD.append(f"+{item}")


class Engine:
    """The first caller makes a call, runs the shared work to its end, and makes another call."""

    def __init__(self, box):
        self.box, self.activities = box, Activities({"contracts": [BOOK], "lease": "1d"})
        self.states, self.callers = {WORK: State.COMPLETED}, {WORK: Callers(FIRST)}
        self.run(FIRST, "before")
        self.run(WORK, "work", parents=(FIRST,), shared=frozenset({WORK}))
        self.run(FIRST, "after")
        self.watch()

    def run(self, workflow_id, item, **more):
        activity = Activity(workflow_id, item, "book", {"item": item}, book, **more)
        self.activities.run(activity, lambda arguments: book(**arguments))

    def ask(self, id):
        state = self.states.get(id, State.RUNNING)
        return state and Execution(state)

    def watch(self, rounds=3):
        for _ in range(rounds):
            watcher = Watcher("engine/", self.ask, lease="1d", find_callers=lambda id: self.callers.get(id, Callers()))
            asyncio.run(watcher.check())
            self.box.advance("1s")

    def end(self, id, state):
        self.states[id] = state
        self.watch()

    def incidents(self):
        return {incident.kind: incident for incident in self.box.incidents()}


@pytest.fixture
def engine():
    WORLD.clear()
    with Sandbox(contracts=[BOOK]) as box:
        yield Engine(box)


@pytest.mark.parametrize("waited", ["1s", "3h"])
def test_work_with_one_caller_is_undone_in_order_without_an_operator(engine, waited):
    engine.box.advance(waited)
    engine.end(FIRST, State.FAILED)
    assert WORLD[3:] == ["-after", "-work", "-before"]
    assert (engine.box.phase(FIRST), engine.incidents()) == ("COMPENSATED", {})
    with pytest.raises(WorkflowTurned, match="new id or idempotency key"):
        join(engine.box.runtime, WORK, SECOND)


@pytest.mark.parametrize("is_listed", [True, False], ids=["listed by the engine", "recorded in the ledger"])
@pytest.mark.parametrize("outcome", [State.COMPLETED, State.FAILED])
def test_work_follows_a_second_caller_that_runs_beyond_the_grace_period(engine, is_listed, outcome):
    if is_listed:
        engine.callers[WORK] = Callers(FIRST, (FIRST, SECOND))
    else:
        assert join(engine.box.runtime, WORK, SECOND)
    engine.end(FIRST, State.FAILED)
    assert (WORLD[3:], engine.box.phase(FIRST)) == (["-after", "-before"], "COMPENSATED")
    engine.box.advance("3h")
    engine.end(SECOND, outcome)
    assert (WORLD[5:], engine.incidents()) == (["-work"] if outcome is State.FAILED else [], {})


def test_a_join_counts_although_the_work_has_been_evicted(engine):
    engine.box.advance("3h")
    assert join(engine.box.runtime, WORK, SECOND)
    engine.end(SECOND, State.COMPLETED)
    engine.end(FIRST, State.FAILED)
    assert (WORLD[3:], engine.box.phase(FIRST), engine.incidents()) == (["-after", "-before"], "COMPENSATED", {})


def test_the_success_of_a_second_caller_does_not_count_if_its_own_parent_fails(engine):
    engine.callers |= {WORK: Callers(FIRST, (SECOND,)), SECOND: Callers(ABOVE)}
    engine.end(SECOND, State.COMPLETED)
    engine.end(FIRST, State.FAILED)
    assert "-work" not in WORLD
    engine.end(ABOVE, State.FAILED)
    assert WORLD.count("-work") == 1


def test_an_operators_rollback_of_one_caller_keeps_the_work_of_another(engine):
    join(engine.box.runtime, WORK, SECOND)
    engine.end(SECOND, State.COMPLETED)
    engine.end(FIRST, State.COMPLETED)
    engine.box.roll_back(FIRST)
    engine.watch()
    assert (WORLD[3:], engine.box.phase(FIRST)) == (["-after", "-before"], "COMPENSATED")


@pytest.mark.parametrize("keeps", [True, False])
@pytest.mark.parametrize("doubt", ["unlisted", "outside", "forgotten"])
def test_an_operator_decides_if_a_caller_cannot_be_known(engine, doubt, keeps):
    if doubt == "unlisted":
        engine.callers[WORK] = Callers(FIRST, unlisted="clients can join it")
    else:
        join(engine.box.runtime, WORK, OUTSIDE if doubt == "outside" else SECOND)
        engine.states[SECOND] = None
    engine.end(FIRST, State.FAILED)
    assert (WORLD[3:], engine.incidents().keys()) == (["-after", "-before"], {"shared_work", "child_waits"})
    if keeps:
        engine.box.decide(engine.incidents()["shared_work"], "accept-loss")
    else:
        engine.box.roll_back(WORK)
    assert (WORLD[5:], engine.box.phase(FIRST), engine.incidents()) == ([] if keeps else ["-work"], "COMPENSATED", {})


@pytest.mark.parametrize("operator_keeps", [True, False])
def test_an_operator_is_asked_until_a_watcher_answers(engine, operator_keeps):
    engine.box.roll_back(FIRST)
    engine.box.advance("30m")
    assert "-work" not in WORLD
    incident = engine.incidents()["shared_work"]
    if operator_keeps:
        engine.box.decide(incident, "accept-loss")
    engine.watch()
    assert ("-work" in WORLD, engine.box.phase(FIRST), engine.incidents()) == (not operator_keeps, "COMPENSATED", {})


def test_a_verdict_that_a_join_has_overtaken_is_ignored(engine):
    engine.box.roll_back(FIRST)
    stale = build_verdict(engine.box.status(WORK), (Verdict.UNDO, "all its callers have failed"))
    join(engine.box.runtime, WORK, SECOND)
    engine.box.runtime.ledger.write(stale)
    engine.box.settle()
    assert "-work" not in WORLD


def test_the_callers_survive_a_restart_of_the_processor():
    sharing = Sharing((SECOND,), Verdict.IN_USE.value, 5)
    header = Header(WORK, 1, 2, Phase.SUCCEEDED, parent_link=ParentLink(FIRST, 0), relatives=Relatives(sharing=sharing))
    assert decode_header(encode_header(header)) == header


def test_an_operator_cannot_close_the_parent_while_the_work_may_still_be_undone(engine):
    engine.callers[WORK] = Callers(FIRST, unlisted="the engine cannot list them")
    engine.end(FIRST, State.FAILED)
    incidents = engine.incidents()
    with pytest.raises(ValueError, match=incidents["shared_work"].incident_id[:8]):
        engine.box.decide(incidents["child_waits"], "mark-undone")

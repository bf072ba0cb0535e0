"""A chat's tool queues a job, which continues like any other job, and is undone with its call or its turn."""

import asyncio
import uuid
from contextlib import suppress

import pytest

from amends.integrations import answering
from amends.integrations.tool_loop import protect
from amends.producers import current_reference, receipt, undo, workflow
from amends.schemas.commands import Phase
from amends.testing import AgentKilled, Sandbox
from amends.tools import (
    KEY,
    Absent,
    AlreadyEnded,
    AlreadyRunning,
    InUse,
    LedgerUnavailable,
    OutsideWorkflow,
    Present,
    Step,
    WorkflowTurned,
    compensable,
)


class Shop:
    def __init__(self, job_id="ship-{key}", has_probe=True, undo_for="24h", can_finish=True):
        self.orders = set()
        self.queue = []
        self.parcels = set()
        self.sent = 0
        self.is_parcel_edited = False

        @compensable("shop.place", label="your order", key_ttl="24h")
        def place(item: str, *, key: str = KEY) -> str:
            if key in self.orders and not can_finish:
                raise ConnectionError("the compensator cannot reach the queue")
            self.orders.add(key)
            self.queue.append((job_id.format(key=key), current_reference()))
            return key

        @place.undo(arguments={"order": "output"}, idempotency="natural", commutes=True)
        def cancel(order: str) -> None:
            self.orders.discard(order)

        def find(step: Step):
            return Present(step.key, evidence=step.key) if step.key in self.orders else Absent()

        if has_probe:
            place.probe(find)

        @compensable("warehouse.ship", label="the parcel", key_ttl="24h")
        def ship(*, key: str = KEY) -> str:
            self.sent += key not in self.parcels
            self.parcels.add(key)
            return key

        @ship.undo(arguments={"parcel": "output"}, idempotency="natural", commutes=True)
        def recall(parcel: str):
            return InUse("its address was changed") if self.is_parcel_edited else self.parcels.discard(parcel)

        self.place = place
        self.ship = ship
        self.tools = protect([place], chat="keep", undo_for=undo_for)

    def turn(self, message="first", error=None, orders=True):
        with answering(message), suppress(AgentKilled, error or ()), self.tools.task(thread="chat") as task:
            if orders:
                task.call_tools([("place", {"item": "tea"}, uuid.uuid4().hex)])
            if error:
                raise error
            task.finish("Done.")
        return task.run.workflow_id

    def job(self, number=-1):
        id, parent = self.queue[number]
        return workflow(id, parent=parent, retry_within="30m", remember_for="14d")

    def deliver(self, number=-1, *, fails=False):
        with suppress(ConnectionError, AgentKilled), self.job(number):
            self.ship()
            if fails:
                raise ConnectionError

    def reach(self, stage):
        if stage != "queued":
            self.deliver(fails=stage == "waiting")

    def assert_refused(self, number=-1, *, has_succeeded=False):
        sent = self.sent
        with pytest.raises(AlreadyEnded) as raised:
            self.deliver(number)
        assert (raised.value.has_succeeded, self.sent) == (has_succeeded, sent)


@pytest.fixture
def sandbox():
    with Sandbox() as opened:
        yield opened
        opened.advance("2h")
        assert opened.incidents() == []


STAGES = ["queued", "waiting", "done"]
IDS = ["ship-{key}", "ship order 7"]


@pytest.mark.parametrize("undo_for", [None, "24h"])
@pytest.mark.parametrize("backlog", ["1s", "3h"])
def test_the_job_continues_after_an_error_and_a_kill_and_is_remembered(sandbox, undo_for, backlog):
    shop = Shop(undo_for=undo_for)
    shop.turn()
    sandbox.advance(backlog)
    sandbox.kill_in("warehouse.ship")
    shop.deliver()
    for _ in range(70):
        shop.deliver(fails=True)
        sandbox.advance("1m")
    shop.deliver()
    sandbox.advance("3d")
    shop.assert_refused(has_succeeded=True)
    assert (len(shop.parcels), shop.sent) == (1, 1)


@pytest.mark.parametrize("stage", STAGES)
@pytest.mark.parametrize("job_id", IDS)
def test_one_undo_takes_back_the_turn_and_its_job_and_the_user_can_order_again(sandbox, stage, job_id):
    shop = Shop(job_id)
    shop.turn()
    shop.reach(stage)
    text = "Undone: your order." if stage == "queued" else "Undone: your order, the parcel."
    assert undo("first", thread="chat").text() == text
    shop.assert_refused()
    assert (shop.orders, shop.parcels) == (set(), set())
    shop.turn("second")
    shop.deliver()
    sandbox.advance("3d")
    shop.assert_refused(0)
    assert (len(shop.orders), len(shop.parcels)) == (1, 1)


@pytest.mark.parametrize("stage", STAGES)
@pytest.mark.parametrize("job_id", IDS)
@pytest.mark.parametrize("has_probe", [True, False])
@pytest.mark.parametrize("retries", [0, 1])
def test_the_job_of_a_call_that_was_cut_off_is_undone_with_that_call(sandbox, stage, job_id, has_probe, retries):
    shop = Shop(job_id, has_probe, can_finish=not has_probe)
    shop.turn("hello", orders=False)
    sandbox.kill_in("shop.place")
    shop.turn()
    shop.reach(stage)
    if retries:
        shop.turn()
        shop.deliver()
    sandbox.advance("5m")
    for number in range(len(shop.queue) - retries):  # without a probe, the call's re-send has queued the job again
        shop.assert_refused(number)
    assert (len(shop.orders), len(shop.parcels)) == (retries, retries)


@pytest.mark.parametrize("error", [ConnectionError, asyncio.CancelledError])
@pytest.mark.parametrize("stage", STAGES)
def test_an_interruption_after_the_call_keeps_its_job(sandbox, error, stage):
    shop = Shop()
    shop.turn(error=error)
    shop.reach(stage)
    shop.turn()
    with suppress(AlreadyEnded):
        shop.deliver()
    assert (len(shop.queue), len(shop.parcels), shop.sent) == (1, 1, 1)
    assert undo("first", thread="chat").text() == "Undone: your order, the parcel."
    assert shop.parcels == set()


def test_the_tries_of_a_job_do_not_keep_a_stopped_turn_alive(sandbox):
    shop = Shop()
    turn = shop.turn(error=asyncio.CancelledError)
    for _ in range(12):
        shop.deliver(fails=True)
        sandbox.advance("10s")
    assert sandbox.phase(turn) is Phase.SUCCEEDED


def test_a_job_that_is_given_up_leaves_its_turn_and_starts_afresh(sandbox):
    shop = Shop()
    shop.turn()
    shop.deliver(fails=True)
    sandbox.advance("40m")
    assert (len(shop.orders), shop.parcels) == (1, set())
    shop.deliver()
    assert len(shop.parcels) == 1
    assert undo("first", thread="chat").is_undone
    assert shop.parcels == set()


def test_one_undo_stops_a_running_job(sandbox):
    shop = Shop()
    shop.turn()
    with suppress(WorkflowTurned), shop.job():
        shop.ship()
        assert receipt("first", thread="chat").can_undo
        assert undo("first", thread="chat").text() == "Undone: your order, the parcel."
    shop.assert_refused()
    assert (shop.orders, shop.parcels) == (set(), set())


def test_one_undo_takes_back_a_job_that_has_just_been_killed(sandbox):
    shop = Shop()
    shop.turn()
    sandbox.kill_in("warehouse.ship")
    shop.deliver()
    assert not undo("first", thread="chat").refusal
    sandbox.advance("5m")
    shop.assert_refused()
    assert (shop.orders, shop.parcels) == (set(), set())


def test_another_parent_cannot_continue_a_waiting_job(sandbox):
    shop = Shop("ship-7")
    shop.turn()
    shop.deliver(fails=True)
    shop.turn("second")
    with pytest.raises(AlreadyRunning):
        shop.deliver()
    shop.deliver(0)
    assert shop.sent == 1


@pytest.mark.parametrize("later", ["1s", "3h"])
def test_a_remembered_success_no_longer_counts_once_its_parent_has_undone_it(sandbox, later):
    shop = Shop("ship-7", undo_for=None)
    turn = shop.turn(error=ConnectionError)
    shop.deliver()
    sandbox.advance("1d")
    sandbox.roll_back(turn)
    assert shop.parcels == set()
    sandbox.advance(later)
    shop.turn("second")
    shop.deliver()
    assert len(shop.parcels) == 1


def test_a_retry_does_not_order_again_while_the_first_job_waits_for_an_operator(sandbox):
    shop = Shop(can_finish=False)
    sandbox.kill_in("shop.place")
    shop.turn()
    shop.deliver()
    shop.is_parcel_edited = True
    shop.turn()
    assert (len(shop.queue), len(shop.orders), len(shop.parcels)) == (1, 1, 1)
    shop.is_parcel_edited = False
    sandbox.decide(sandbox.incidents(shop.queue[0][0])[0], "retry")
    assert (shop.orders, shop.parcels) == (set(), set())
    shop.turn("second")
    shop.deliver()
    assert (len(shop.orders), len(shop.parcels)) == (1, 1)


def test_only_the_job_of_the_call_that_was_cut_off_is_undone(sandbox):
    shop = Shop(can_finish=False)
    with suppress(AgentKilled), shop.tools.task(thread="chat") as task:
        task.call_tools([("place", {"item": "tea"}, "a")])
        sandbox.kill_in("shop.place")
        task.call_tools([("place", {"item": "milk"}, "b")])
    shop.deliver(0)
    kept = set(shop.parcels)
    shop.deliver(1)
    sandbox.advance("5m")
    assert (len(shop.orders), shop.parcels) == (1, kept)


@pytest.mark.parametrize("stage", ["waiting", "done"])
def test_a_job_that_a_kept_call_has_queued_again_is_done_once(sandbox, stage):
    shop = Shop("ship-7")
    with workflow("order", undo_abandoned=True):
        sandbox.lose_answer("shop.place")
        with suppress(TimeoutError):
            shop.place("tea")
        shop.reach(stage)
        shop.place("green tea")
        with suppress(AlreadyRunning):
            shop.deliver()
            shop.queue.clear()
    if shop.queue:
        shop.deliver()
    sandbox.advance("1h")
    assert (len(shop.orders), len(shop.parcels)) == (1, 1)


def test_a_job_is_on_the_same_side_of_a_savepoint_as_its_call(sandbox):
    shop = Shop()
    with workflow("order") as wf:
        shop.place("tea")
        wf.savepoint("one")
        shop.place("milk")
        shop.deliver(0)
        kept = set(shop.parcels)
        shop.deliver(1)
        wf.undo_to("one")
    shop.assert_refused(1)
    assert (len(shop.orders), shop.parcels) == (1, kept)


def test_a_job_that_has_queued_another_still_continues(sandbox):
    shop = Shop()
    with suppress(ConnectionError), workflow("order", retry_within="30m"):
        shop.place("tea")
        shop.deliver()
        raise ConnectionError
    with workflow("order", retry_within="30m"):
        shop.place("tea")
    assert (len(shop.queue), len(shop.parcels), shop.sent) == (1, 1, 1)


def test_the_job_of_an_undone_run_ends_although_its_parent_has_run_again(sandbox):
    shop = Shop()
    with suppress(ConnectionError), workflow("order", remember_for="1d"):
        shop.place("tea")
        raise ConnectionError
    with workflow("order", remember_for="1d"):
        shop.place("tea")
    with suppress(WorkflowTurned):
        shop.deliver(0)
    shop.assert_refused(0)
    shop.deliver(1)
    assert (len(shop.orders), len(shop.parcels)) == (1, 1)


def test_a_receipt_lists_the_work_of_each_job(sandbox):
    shop = Shop()
    for message in ("first", "second"):
        shop.turn(message)
        shop.deliver()
    assert undo("first", thread="chat", later=True).text().count("the parcel") == 2


def test_there_is_no_reference_outside_a_workflow(monkeypatch):
    with pytest.raises(OutsideWorkflow, match="current_reference"):
        current_reference()
    monkeypatch.setenv("AMENDS_MODE", "off")
    assert current_reference() == ""


def test_an_undo_that_cannot_reach_the_ledger_says_that_it_was_not_accepted(sandbox):
    Shop().turn()
    with sandbox.ledger_down(), pytest.raises(LedgerUnavailable, match="was not accepted, and undoes nothing"):
        undo("first", thread="chat")


def test_undo_asks_once_for_each_fresh_run_of_a_job(sandbox):
    """A request for a run that has never begun makes the processor replay all the others."""
    with workflow("turn", undo_for="1h"):
        parent = current_reference()
    for _ in range(3):
        with pytest.raises(KeyError), workflow("job", parent=parent, retry_within="30m", fail_on=(KeyError,)):
            raise KeyError
    assert undo("turn").refusal == ""
    assert [each.status.name for each in sandbox.events()].count("ROLLBACK_REQUESTED") == 3

"""An effect is gone, or half done, when a job or a chat is retried. The theatre's books judge the result."""

import asyncio
import sqlite3
import threading
import uuid
from contextlib import suppress

import pytest

from amends.integrations import answering
from amends.integrations.tool_loop import protect
from amends.producers import workflow
from amends.producers.execution import clock
from amends.producers.flows import missing_effects
from amends.testing import AgentKilled, Sandbox
from amends.tools import (
    KEY,
    Absent,
    AlreadyRunning,
    OutcomeUnknown,
    Present,
    Step,
    StillThere,
    Undone,
    compensable,
    current_step,
)


class Theatre:
    def __init__(self, *, has_keys=True, remembers_keys=False):
        self.holds = {}  # by id, the seat
        self.ids = {}  # by key
        self.requests = []  # their keys
        self.released = []
        self.reads = 0
        self.is_down = False

        @compensable("seats.hold", resources=["input.seat"], settles_in="1ms")
        def hold(seat: str, key: str = KEY if has_keys else "") -> dict:
            key = key or current_step().key
            self.requests.append(key)
            is_known = has_keys and key in self.ids and (remembers_keys or self.ids[key] in self.holds)
            if not is_known:
                self.ids[key] = str(uuid.uuid4())
                self.holds[self.ids[key]] = seat
            return {"id": self.ids[key]}

        @hold.undo(arguments={"id": "output.id"}, idempotency="natural")
        def release(id: str) -> None:
            if id in self.holds:
                self.released.append(self.holds.pop(id))

        @hold.probe
        def find(step: Step):
            return Present({"id": self.ids[step.key]}, evidence=step.key) if step.key in self.ids else Absent()

        @hold.verify
        def check(id: str):
            self.reads += 1
            if self.is_down:
                raise ConnectionError
            return StillThere() if id in self.holds else Undone()

        @compensable("seats.buy")
        def buy(hold_id: str, key: str = KEY) -> None:
            del self.holds[hold_id]

        buy.undo(idempotency="natural", commutes=True)(lambda: None)
        self.hold, self.buy = hold, buy


@pytest.fixture
def sandbox():
    with Sandbox() as opened:
        yield opened


def job():
    return workflow("job", retry_within="30m")


def fail_after(sandbox, work, error=ConnectionError):
    with suppress(error, AgentKilled), job():
        work()
        raise error
    sandbox.advance("2m")


@pytest.mark.parametrize("has_keys", [True, False])
def test_a_job_holds_again_what_has_lapsed(sandbox, has_keys):
    theatre = Theatre(has_keys=has_keys)
    fail_after(sandbox, lambda: theatre.hold("7A"))
    theatre.holds.clear()
    fail_after(sandbox, lambda: theatre.hold("7A"))
    with job():
        assert theatre.holds == {theatre.hold("7A")["id"]: "7A"}
    assert (len(theatre.requests), len(set(theatre.requests)) == 1, sandbox.incidents()) == (2, has_keys, [])


@pytest.mark.parametrize("has_keys", [True, False])
def test_the_new_hold_is_released_if_the_job_is_given_up(sandbox, has_keys):
    theatre = Theatre(has_keys=has_keys)
    fail_after(sandbox, lambda: theatre.hold("7A"))
    theatre.holds.clear()
    fail_after(sandbox, lambda: theatre.hold("7A"))
    sandbox.advance("45m")
    assert (theatre.holds, theatre.released, sandbox.incidents()) == ({}, ["7A"], [])


@pytest.mark.parametrize("is_down", [True, False])
def test_an_outage_costs_one_read_for_each_retry_and_nothing_else(sandbox, is_down):
    theatre = Theatre()
    theatre.is_down = is_down
    for _ in range(25):
        fail_after(sandbox, lambda: theatre.hold("7A"))
    with job():
        theatre.hold("7A")
    assert (len(theatre.requests), theatre.reads, theatre.released, sandbox.incidents()) == (1, 25, [], [])


def test_a_hold_that_the_job_has_used_up_is_replayed(sandbox):
    theatre = Theatre()
    fail_after(sandbox, lambda: theatre.buy(theatre.hold("7A")["id"]))
    with job():
        theatre.buy(theatre.hold("7A")["id"])
    assert (theatre.holds, len(theatre.requests)) == ({}, 1)


def test_a_later_call_for_the_same_item_does_not_hide_a_lapse(sandbox):
    theatre = Theatre()
    charge = compensable("bank.charge", resources=["input.seat"])(lambda seat, key=KEY: None)
    charge.undo(idempotency="natural", commutes=True)(lambda: None)
    fail_after(sandbox, lambda: (theatre.hold("7A"), charge("7A")))
    theatre.holds.clear()
    with job():
        assert theatre.hold("7A")["id"] in theatre.holds


@pytest.mark.parametrize("is_resend_lost", [False, True])
def test_a_hold_that_a_colleague_has_cancelled_is_never_replayed_or_made_anew(sandbox, is_resend_lost):
    theatre = Theatre(remembers_keys=True)
    hold = theatre.hold.options(call_id="the seat")
    fail_after(sandbox, lambda: hold("7A"))
    theatre.holds.clear()
    with job():
        if is_resend_lost:
            sandbox.lose_request(theatre.hold)
            with pytest.raises(OSError):
                hold("7A")
        for _ in range(2):  # a retry decorator around the call
            with pytest.raises(OutcomeUnknown, match="Someone may have cancelled it"):
                hold("7A")
    assert (theatre.holds, len(set(theatre.requests))) == ({}, 1)


@pytest.mark.parametrize(("has_keys", "requests"), [(True, 2), (False, 1)])
def test_a_call_that_a_kill_has_cut_off_is_finished_under_its_key(sandbox, has_keys, requests):
    theatre = Theatre(has_keys=has_keys)
    sandbox.kill_in(theatre.hold)
    for _ in range(3):
        fail_after(sandbox, lambda: theatre.hold("7A"))
    assert (len(theatre.requests), list(theatre.holds.values())) == (requests, ["7A"])


@pytest.mark.parametrize(
    ("has_keys", "error", "requests"), [(True, KeyError, 2), (True, TimeoutError, 1), (False, KeyError, 1)]
)
def test_a_keyed_result_is_fetched_again_after_three_failures_on_data(sandbox, has_keys, error, requests):
    theatre = Theatre(has_keys=has_keys)
    for _ in range(3):
        fail_after(sandbox, lambda: theatre.hold("7A"), error)
    assert len(theatre.requests) == 1
    with job():
        theatre.hold("7A")
    assert (len(theatre.requests), list(theatre.holds.values()), theatre.released) == (requests, ["7A"], [])


@pytest.mark.parametrize(("given", "charges"), [({}, ["+7"]), ({"express": True}, ["+7", "-7", "+7"])])
def test_a_deployment_adds_an_optional_argument(sandbox, given, charges):
    statement = []

    def declare(function):
        tool = compensable("bank.charge", resources=["input.order"])(function)
        tool.undo(arguments={"order": "input.order"})(lambda order, key=KEY: statement.append(f"-{order}"))
        return tool

    old = declare(lambda order, key=KEY: statement.append(f"+{order}"))
    fail_after(sandbox, lambda: old(7))
    new = declare(lambda order, express=False, key=KEY: statement.append(f"+{order}"))
    for _ in range(2):
        fail_after(sandbox, lambda: new(7, **given), Exception)
    assert statement == charges


def retry_chat(theatre, sandbox, asks=1):
    tools = protect([theatre.hold], chat="keep")
    with suppress(ConnectionError), answering("first"), tools.task(thread="chat") as task:
        task.call_tools([("hold", {"seat": "7A"}, "lost")])
        theatre.first_turn = task.run.workflow_id
        raise ConnectionError
    sandbox.advance("2m")
    theatre.holds.clear()
    with answering("first"), tools.task(thread="chat") as task:
        told = [task.call_tools([("hold", {"seat": "7A"}, f"call-{n}")])[0].text for n in range(asks)]
        task.finish("Done.")
    theatre.notice = task.run.notice_items
    return told


def test_a_chats_retry_holds_again_under_the_first_key(sandbox):
    theatre = Theatre()
    (told,) = retry_chat(theatre, sandbox)
    (id,) = theatre.holds
    assert (id in told, len(set(theatre.requests)), sandbox.incidents()) == (True, 1, [])


def test_that_hold_is_released_without_an_incident_if_its_turn_is_rolled_back(sandbox):
    theatre = Theatre()
    retry_chat(theatre, sandbox)
    sandbox.roll_back(theatre.first_turn)
    sandbox.advance("1h")
    assert (theatre.holds, theatre.released, sandbox.incidents()) == ({}, ["7A"], [])


@pytest.mark.parametrize("options", [{"has_keys": False}, {"remembers_keys": True}])
def test_a_chat_that_cannot_send_a_doubted_call_again_tells_its_model_and_uses_no_new_key(sandbox, options):
    theatre = Theatre(**options)
    told = retry_chat(theatre, sandbox, asks=2)
    assert all("cannot be found any more" in each for each in told)
    assert [each.kind for each in theatre.notice] == ["earlier_incomplete"]
    assert (theatre.holds, len(set(theatre.requests))) == ({}, 1)
    with answering("Yes, hold it again."), protect([theatre.hold], chat="keep").task(thread="chat") as task:
        task.call_tools([("hold", {"seat": "7A"}, "confirmed")])
        task.finish("Done.")
    assert list(theatre.holds.values()) == ["7A"]


@pytest.mark.parametrize("is_answered", [True, False], ids=["verify", "probe"])
@pytest.mark.parametrize("kind", ["sync", "async tool", "async"])
def test_a_check_that_hangs_costs_its_lease_once_and_repeats_nothing(sandbox, kind, is_answered):
    payments = {}
    checks = []
    may_hang = threading.Event()
    released = threading.Event()

    def pay(order: int, key: str = KEY) -> None:
        payments.setdefault(order, []).append(key)
        if not (is_answered or may_hang.is_set()):
            raise TimeoutError

    async def pay_async(order: int, key: str = KEY) -> None:
        pay(order, key)

    def check():
        if not may_hang.is_set():
            raise ConnectionError
        checks.append("asked")
        released.wait(60)
        checks.append("answered")
        return Undone()

    async def check_async():
        if not may_hang.is_set():
            raise ConnectionError
        checks.append("asked")
        await asyncio.sleep(60)
        checks.append("answered")
        return Undone()

    options = {"resources": ["input.order"], "key_ttl": "24h", "settles_in": "1ms"}
    charge = compensable("charge", **options)(pay if kind == "sync" else pay_async)
    charge.undo(lease="1s")(lambda key=KEY: payments.clear())
    charge.verify(check_async if kind == "async" else check)
    charge.probe(lease="1s")(check_async if kind == "async" else check)

    def work():
        for order in (1, 2):
            charge(order) if kind == "sync" else asyncio.run(charge(order))

    fail_after(sandbox, work, OSError)
    may_hang.set()
    with job():
        work()
    assert checks == ["asked"]
    released.set()
    assert [len(set(keys)) for keys in payments.values()] == [1, 1]
    assert sum(map(len, payments.values())) == (2 if is_answered else 3)  # only an unanswered call is sent again


def test_a_row_that_is_written_again_is_verified_on_the_threads_own_connection(sandbox, tmp_path):
    connections = {}  # one for each thread, as an ORM keeps them

    def db():
        thread = threading.current_thread()
        if thread not in connections:
            connections[thread] = sqlite3.connect(tmp_path / "db", check_same_thread=False)
        return connections[thread]

    @compensable("seats.hold", settles_in="1ms")
    def hold(key: str = KEY) -> None:
        db().execute("insert into holds values (?)", [key])

    hold.undo()(lambda key=KEY: None)
    hold.verify(lambda: StillThere() if db().execute("select * from holds").fetchall() else Undone())

    def work():
        with db():
            hold()

    db().executescript("create table holds (key)")
    fail_after(sandbox, work)
    db().executescript("delete from holds")
    with job():
        work()
    assert (len(db().execute("select * from holds").fetchall()), sandbox.incidents()) == (1, [])
    for connection in connections.values():
        connection.close()


@pytest.mark.parametrize(("has_lapsed", "requests"), [(False, 1), (True, 2)])
def test_only_the_jobs_own_thread_finds_an_effect_gone(sandbox, has_lapsed, requests):
    tenant = threading.local()
    tenant.holds = []
    sent = []

    @compensable("seats.hold", settles_in="1ms")
    def hold(key: str = KEY) -> None:
        sent.append(key)
        tenant.holds.append(key)

    def check():
        holds = tenant.holds if has_lapsed else getattr(tenant, "holds", [])  # another thread raises, or finds nothing
        return StillThere() if holds else Undone()

    hold.undo()(lambda key=KEY: None)
    hold.verify(check)
    fail_after(sandbox, hold)
    if has_lapsed:
        tenant.holds.clear()
    with job():
        hold()
    assert (len(sent), len(tenant.holds), sandbox.incidents()) == (requests, 1, [])


@pytest.mark.parametrize(("has_lapsed", "requests"), [(False, 1), (True, 2)])
def test_a_retry_is_put_off_while_a_missing_effect_may_yet_appear(sandbox, monkeypatch, has_lapsed, requests):
    sent, shown = [], []
    monkeypatch.setattr(missing_effects, "SETTLING_WAIT_MS", 1)

    @compensable("seats.hold", settles_in="10m")
    def hold(key: str = KEY) -> None:
        sent.append(key)

    hold.undo()(lambda key=KEY: None)
    hold.verify(lambda: StillThere() if len(sent) in shown else Undone())
    fail_after(sandbox, hold)
    with pytest.raises(AlreadyRunning, match="may yet appear"), job():
        hold()
    shown.append(requests)
    if has_lapsed:
        wall_ms = clock.wall_ms
        monkeypatch.setattr(clock, "wall_ms", lambda: wall_ms() + 600_000)
    with job():
        hold()
    assert (len(sent), sandbox.incidents()) == (requests, [])

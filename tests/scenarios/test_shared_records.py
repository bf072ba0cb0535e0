"""Calls of one workflow tree write the same record, and do not spoil each other's undo."""

import asyncio
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from contextvars import copy_context
from types import SimpleNamespace

import pytest

from amends.integrations import answering
from amends.integrations.tool_loop import protect
from amends.producers import workflow
from amends.producers.execution import captures
from amends.testing import AgentKilled, Sandbox
from amends.tools import compensable, contract, reversible

PATIENCE_S = 30


class BrokenError(Exception):
    pass


@pytest.fixture
def sandbox():
    with Sandbox() as opened:
        yield opened


def incidents(sandbox):
    sandbox.advance("1h")
    return [str(each.kind) for each in sandbox.incidents()]


class Settings:
    def __init__(self, resources=("input.name",)):
        self.values = {"host": "old", "port": "old"}
        self.is_read_only = False
        self.before_restore = lambda: None

        @reversible(
            "settings.set",
            resources=list(resources),
            idempotency="natural",
            refused_by=(PermissionError,),
            label="the {name} {value}",
        )
        def put(name: str, value: str) -> None:
            if self.is_read_only:
                raise PermissionError
            self.values[name] = value

        @put.capture(writes="input.value")
        def read(name: str) -> str:
            return self.values[name]

        @put.restore(arguments={"name": "input.name", "value": "captured"})
        def put_back(name: str, value: str) -> None:
            self.before_restore()
            self.values[name] = value

        self.put = put


class Child:
    """A child workflow that stays open beside its parent's code."""

    def __init__(self, id):
        self.run = copy_context().run
        self._block = workflow(id)
        self.run(self._block.__enter__)

    def succeed(self):
        self.run(self._block.__exit__, None, None, None)

    def fail(self):
        self.run(self._block.fail, "it has stalled")
        self.succeed()

    def stop(self, error):
        self.run(self._block.__exit__, type(error), error, None)


def start_writer(id, settings, value="new"):
    child = Child(id)
    child.run(settings.put, "host", value)
    return child


# --- parallel calls ---------------------------------------------------------------------------------------------------


def with_labels(labels):
    def declare(function):
        tool = reversible(f"tracker.{function.__name__}", resources=["input.issue"])(function)
        tool.capture(lambda issue: list(labels))
        tool.restore(arguments={"old": "captured"})(lambda old: labels.__setitem__(slice(None), old))
        return tool

    return declare


def test_parallel_tasks_on_one_record_are_undone(sandbox):
    labels = ["bug"]

    @with_labels(labels)
    async def add(issue: int, label: str) -> None:
        await asyncio.sleep(0.01)
        labels.append(label)

    @compensable("tracker.triage")
    async def triage(issue: int) -> None:
        await asyncio.gather(add(issue, "inner 1"), add(issue, "inner 2"))

    triage.undo(arguments={})(lambda: None)

    async def main():
        async with workflow("test"):
            await asyncio.gather(*(add(7, str(number)) for number in range(40)))
            await triage(7)
            raise BrokenError

    with suppress(BrokenError):
        asyncio.run(main())
    assert (incidents(sandbox), labels) == ([], ["bug"])


def test_parallel_threads_on_one_record_are_undone(sandbox):
    labels, both = ["bug"], threading.Barrier(2)

    @with_labels(labels)
    def add(issue: int, label: str) -> None:
        with suppress(threading.BrokenBarrierError):
            both.wait(0.3)
        labels.append(label)

    with sandbox.failing_workflow(), ThreadPoolExecutor() as pool:
        for call in [pool.submit(copy_context().run, add, 7, label) for label in "ab"]:
            call.result()
    assert (incidents(sandbox), labels) == ([], ["bug"])


@pytest.mark.parametrize("other", ["another record", "no capture", "its own inner call", "past the limit"])
def test_a_call_runs_beside_a_running_capture(sandbox, monkeypatch, other):
    monkeypatch.setattr(captures, "WAIT_MS", 1 if other == "past the limit" else 2_000 * PATIENCE_S)

    async def main():
        is_running, has_run = asyncio.Event(), asyncio.Event()

        async def add(issue: int) -> None:
            has_run.set()

        second = compensable("tracker.add", resources=["input.issue"])(add) if other == "no capture" else None
        second = second or with_labels([])(add)

        @with_labels([])
        async def first(issue: int) -> None:
            is_running.set()
            await (second(issue) if other == "its own inner call" else has_run.wait())

        async with workflow("test"), asyncio.timeout(PATIENCE_S):
            running = asyncio.create_task(first(7))
            await is_running.wait()
            if other != "its own inner call":
                await second(8 if other == "another record" else 7)
            await running

    asyncio.run(main())


def test_nobody_waits_for_a_call_that_has_hung_for_the_whole_limit(sandbox, monkeypatch):
    monkeypatch.setattr(captures, "WAIT_MS", 2_000 * PATIENCE_S)
    labels = []

    async def main():
        is_running, go_on = asyncio.Event(), asyncio.Event()

        @with_labels(labels)
        async def add(issue: int, label: str) -> None:
            if label == "hangs":
                is_running.set()
                await go_on.wait()
            labels.append(label)

        async with workflow("test"), asyncio.timeout(PATIENCE_S):
            running = asyncio.create_task(add(7, "hangs"))
            await is_running.wait()
            monkeypatch.setattr(captures, "time", SimpleNamespace(monotonic=lambda: time.monotonic() + 2 * PATIENCE_S))
            await add(7, "replaces it")
            go_on.set()
            await running

    asyncio.run(main())
    assert labels == ["replaces it", "hangs"]


def test_a_cancelled_waiter_makes_no_call_and_holds_nothing_up(sandbox, monkeypatch):
    monkeypatch.setattr(captures, "WAIT_MS", 2_000 * PATIENCE_S)
    labels = []

    async def main():
        is_running, go_on = asyncio.Event(), asyncio.Event()

        @with_labels(labels)
        async def add(issue: int, label: str) -> None:
            is_running.set()
            await go_on.wait()
            labels.append(label)

        async with workflow("test"), asyncio.timeout(PATIENCE_S):
            running = asyncio.create_task(add(7, "a"))
            await is_running.wait()
            with suppress(TimeoutError):
                await asyncio.wait_for(add(7, "b"), 0.1)
            assert not labels
            go_on.set()
            await running
            await add(7, "b")

    asyncio.run(main())
    assert (incidents(sandbox), labels) == ([], ["a", "b"])


# --- a child that fails by itself -------------------------------------------------------------------------------------


@pytest.mark.parametrize("resources", [["input.name"], []])
@pytest.mark.parametrize("writer", ["sibling", "parent"])
def test_a_failed_childs_undo_leaves_a_later_write(sandbox, writer, resources):
    settings = Settings(resources)
    with workflow("test"):
        first = start_writer("first", settings)
        first.run(settings.put, "port", "new")
        if writer == "parent":
            settings.put("host", "new")
        else:
            start_writer("second", settings).succeed()
        first.fail()
    assert incidents(sandbox) == ["undo_withheld"]
    assert settings.values == {"host": "new", "port": "old"}
    assert ("'test'" if writer == "parent" else "'second'") in sandbox.incidents()[0].detail


@pytest.mark.parametrize(("decision", "host"), [("accept-loss", "new"), ("undo-anyway", "old")])
def test_an_operator_decides(sandbox, decision, host):
    settings = Settings()
    with workflow("test"):
        first = start_writer("first", settings)
        settings.put("host", "new")
        first.fail()
    sandbox.decide(*sandbox.incidents(), decision)
    assert (incidents(sandbox), settings.values["host"]) == ([], host)


@pytest.mark.parametrize("value", ["new", "newer"])
@pytest.mark.parametrize("order", [(0, 1), (1, 0)])
def test_the_undo_goes_ahead_once_the_later_writer_is_undone(sandbox, order, value):
    settings = Settings()
    with workflow("test"):
        children = start_writer("first", settings), start_writer("second", settings, value)
        for number in order:
            children[number].fail()
    assert (incidents(sandbox), settings.values["host"]) == ([], "old")


@pytest.mark.parametrize(("is_retried", "host", "expected"), [(False, "old", []), (True, "new", ["undo_withheld"])])
def test_a_refused_write_withholds_nothing_until_its_retry_succeeds(sandbox, is_retried, host, expected):
    settings = Settings()
    with workflow("test"):
        first = start_writer("first", settings)
        settings.is_read_only = True
        with pytest.raises(PermissionError):
            settings.put("host", "new")
        settings.is_read_only = False
        if is_retried:
            settings.put("host", "new")
        first.fail()
    assert (incidents(sandbox), settings.values["host"]) == (expected, host)


@pytest.mark.parametrize("ending", [Child.fail, Child.succeed])
@pytest.mark.parametrize("writer", ["sibling", "parent"])
def test_a_failing_root_undoes_both_writes(sandbox, writer, ending):
    settings = Settings()
    with sandbox.failing_workflow():
        first = start_writer("first", settings)
        if writer == "parent":
            settings.put("host", "new")
        else:
            start_writer("second", settings).succeed()
        ending(first)
    assert (incidents(sandbox), settings.values["host"]) == ([], "old")


@pytest.mark.parametrize(
    ("ending", "host", "expected"), [(Child.fail, "new", ["child_waits", "undo_withheld"]), (Child.succeed, "old", [])]
)
def test_a_grandchilds_write_shares_the_fate_of_its_parent(sandbox, ending, host, expected):
    settings = Settings()
    with workflow("test"):
        first = Child("first")
        first.run(start_writer, "inner", settings).succeed()
        settings.put("host", "new")
        ending(first)
    if ending is Child.succeed:
        sandbox.roll_back()
    assert (sorted(incidents(sandbox)), settings.values["host"]) == (expected, host)


def test_a_write_long_after_a_childs_rollback_opens_no_incident(sandbox):
    settings = Settings()
    with workflow("test"):
        start_writer("first", settings).stop(BrokenError())
        sandbox.advance("3h")
        assert settings.values["host"] == "old"
        settings.put("host", "new")
    assert (incidents(sandbox), settings.values["host"]) == ([], "new")


def test_the_undo_of_a_child_that_has_gone_silent_is_withheld(sandbox):
    settings = Settings()
    with workflow("test"):
        first = start_writer("first", settings)
        start_writer("second", settings).succeed()
        first.stop(asyncio.CancelledError())
    assert (incidents(sandbox), settings.values["host"]) == (["undo_withheld"], "new")


def test_a_later_writer_that_goes_silent_leaves_the_first_write_to_an_operator(sandbox):
    settings = Settings()
    with workflow("test"):
        first = start_writer("first", settings)
        start_writer("second", settings).stop(asyncio.CancelledError())
        first.fail()
    assert (incidents(sandbox), settings.values["host"]) == (["undo_withheld"], "new")
    sandbox.decide(*sandbox.incidents(), "undo-anyway")
    assert (incidents(sandbox), settings.values["host"]) == ([], "old")


@pytest.mark.parametrize("after_effect", [False, True])
@pytest.mark.parametrize("killed", ["first", "second", "root"])
def test_a_killed_process_has_all_its_writes_undone(sandbox, killed, after_effect):
    settings = Settings()
    children = {}
    with suppress(AgentKilled), workflow("test"):
        children = {"first": start_writer("first", settings), "second": start_writer("second", settings)}
        sandbox.kill_in(settings.put, after_effect=after_effect)
        (children.get(killed) or copy_context()).run(settings.put, "port", "new")
    for child in children.values():
        child.stop(AgentKilled())
    assert (incidents(sandbox), settings.values) == ([], {"host": "old", "port": "old"})


def test_an_undo_that_waits_for_its_retry_is_withheld(sandbox):
    settings = Settings()
    with workflow("test"):
        sandbox.fail_undo(settings.put, times=None)
        start_writer("first", settings).stop(BrokenError())
        sandbox.advance("5s")
        settings.put("host", "new")
        sandbox.clear_faults()
    assert (incidents(sandbox), settings.values["host"]) == (["undo_withheld"], "new")


def test_an_undo_that_is_running_when_the_later_write_begins_is_reported(sandbox):
    settings = Settings()
    is_restoring, has_written = threading.Event(), threading.Event()
    settings.before_restore = lambda: (is_restoring.set(), has_written.wait(PATIENCE_S))
    with workflow("test"), ThreadPoolExecutor() as pool:
        pool.submit(start_writer("first", settings).fail)
        assert is_restoring.wait(PATIENCE_S)
        settings.put("host", "new")
        has_written.set()
    assert (incidents(sandbox), settings.values["host"]) == (["contradiction"], "old")
    assert "'test' wrote the same record" in sandbox.incidents()[0].detail


def test_a_child_that_stalls_inside_its_call_does_not_revert_its_replacement(sandbox, monkeypatch):
    monkeypatch.setattr(captures, "WAIT_MS", 1)
    labels, is_stalled, is_replaced = [], threading.Event(), threading.Event()

    @with_labels(labels)
    def replace_all(issue: int, label: str) -> None:
        labels[:] = [label]
        if not is_stalled.is_set():
            is_stalled.set()
            is_replaced.wait(PATIENCE_S)

    with workflow("test"), ThreadPoolExecutor() as pool:
        first = Child("first")
        stalled = pool.submit(first.run, replace_all, 7, "urgent")
        assert is_stalled.wait(PATIENCE_S)
        replace_all(7, "urgent")
        is_replaced.set()
        stalled.result()
        first.fail()
    assert (incidents(sandbox), labels) == (["undo_withheld"], ["urgent"])


def test_an_undo_that_is_already_commanded_when_the_later_write_begins_is_reported(sandbox, monkeypatch):
    settings, commands = Settings(), []
    processor = sandbox._parts.processor
    deliver = processor.on_command
    with workflow("test"):
        first = start_writer("first", settings)
        with monkeypatch.context() as patch:
            patch.setattr(processor, "on_command", lambda *command: commands.append(command))
            first.stop(BrokenError())
            sandbox.advance("1s")
            settings.put("host", "new")
        assert commands
        for command in commands:
            deliver(*command)
    assert (incidents(sandbox), settings.values["host"]) == (["contradiction"], "old")


@pytest.mark.parametrize(("value", "has_notice"), [("new", False), ("newer", True)])
def test_the_notice_does_not_call_a_withheld_write_unfinished(sandbox, value, has_notice):
    settings = Settings()

    def run(value, before_failing=None):
        with protect([settings.put]).task() as task:
            task.call_tools([("put", {"name": "host", "value": value}, "call_1")])
            if before_failing:
                before_failing()
                raise BrokenError
            task.finish("Done.")

    def delegate() -> str:
        beside = copy_context()
        with suppress(BrokenError):
            run("new", lambda: beside.run(run, value))
        return "Done."

    planner = protect([delegate], contracts=[contract("delegate", effect="none")], chat="keep")
    with answering("m1") as turn, planner.task(thread="ada") as task:
        task.call_tools([("delegate", {}, "call_1")])
        task.finish("Done.")
    assert (incidents(sandbox), settings.values["host"]) == (["undo_withheld"], value)
    assert (turn.notice or "").endswith("may be undone where that is possible: the host new.") == has_notice
    assert bool(turn.notice) == has_notice


def test_an_undo_that_restores_nothing_is_not_withheld(sandbox):
    balances = {"ada": 100}

    @compensable("bank.debit", resources=["input.account"])
    def debit(account: str, cents: int) -> None:
        balances[account] -= cents

    @debit.undo(arguments={"account": "input.account", "cents": "input.cents"}, commutes=True)
    def credit(account: str, cents: int) -> None:
        balances[account] += cents

    debit.capture(lambda account: balances[account])
    with workflow("test"):
        child = Child("child")
        child.run(debit, "ada", 10)
        debit("ada", 5)
        child.fail()
    assert (incidents(sandbox), balances) == ([], {"ada": 95})

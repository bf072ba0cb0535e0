"""However a handler ends, it yields a result and the compensator survives (C21, C22, C23)."""

from __future__ import annotations

import asyncio
import os
import subprocess
import sys
import threading
from collections.abc import AsyncIterator, Callable, Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import psutil
import pytest
import pytest_asyncio
from tests.support.misbehaving_tools import LET_GO

from amends.compensators.command import fastest_loop, run_to_its_end
from amends.compensators.core.effects import (
    AskProbe,
    AskVerify,
    CallForward,
    CallUndo,
    Inconclusive,
    IsStillThere,
    IsUndone,
    NotBegun,
    NotDeployed,
    Refused,
    Succeeded,
    Uncertain,
)
from amends.compensators.core.handler_results import call_answer
from amends.compensators.execution import process_pool
from amends.compensators.execution.handler_runner import Handlers, PastStep, StepGone, StepOutOfReach
from amends.compensators.execution.process_pool import ModulesBroken, ProcessPool
from amends.compensators.execution.watchdog import EXIT_CODE, LoopWatchdog
from amends.local.servers.readiness import wait_for
from amends.schemas.commands import ProbeCommand, ResendCommand, UndoCommand, UndoEntry
from amends.schemas.contract import Idempotency
from amends.schemas.facts import Decision
from amends.schemas.payload.codec import decode_payload, encode_payload
from amends.tools.registry import HandlerRegistry
from amends.tools.step import Step

pytestmark = [pytest.mark.asyncio(loop_scope="module"), pytest.mark.slow]

MODULE = "tests.support.misbehaving_tools"
ROOT = Path(__file__).resolve().parents[4]
LEASE_MS = 20_000
BOTH = pytest.mark.parametrize("tool", ["odd.plain", "odd.coroutine"])


@pytest.fixture(scope="module")
def tools() -> HandlerRegistry:
    registry = HandlerRegistry()
    registry.load([MODULE])
    return registry


@pytest.fixture
def watchdog() -> Iterator[LoopWatchdog]:
    stuck: list[str] = []
    watchdog = LoopWatchdog(stuck.append)
    yield watchdog
    watchdog.stop()
    assert stuck == []


@pytest_asyncio.fixture(loop_scope="module", scope="module")
async def pool() -> AsyncIterator[ProcessPool]:
    pool = ProcessPool([MODULE], 1)
    await pool.start()
    yield pool
    await pool.close()


@pytest.fixture
def handlers(tools: HandlerRegistry, pool: ProcessPool, watchdog: LoopWatchdog) -> Handlers:
    return Handlers(tools, pool, watchdog)


@dataclass
class Source:
    """A step as a ledger would have it."""

    how: str = "none"
    contract: bytes | None = None
    error: Exception | None = None
    asked: tuple[int, int, str] | None = None

    async def past_step(self, started_offset: int, outcome_offset: int, key: str) -> PastStep:
        self.asked = (started_offset, outcome_offset, key)
        if self.error is not None:
            raise self.error
        return PastStep(Step("w", "s1", "t", "", key, {"how": self.how}), self.contract)


def undo_of(
    tool: str, how: str, lease_ms: int = LEASE_MS, *, begin_within_ms: int | None = None, **more: Any
) -> CallUndo:
    entry = entry_of(tool, how, **more)
    command = UndoCommand("w", 0, 1, "odd", 5, (entry,))
    return CallUndo(command, entry, lease_ms // 2 if begin_within_ms is None else begin_within_ms, lease_ms)


def entry_of(tool: str, how: str, **more: Any) -> UndoEntry:
    arguments = encode_payload({"how": how})
    options: dict[str, Any] = {"handler": tool, "arguments": arguments, "started_offset": 3, "outcome_offset": 4}
    return UndoEntry(
        step_id="s1", tool_name=tool, generation=0, attempt=1, key="undo-key", lease_ms=LEASE_MS, settle_ms=1,
        idempotency=Idempotency.KEY, **(options | more),
    )  # fmt: skip


def verify_of(tool: str, how: str) -> AskVerify:
    entry = entry_of(tool, how, verify=tool)
    return AskVerify(UndoCommand("w", 0, 1, "odd", 5, (entry,)), entry, LEASE_MS)


def probe_of(tool: str) -> AskProbe:
    return AskProbe(ProbeCommand("w", 0, 1, "odd", 5, "s1", tool, tool, 1, ("a",), LEASE_MS, "do-key", 3))


def resend_of(tool: str) -> CallForward:
    command = ResendCommand(
        "w", 0, 1, "odd", 5, "s1", tool, 1, ("a",), "do-key", LEASE_MS, 1, Idempotency.KEY, 3
    )  # fmt: skip
    return CallForward(command, LEASE_MS // 2, LEASE_MS)


# --- undo -----------------------------------------------------------------------------------------------------------


@BOTH
@pytest.mark.parametrize(
    ("how", "nothing"), [("none", False), ("plain", False), ("undone", False), ("already", False), ("nothing", True)]
)
async def test_an_undo_that_returns_has_succeeded(handlers: Handlers, tool: str, how: str, nothing: bool) -> None:
    answer = await handlers.call_undo(undo_of(tool, how), Source())
    assert isinstance(answer, Succeeded)
    assert answer.nothing == nothing


@pytest.mark.failure_case("C23")
@BOTH
@pytest.mark.parametrize(
    ("how", "retryable", "key_refused"),
    [("refused", True, False), ("over", False, False), ("not undone", False, True)],
)
async def test_only_a_declared_refusal_says_that_nothing_happened(
    handlers: Handlers, tool: str, how: str, retryable: bool, key_refused: bool
) -> None:
    answer = await handlers.call_undo(undo_of(tool, how), Source())
    assert isinstance(answer, Refused)
    assert (answer.retryable, answer.key_refused) == (retryable, key_refused)


@pytest.mark.failure_case("C21")
@BOTH
@pytest.mark.parametrize(
    "how",
    [
        "raises", "rude", "wordless", "interrupt", "cancelled", "exit", "stop", "still there", "unknown", "present",
        "absent", "error value", "typed error", "class", "generator", "awaitable",
    ],
)  # fmt: skip
async def test_every_other_outcome_is_unknown_and_the_worker_survives(handlers: Handlers, tool: str, how: str) -> None:
    answer = await handlers.call_undo(undo_of(tool, how), Source())
    assert isinstance(answer, Uncertain)
    assert len(answer.error.message) <= 500
    again = await handlers.call_undo(undo_of(tool, "none"), Source())
    assert isinstance(again, Succeeded)


@pytest.mark.failure_case("C21")
async def test_a_generator_does_not_count_as_an_executed_undo(handlers: Handlers) -> None:
    assert isinstance(await handlers.call_undo(undo_of("odd.generator", "none"), Source()), Uncertain)


@pytest.mark.failure_case("C21")
@BOTH
async def test_a_huge_value_is_truncated(handlers: Handlers, tool: str) -> None:
    answer = await handlers.call_undo(undo_of(tool, "huge"), Source())
    assert isinstance(answer, Succeeded)
    assert answer.output_payload is not None
    assert len(answer.output_payload) < 10_000


@BOTH
async def test_an_undo_can_read_its_key_and_its_step(handlers: Handlers, tool: str) -> None:
    answer = await handlers.call_undo(undo_of(tool, "key"), Source())
    assert isinstance(answer, Succeeded)
    assert answer.output_payload is not None
    output = decode_payload(answer.output_payload)
    assert (output["key"], output["step"]) == ("undo-key", "s1")
    assert (output["process"] == os.getpid()) == (tool == "odd.coroutine"), "plain functions run elsewhere"


@pytest.mark.failure_case("C21")
@BOTH
async def test_a_hanging_handler_is_ended_at_its_lease_and_the_next_one_runs(handlers: Handlers, tool: str) -> None:
    await handlers.call_undo(undo_of(tool, "none"), Source())  # the process that another test ended is back
    answer = await handlers.call_undo(undo_of(tool, "hang", lease_ms=1_000), Source())
    assert isinstance(answer, Uncertain)
    assert isinstance(await handlers.call_undo(undo_of(tool, "none"), Source()), Succeeded)


ON_LINUX = pytest.mark.skipif(sys.platform != "linux", reason="only Linux has the timer")


@ON_LINUX
async def test_a_handler_frozen_with_its_worker_past_its_lease_is_killed_before_it_sends(
    handlers: Handlers, pool: ProcessPool
) -> None:
    """Seen in a killing run: it woke behind the next attempt, and refunded once more."""
    await handlers.call_undo(undo_of("odd.plain", "none"), Source())
    (child,) = pool._children
    frozen = undo_of("odd.plain", "frozen", lease_ms=1_000, begin_within_ms=1_000)
    asked = asyncio.create_task(handlers.call_undo(frozen, Source()))
    await asyncio.sleep(0)
    is_killed = wait_for(lambda: _is_dead(child.pid), alive=lambda: True, deadline_ms=10_000)  # the loop stands still
    answer = await asked
    assert is_killed
    assert isinstance(answer, Uncertain)
    assert answer.error.type == "amends.LeaseOver"


@ON_LINUX
async def test_the_lease_of_a_finished_handler_kills_no_process(handlers: Handlers, pool: ProcessPool) -> None:
    await handlers.call_undo(undo_of("odd.plain", "none"), Source())
    (child,) = pool._children
    assert isinstance(await handlers.call_undo(undo_of("odd.plain", "none", lease_ms=1_000), Source()), Succeeded)
    assert not wait_for(lambda: _is_dead(child.pid), alive=lambda: True, deadline_ms=1_200)


@pytest.mark.parametrize("turns", range(12))
async def test_a_pool_that_is_closed_while_a_process_is_replaced_leaves_none(turns: int) -> None:
    """What it left was found by the collector, and failed whichever test was running then."""
    pool = ProcessPool(["colorsys"], 1)  # by which its processes are told from those of the other tests
    pool._replacing.add(asyncio.create_task(pool._add_again()))
    for _ in range(turns):
        await asyncio.sleep(0)
    await pool.close()
    assert not [each for each in psutil.process_iter(["ppid", "cmdline"]) if _is_ours(each.info, "colorsys")]


async def test_a_service_that_hangs_does_not_hold_up_another(tools: HandlerRegistry, watchdog: LoopWatchdog) -> None:
    pool = ProcessPool([MODULE], 1)
    await pool.start()
    handlers = Handlers(tools, pool, watchdog)
    hung = [asyncio.create_task(handlers.call_undo(undo_of("odd.plain", "hang", 100_000), Source())) for _ in range(3)]
    try:
        while not pool._free.empty():  # noqa: ASYNC110 - the pool has no event for a process that is taken
            await asyncio.sleep(0.01)
        for _ in range(2):
            other = undo_of("other.plain", "none", 60_000, handler="odd.plain")
            assert isinstance(await handlers.call_undo(other, Source()), Succeeded)
        assert (len(pool._children), any(each.done() for each in hung)) == (2, False)
    finally:
        for each in hung:
            each.cancel()
        await asyncio.wait(hung)
        await pool.close()


async def test_the_pool_grows_to_a_services_share_and_shrinks_when_idle(
    tools: HandlerRegistry, watchdog: LoopWatchdog, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(process_pool, "KEPT_MAX", 1)
    monkeypatch.setattr(process_pool, "SHRINK_EVERY_MS", 10)
    pool = ProcessPool([MODULE], 2)
    await pool.start()
    handlers = Handlers(tools, pool, watchdog)

    async def wait_for_processes(count: int) -> None:
        async with asyncio.timeout(60):
            while len(pool._children) != count or pool._replacing:  # noqa: ASYNC110 - the pool has no event for this
                await asyncio.sleep(0.01)

    assert len(pool._children) == 1
    hung = [asyncio.create_task(handlers.call_undo(undo_of("odd.plain", "hang", 200_000), Source())) for _ in range(3)]
    try:
        await wait_for_processes(2)
        for each in hung:
            each.cancel()
        await asyncio.wait(hung)
        await wait_for_processes(1)
        assert isinstance(await handlers.call_undo(undo_of("odd.plain", "none"), Source()), Succeeded)
    finally:
        await pool.close()


def _is_ours(process: dict[str, Any], module: str) -> bool:
    return process["ppid"] == os.getpid() and module in (process["cmdline"] or ())


def _is_dead(pid: int) -> bool:
    try:
        return psutil.Process(pid).status() == psutil.STATUS_ZOMBIE
    except psutil.NoSuchProcess:
        return True


async def test_a_process_that_a_handler_forks_answers_no_invocation(handlers: Handlers) -> None:
    for how in ("forks", "refused", "plain", "forks", "refused", "none"):
        answer = await handlers.call_undo(undo_of("odd.plain", how), Source())
        if how == "refused":
            assert isinstance(answer, Refused)
        else:
            assert isinstance(answer, Succeeded)
            assert not answer.nothing
        await asyncio.sleep(0.05)


@pytest.mark.failure_case("C21")
async def test_a_process_that_dies_gives_a_result_and_is_replaced(handlers: Handlers, pool: ProcessPool) -> None:
    before = pool.killed
    answer = await handlers.call_undo(undo_of("odd.plain", "die"), Source())
    assert isinstance(answer, Uncertain)
    assert pool.killed == before + 1
    assert isinstance(await handlers.call_undo(undo_of("odd.plain", "none"), Source()), Succeeded)


async def test_an_invocation_that_finds_no_free_process_in_time_is_not_started(handlers: Handlers) -> None:
    hanging = asyncio.create_task(handlers.call_undo(undo_of("odd.plain", "hang", lease_ms=700), Source()))
    await asyncio.sleep(0)
    answer = await handlers.call_undo(undo_of("odd.plain", "none", lease_ms=200), Source())
    assert isinstance(answer, NotBegun)
    assert isinstance(await hanging, Uncertain)


@BOTH
async def test_an_invocation_past_its_deadline_is_not_started(handlers: Handlers, tool: str) -> None:
    answer = await handlers.call_undo(undo_of(tool, "none", begin_within_ms=0), Source())
    assert isinstance(answer, NotBegun)


@pytest.mark.parametrize("how", ["stubborn", "holds the loop"])
async def test_a_coroutine_that_does_not_end_with_its_lease_ends_the_worker(tools: HandlerRegistry, how: str) -> None:
    stuck = threading.Event()
    messages: list[str] = []

    def on_stuck(reason: str) -> None:
        messages.append(reason)
        stuck.set()

    watchdog = LoopWatchdog(on_stuck, grace_ms=200)
    try:
        await Handlers(tools, None, watchdog).call_undo(undo_of("odd.coroutine", how, lease_ms=100), Source())
        assert stuck.is_set()
        assert "odd.coroutine" in messages[0]
    finally:
        watchdog.stop()


async def test_an_undo_whose_thread_outlives_its_lease_ends_the_worker(
    tools: HandlerRegistry,
) -> None:
    LET_GO.clear()
    watchdog = LoopWatchdog(lambda _: LET_GO.set(), grace_ms=200)
    try:
        effect = undo_of("odd.coroutine", "in a thread", lease_ms=300, begin_within_ms=LEASE_MS)
        answer = await Handlers(tools, None, watchdog).call_undo(effect, Source())
        assert (type(answer), LET_GO.is_set()) == (Uncertain, True)
    finally:
        LET_GO.set()
        watchdog.stop()


@pytest.mark.parametrize("loop_factory", [None, fastest_loop()], ids=["asyncio", "fastest"])
async def test_an_exit_in_a_task_of_a_handler_is_its_answer_and_the_worker_lives(
    handlers: Handlers, loop_factory: Callable[[], asyncio.AbstractEventLoop] | None
) -> None:
    answers: list[object] = []

    async def work() -> None:
        answers.append(await handlers.call_undo(undo_of("odd.coroutine", "exit in a task"), Source()))

    def worker() -> None:
        with asyncio.Runner(loop_factory=loop_factory) as runner:
            run_to_its_end(runner.get_loop(), work())

    await asyncio.to_thread(worker)
    assert [type(answer) for answer in answers] == [Uncertain]


async def test_a_sigterm_to_all_processes_of_a_worker_lets_its_undos_end(handlers: Handlers) -> None:
    assert isinstance(await handlers.call_undo(undo_of("odd.plain", "told to end"), Source()), Succeeded)


async def test_a_process_that_died_while_it_was_free_costs_no_undo_its_attempt(
    handlers: Handlers, pool: ProcessPool
) -> None:
    await handlers.call_undo(undo_of("odd.plain", "none"), Source())
    (child,) = pool._children
    child._process.kill()
    await child._process.wait()
    assert isinstance(await handlers.call_undo(undo_of("odd.plain", "none"), Source()), Succeeded)


async def test_a_typed_error_that_answers_a_re_send_is_no_success() -> None:
    assert isinstance(call_answer({"isError": True, "id": "ch_1"}), Uncertain)


# --- what is not there ----------------------------------------------------------------------------------------------


@pytest.mark.failure_case("C22")
@pytest.mark.parametrize(
    "effect",
    [
        undo_of("odd.renamed", "none"),
        undo_of("odd.bare", "none"),
        undo_of("odd.plain", "none", kind="http"),
        undo_of("odd.plain", "none", arguments=b'{"who": "x"}'),
        undo_of("odd.plain", "none", arguments=b"[1]"),
        undo_of("odd.plain", "none", arguments=b"\xff"),
        undo_of("odd.coroutine", "none", arguments=b'{"how": [7]}'),
    ],
)
async def test_a_handler_that_is_not_there_or_cannot_take_what_was_recorded_is_not_guessed(
    handlers: Handlers, effect: CallUndo
) -> None:
    answer = await handlers.call_undo(effect, Source())
    assert isinstance(answer, NotDeployed)
    assert answer.error.message


# --- verify, probe, call --------------------------------------------------------------------------------------------


@BOTH
@pytest.mark.parametrize(
    ("how", "kind"),
    [
        ("undone", IsUndone),
        ("already", IsUndone),
        ("nothing", IsUndone),
        ("still there", IsStillThere),
        ("unknown", Inconclusive),
        ("none", Inconclusive),
        ("plain", Inconclusive),
        ("raises", Inconclusive),
        ("exit", Inconclusive),
        ("present", Inconclusive),
    ],
)
async def test_a_verify_reports_undone_only_if_it_says_so_explicitly(
    handlers: Handlers, tool: str, how: str, kind: type[object]
) -> None:
    assert isinstance(await handlers.ask_verify(verify_of(tool, how), Source()), kind)


@BOTH
@pytest.mark.parametrize(
    ("how", "decision"),
    [
        ("present", Decision.PRESENT),
        ("absent", Decision.ABSENT),
        ("unknown", Decision.UNKNOWN),
        ("none", Decision.UNKNOWN),
        ("plain", Decision.UNKNOWN),
        ("rude", Decision.UNKNOWN),
        ("undone", Decision.UNKNOWN),
    ],
)
async def test_a_probe_gets_the_step_and_an_unclear_result_stays_unknown(
    handlers: Handlers, tools: HandlerRegistry, tool: str, how: str, decision: Decision
) -> None:
    declared = tools.tool(tool)
    assert declared is not None
    source = Source(how, contract=declared.contract_bytes)
    answer = await handlers.ask_probe(probe_of(tool), source)
    assert answer.decision is decision
    assert source.asked == (3, -1, "do-key")
    if decision is Decision.PRESENT:
        assert answer.output_payload is not None
        assert answer.undo_arguments is not None
        assert decode_payload(answer.output_payload) == {"id": "ch_9"}
        assert decode_payload(answer.undo_arguments) == {"how": "present"}


@pytest.mark.parametrize("tool", ["odd.renamed", "odd.generator"])
async def test_a_probe_that_is_not_deployed_is_unknown_with_that_reason(handlers: Handlers, tool: str) -> None:
    answer = await handlers.ask_probe(probe_of(tool), Source())
    assert answer.decision is Decision.UNKNOWN
    assert answer.error is not None
    assert tool in answer.error.message


@BOTH
async def test_a_call_is_sent_again_with_its_own_key_from_its_record(
    handlers: Handlers, tools: HandlerRegistry, tool: str
) -> None:
    declared = tools.tool(tool)
    assert declared is not None
    answer = await handlers.call_forward(resend_of(tool), Source("again", contract=declared.contract_bytes))
    assert isinstance(answer, Succeeded)
    assert answer.output_payload is not None
    assert answer.undo_arguments is not None
    assert decode_payload(answer.output_payload) == {"id": "again-do-key"}
    assert decode_payload(answer.undo_arguments) == {"how": "again"}


async def test_a_call_without_a_resend_handler_is_reported_as_not_deployed(handlers: Handlers) -> None:
    assert isinstance(await handlers.call_forward(resend_of("odd.bare"), Source()), NotDeployed)
    assert isinstance(await handlers.call_forward(resend_of("odd.renamed"), Source()), NotDeployed)


async def test_a_deleted_step_needs_an_operator_and_an_unreachable_one_is_retried(handlers: Handlers) -> None:
    gone = await handlers.call_forward(resend_of("odd.plain"), Source(error=StepGone("retention")))
    assert isinstance(gone, NotDeployed)
    later = await handlers.call_forward(resend_of("odd.plain"), Source(error=StepOutOfReach("no broker")))
    assert isinstance(later, NotBegun)


# --- the pool -------------------------------------------------------------------------------------------------------


async def test_modules_that_do_not_load_are_an_error_at_start() -> None:
    with pytest.raises(ModulesBroken, match="no_such_module"):
        await ProcessPool(["no_such_module"], 2).start()


_HANGING = f"""
import asyncio, os, time
from amends.compensators.clock import lease_clock_ms
from amends.compensators.execution.handler_input import Invocation
from amends.compensators.execution.process_pool import ProcessPool
from amends.tools.definition.handlers import Role
from amends.tools.runner import RunningStep

async def main():
    pool = ProcessPool(["{MODULE}"], 1)
    await pool.start()
    now_ms = lease_clock_ms()
    running = RunningStep("w", "s", "1", "k", "odd.plain")
    asked = Invocation(
        Role.UNDO, "odd.plain", running, {{"how": "hang"}}, None, None, now_ms + 9_000, now_ms + 30_000
    )
    task = asyncio.create_task(pool.run(asked))
    await asyncio.sleep(0.2)
    print(*[child.pid for child in pool._children], flush=True)
    await task

asyncio.run(main())
"""


async def test_a_worker_that_is_killed_takes_its_processes_with_it() -> None:
    command = [sys.executable, "-c", _HANGING]
    worker = subprocess.Popen(command, cwd=ROOT, stdout=subprocess.PIPE)  # noqa: ASYNC220 - it is killed, by hand
    try:
        assert worker.stdout is not None
        child = psutil.Process(int(await asyncio.to_thread(worker.stdout.readline)))
        worker.kill()
        await asyncio.to_thread(child.wait, 10)
        assert not child.is_running()
    finally:
        worker.kill()
        worker.wait()
        assert worker.stdout is not None
        worker.stdout.close()


async def test_the_watchdog_ends_the_process_and_says_where_it_was_stuck() -> None:
    program = """
import time
from amends.compensators.clock import lease_clock_ms
from amends.compensators.execution.watchdog import EXIT_CODE, LoopWatchdog
with LoopWatchdog(grace_ms=50).watching(lease_clock_ms(), "the undo of odd"):
    time.sleep(30)
"""
    ended = await asyncio.to_thread(
        subprocess.run, [sys.executable, "-c", program], capture_output=True, text=True, timeout=20, cwd=ROOT
    )
    assert ended.returncode == EXIT_CODE
    assert "the undo of odd is still running" in ended.stderr
    assert 'File "<string>", line 6' in ended.stderr

"""The work that a call skips is still done whenever it matters."""

from __future__ import annotations

import contextlib
import dataclasses
import gc
import pickle
import sys
import threading
import weakref

import pytest
from tests.support.flow_driver import RUNNING, contract

from amends.producers import workflow
from amends.producers.deduplication.call_log import CallLog
from amends.producers.execution.condition import SharedCondition
from amends.producers.flows.fencing import may_collide
from amends.producers.model.effects import Admit, Admitted, Recorded
from amends.producers.testing import memory_runtime
from amends.schemas.contract import RESULT, CallTerms, Idempotency, UndoTerms
from amends.schemas.facts import StepEvent, StepStatus, WorkflowStatus
from amends.tools import KEY, CallOptions, compensable
from amends.tools.arguments.expressions import Resolved, Unresolved, resolve
from amends.tools.runner import BoundCall, RunningStep


@compensable("shortcuts.book")
async def book(seat, idempotency_key: str = KEY):
    if seat is None:
        raise LookupError("no seat")
    return {"id": seat}


@book.undo(arguments={"id": "output.id"})
async def cancel(id: int, idempotency_key: str = KEY): ...


@pytest.mark.parametrize("seat", [1, None])
async def test_an_ended_scope_is_freed_without_a_garbage_collection(seat):
    async def run():
        with pytest.raises(LookupError) if seat is None else contextlib.nullcontext():
            async with workflow("w") as wf:
                scopes.append(weakref.ref(wf._session.scope))
                await book(seat)

    scopes = []
    gc.disable()
    try:
        with memory_runtime():
            await run()
        assert scopes[0]() is None
    finally:
        gc.enable()


@pytest.mark.slow
def test_a_heartbeat_thread_without_scopes_serves_the_next_one():
    beaten = threading.Event()
    with memory_runtime() as memory:
        with workflow("first", lease="240ms"):
            pass
        while not memory.runtime._heartbeat_thread._is_parked:
            beaten.wait(0.01)
        memory.ledger.fault = lambda event: beaten.set() if event.status is WorkflowStatus.HEARTBEAT else None
        with workflow("second", lease="6s"):  # too long a lease to wake the thread by shortening its interval
            assert beaten.wait(30)


def test_an_idle_workflow_costs_the_heartbeat_thread_few_calls():
    calls = []
    counted = threading.Event()
    with memory_runtime() as memory, contextlib.ExitStack() as stack:
        for number in range(50):
            stack.enter_context(workflow(f"idle-{number}", lease="3h", detached=True))
        thread = memory.runtime._heartbeat_thread

        def count_one_round(frame, event, _):
            if event == "call":
                calls.append(frame.f_code.co_name)
            if calls[-1:] == ["wait"]:
                sys.setprofile(None)
                counted.set()

        thread._deferred.append(lambda: sys.setprofile(count_one_round))
        thread._wake.set()
        assert counted.wait(60)
    assert len(calls) <= 5 * 50


def test_a_change_between_the_check_and_the_wait_is_not_missed():
    condition, answers = SharedCondition(), [True, None]

    def look():
        condition.announce()
        condition.announce()
        return answers.pop()

    assert condition.wait(look, 3_600_000)


def test_a_replanned_call_is_matched_to_a_step_from_the_history():
    log = CallLog("w")
    started = StepEvent("w", "s", "a", 0, StepStatus.STARTED, "payments.charge", call_id="c1", call_digest="equal")
    log.remember([(8, started), (9, dataclasses.replace(started, status=StepStatus.SUCCEEDED, output_payload=b"1"))])
    asked = Admit(contract(duplicates=RESULT), "charge", None, False, RUNNING, call_digest="equal", tool_call_id="c2")
    assert log.admit(asked, "b", 0) == Recorded("s", b"1")
    assert isinstance(log.admit(dataclasses.replace(asked, call_digest="other", tool_call_id="c3"), "c", 0), Admitted)


@pytest.mark.parametrize(
    ("terms", "captures", "tool_call_id", "collides"),
    [
        (CallTerms(Idempotency.NEITHER), False, None, True),
        (CallTerms(Idempotency.KEY, key_ttl_ms=None), False, None, False),
        (CallTerms(Idempotency.KEY, key_ttl_ms=3_600_000), False, None, True),
        (CallTerms(Idempotency.KEY, key_ttl_ms=86_400_000), False, None, False),
        (CallTerms(Idempotency.NATURAL), False, None, False),
        (CallTerms(Idempotency.NATURAL), True, None, True),
        (CallTerms(Idempotency.NATURAL), False, "c1", True),
    ],
)
def test_other_writers_matter_unless_the_service_deduplicates(terms, captures, tool_call_id, collides):
    asked = Admit(contract(call=terms, captures=captures), "charge", None, False, RUNNING, tool_call_id=tool_call_id)
    assert may_collide(asked, RUNNING.started_at_ms + 3_000_000) is collides


@pytest.mark.parametrize("text", ["input.id", "output.id || input.id", "@.input.id", "not_null(output.id, input.id)"])
def test_every_expression_that_reads_the_input_gets_it(text):
    found = resolve(contract(undo=UndoTerms("t", "lane", arguments={"id": text})), input={"id": 5}, output={})
    assert found == Resolved({"id": 5}, b'{"id":5}')


def test_a_scalar_of_another_type_is_still_validated():
    assert isinstance(book.tool.resolve({}, {"id": 5}), Resolved)
    assert isinstance(book.tool.resolve({}, {"id": "five"}), Unresolved)


def test_a_bound_call_shows_no_secrets():
    bound = BoundCall(book.tool, {}, CallOptions(), str, ("hunter2",), given={"password": "hunter2"})
    assert "hunter2" not in f"{bound!r} {bound.__rich_repr__()}"


def test_accepting_a_step_does_not_change_its_identity():
    one, other = (RunningStep("w", "s", "a", "k", "t") for _ in range(2))
    one.accepted("queued")
    assert len({one, other, pickle.loads(pickle.dumps(one))}) == 1
    assert (one != other, one != dataclasses.replace(one, key="other")) == (False, True)

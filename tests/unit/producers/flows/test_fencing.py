"""The strict fence: an irreversible call is never made if its epoch ended before its STARTED event was written."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace

import pytest
from tests.support.flow_driver import CONFIG, RUNNING, FlowDriver, call
from tests.support.guarded_tools import WORLD, order, send
from tests.support.partition_ledger import Ledger, contract_of
from tests.support.processed_ledger import ProcessedRuntime, processed_runtime

from amends.producers import workflow
from amends.producers.flows.tool_call import call_flow
from amends.producers.model.effects import AwaitProcessed, Effect, StatusView
from amends.schemas.attributes.calls import FENCE
from amends.schemas.commands import Phase, StatusRecord
from amends.schemas.contract import STRICT, Idempotency
from amends.schemas.contract import Effect as EffectClass
from amends.schemas.facts import Party, StepEvent, StepStatus, Timeout, TimeoutKind, WorkflowEvent, WorkflowStatus
from amends.tools import compensable
from amends.tools.errors import ContractError, LedgerUnavailable, WorkflowTurned


@pytest.fixture
def processed() -> Iterator[ProcessedRuntime]:
    WORLD.clear()
    with processed_runtime() as found:
        yield found


class Fenced(FlowDriver):
    """Answers the fence as a processor would that stands so."""

    applied: StatusView | None = RUNNING

    def answer(self, effect: Effect) -> object:
        if isinstance(effect, AwaitProcessed):
            self.status = self.applied
            return self.applied
        return super().answer(effect)


def test_an_irreversible_call_waits_for_the_processor_before_it_runs() -> None:
    world = Fenced()
    world.drive(call_flow(call(Idempotency.NEITHER, effect=EffectClass.IRREVERSIBLE, undo=None), CONFIG))
    kinds = world.kinds()
    assert kinds.index("WriteEvent") < kinds.index("AwaitProcessed") < kinds.index("ReadStatus") < kinds.index("Invoke")
    assert world.steps()[0].attributes[FENCE] == STRICT


def test_an_undoable_call_waits_only_with_a_strict_fence() -> None:
    plain, strict = Fenced(), Fenced()
    plain.drive(call_flow(call(), CONFIG))
    strict.drive(call_flow(call(fence=STRICT), CONFIG))
    assert "AwaitProcessed" not in plain.kinds()
    assert "AwaitProcessed" in strict.kinds()


@pytest.mark.parametrize("status", [replace(RUNNING, epoch=1), replace(RUNNING, phase=Phase.TURNED, epoch=1)])
def test_an_epoch_that_ended_before_the_intent_ends_the_call(status: StatusView) -> None:
    world = Fenced()
    world.applied = status
    with pytest.raises(WorkflowTurned):
        world.drive(call_flow(call(fence=STRICT), CONFIG))
    assert world.written() == ["STARTED", "NOT_EXECUTED*"]
    assert not world.invoked()


def test_a_lagging_processor_fails_the_call_before_its_lease_expires() -> None:
    world = Fenced()
    world.applied = None
    with pytest.raises(LedgerUnavailable, match="no processor confirmed its STARTED"):
        world.drive(call_flow(call(fence=STRICT), CONFIG))
    waited = next(effect for effect in world.effects if isinstance(effect, AwaitProcessed))
    assert waited.within_ms == CONFIG.lease_ms // 2
    assert world.written() == ["STARTED", "NOT_EXECUTED*"]


def test_the_half_lease_is_looked_at_after_the_wait() -> None:
    world = Fenced(clock_ms=[0, 0, CONFIG.lease_ms // 2])
    with pytest.raises(LedgerUnavailable, match="lease"):
        world.drive(call_flow(call(fence=STRICT), CONFIG))
    assert world.written() == ["STARTED", "NOT_EXECUTED*"]


TRIGGERS = {
    "the agent's own failure, in another process": WorkflowEvent("w", 0, WorkflowStatus.FAILED),
    "a person": WorkflowEvent("w", 0, WorkflowStatus.ROLLBACK_REQUESTED, writer=Party.PERSON, by="ann"),
}


@pytest.mark.parametrize("trigger", TRIGGERS)
def test_a_strict_fence_sees_a_trigger_that_the_status_does_not_show_yet(
    processed: ProcessedRuntime, trigger: str
) -> None:
    """Without the strict fence, the call slips through: the status record lags."""
    with pytest.raises(WorkflowTurned), workflow("w"):  # noqa: PT012
        order("cup")
        processed.ledger.answering = False  # from here on the status record lags
        processed.ledger.add(TRIGGERS[trigger])
        order("saucer")
        processed.ledger.answering = True
        send("ann")
    assert WORLD == ["order cup", "order saucer"]
    sent = [f for f in processed.ledger.steps("w") if f.tool_name == "mail.send"]
    assert [f.status for f in sent] == [StepStatus.STARTED, StepStatus.NOT_EXECUTED]


def test_the_processor_answers_each_fenced_intent_with_the_status_as_of_it() -> None:
    ledger = Ledger()
    ledger.start(lease_ms=1_000)
    ledger.started("a", contract_of("a", effect=EffectClass.IRREVERSIBLE, undo=None), attributes={FENCE: STRICT})
    assert _last(ledger).folded_to == ledger.entries[-1].offset
    assert _last(ledger).phase is Phase.RUNNING
    told = len(ledger.of(StatusRecord))
    ledger.started("b", contract_of("b"))
    assert len(ledger.of(StatusRecord)) == told, "who does not ask is not answered"


@pytest.mark.parametrize("waited_ms", [500, 2_000])
def test_the_processor_decides_whether_a_timeout_was_accepted(waited_ms: int) -> None:
    ledger = Ledger()
    ledger.start(lease_ms=1_000)
    armed = ledger.workflow.header.armed_offset
    for _ in range(4):  # a partition on which something happens: no silence
        ledger.now_ms += waited_ms // 4
        ledger.append(WorkflowEvent("other", 0, WorkflowStatus.HEARTBEAT))
    ledger.append(Timeout("w", TimeoutKind.HEARTBEAT, 0, armed, ledger.now_ms))
    ledger.started("a", contract_of("a"), attributes={FENCE: STRICT})
    assert _last(ledger).phase is (Phase.RUNNING if waited_ms == 500 else Phase.TURNED)


def test_an_irreversible_call_is_never_fenced_by_the_status_record_alone() -> None:
    with pytest.raises(ContractError, match="fenced strictly"):

        @compensable("x.y", approval=True, fence="echo")
        def pay() -> None: ...

    assert send.tool.contract.fence == STRICT


def _last(ledger: Ledger) -> StatusRecord:
    found = [status for status in ledger.of(StatusRecord) if status.workflow_id == "w"]
    return found[-1]


def test_a_fenced_call_is_a_call_like_any_other(processed: ProcessedRuntime) -> None:
    with workflow("w"):
        send("ann")
    assert WORLD == ["send ann"]
    assert all(isinstance(f, StepEvent) for f in processed.ledger.steps("w"))

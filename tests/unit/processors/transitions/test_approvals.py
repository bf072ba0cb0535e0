"""Approvals: the rules in the state machine, and agents that request one, wait, and then call or give up."""

from __future__ import annotations

import asyncio
import threading
import time
from collections.abc import Iterator
from dataclasses import replace

import pytest
from tests.support.guarded_tools import WORLD, order, post, send, wire
from tests.support.partition_ledger import Ledger, contract_of
from tests.support.processed_ledger import ProcessedRuntime, processed_runtime
from tests.support.shop_tools import wait_for

from amends.processors.model.state.step import Step
from amends.processors.store import changelog
from amends.processors.transitions.approvals import STATUS_APPROVALS_MAX
from amends.producers import LeftOpen, ProducerSettings, Runtime, Succeeded, workflow
from amends.producers.execution import clock
from amends.producers.flows.approval import check_accepted
from amends.producers.model.effects import StatusView, Write
from amends.producers.testing import memory_runtime
from amends.schemas.commands import Incident, IncidentState, Phase, StatusRecord
from amends.schemas.contract import Contract, Effect, Idempotency
from amends.schemas.facts import (
    Decision,
    Party,
    RequestedApproval,
    Resolution,
    StepEvent,
    StepStatus,
    WorkflowEvent,
    WorkflowStatus,
)
from amends.schemas.rules.approvals import ApprovalState
from amends.schemas.serialization.codec import encode
from amends.tools import options
from amends.tools.errors import EpochEnded, NotApproved, WorkflowTurned

REQUESTED = RequestedApproval("d1", "ann", 60_000)
WIRE: Contract = replace(contract_of("bank.wire", effect=Effect.IRREVERSIBLE, undo=None), approval_ms=60_000)
KEYED = replace(WIRE, call=replace(WIRE.call, idempotency=Idempotency.KEY))


# --- the law ----------------------------------------------------------------------------------------------------------


def asked(terms: RequestedApproval = REQUESTED) -> Ledger:
    ledger = Ledger()
    ledger.start(lease_ms=600_000)
    request(ledger, terms)
    return ledger


def request(
    ledger: Ledger, terms: RequestedApproval = REQUESTED, *, step: str = "s", epoch: int = 0, attempt: str = "p1",
    contract: Contract = WIRE,
) -> None:  # fmt: skip
    ledger.append(
        StepEvent(
            "w", step, attempt, epoch, StepStatus.REQUESTED, "bank.wire", contract=encode(contract),
            side_effect_classification=Effect.IRREVERSIBLE, approval=terms,
        )
    )  # fmt: skip


def resolution(ledger: Ledger, decision: Decision = Decision.APPROVE, **changes: object) -> Resolution:
    fields: dict[str, object] = {
        "by": "bob", "step_id": "s", "step_epoch": 0, "argument_digest": "d1", "version": 1,
        "expires_at_ms": ledger.now_ms + 5_000,
    }  # fmt: skip
    return Resolution("w", decision, Party.PERSON, **(fields | changes))  # type: ignore[arg-type]


def step_of(ledger: Ledger, name: str = "s") -> Step:
    found = ledger.workflow.find(name)
    assert found is not None
    return found


def state_of(ledger: Ledger, name: str = "s") -> str:
    approval = step_of(ledger, name).approval
    assert approval is not None
    return approval.state.value


def started(
    ledger: Ledger, terms: RequestedApproval | None = REQUESTED, *, attempt: str = "p1", epoch: int = 0
) -> None:
    ledger.started("s", WIRE, attempt=attempt, epoch=epoch, approval=terms)


def incidents(ledger: Ledger) -> list[str]:
    return [incident.kind for _, incident in ledger.workflow.list_open_incidents()]


def test_a_request_is_an_incident_until_an_operator_decides() -> None:
    for decision, state in ((Decision.APPROVE, "granted"), (Decision.REJECT, "rejected")):
        ledger = asked()
        assert incidents(ledger) == ["approval"]
        incident = ledger.of(Incident)[-1]
        assert incident.attributes["argument_digest"] == "d1"
        assert incident.attributes["requested_by"] == "ann"
        assert "amends approvals show" in incident.detail
        ledger.append(resolution(ledger, decision))
        assert state_of(ledger) == state
        assert incidents(ledger) == []
        assert ledger.of(Incident)[-1].state is IncidentState.CLOSED
        told = ledger.of(StatusRecord)[-1].approvals
        assert [(t.step_id, t.state, t.by) for t in told] == [("s", state, "bob")]


REFUSED: dict[str, tuple[dict[str, object], int, str]] = {
    "after the request expired": ({}, 60_000, "it expired"),
    "for arguments that changed since": ({"argument_digest": "d0"}, 0, "arguments have changed"),
    "by the requester himself": ({"by": "Ann "}, 0, "requested this call and cannot approve"),
    "by the agent itself": ({"by": "a"}, 0, "requested this call and cannot approve"),
    "for another epoch": ({"step_epoch": 1}, 0, "rolled back after the request"),
    "of an older request": ({"version": 0}, 0, "request 1 is open"),
    "with no time to stand": ({"expires_at_ms": None}, 0, "set an expiry in the future"),
    "with a time that is over": ({"expires_at_ms": 1}, 0, "set an expiry in the future"),
}


@pytest.mark.failure_case("C34")
@pytest.mark.parametrize("how", REFUSED)
def test_an_approval_is_refused_with_its_reason(how: str) -> None:
    changes, later_ms, words = REFUSED[how]
    ledger = asked()
    ledger.now_ms += later_ms
    ledger.append(resolution(ledger, Decision.APPROVE, **changes))
    approval = step_of(ledger).approval
    assert approval is not None
    assert approval.state is ApprovalState.REQUESTED
    assert words in approval.refused
    started(ledger)
    assert incidents(ledger) == ["approval", "not_approved"]


@pytest.mark.failure_case("C34")
def test_an_approval_given_twice_counts_once() -> None:
    ledger = asked()
    ledger.append(resolution(ledger))
    first = step_of(ledger).approval
    assert first is not None
    ledger.now_ms += 1_000
    ledger.append(resolution(ledger, by="cid", expires_at_ms=ledger.now_ms + 90_000))
    second = step_of(ledger).approval
    assert second is not None
    assert "already approved by bob" in second.refused
    assert (second.by, second.until_ms) == (first.by, first.until_ms)


def test_a_grant_is_good_for_one_call() -> None:
    ledger = asked()
    ledger.append(resolution(ledger))
    started(ledger)
    assert state_of(ledger) == "used"
    assert ledger.of(StatusRecord)[-1].approvals == ()
    ledger.ended("s", StepStatus.FAILED)
    ledger.append(resolution(ledger))
    approval = step_of(ledger).approval
    assert approval is not None
    assert "the call was made" in approval.refused
    request(ledger)
    assert state_of(ledger) == "requested"


def test_a_grant_whose_call_was_not_sent_is_given_back() -> None:
    ledger = asked()
    ledger.append(resolution(ledger))
    started(ledger)
    ledger.ended("s", StepStatus.NOT_EXECUTED)
    assert state_of(ledger) == "granted"
    started(ledger, attempt="p2")
    assert (state_of(ledger), incidents(ledger)) == ("used", [])


def test_of_two_agents_that_wait_for_one_grant_only_the_first_uses_it() -> None:
    ledger = asked()
    ledger.append(resolution(ledger))
    started(ledger)
    started(ledger, attempt="q1")
    assert incidents(ledger) == ["not_approved"]
    (told,) = ledger.of(StatusRecord)[-1].approvals
    assert (told.state, told.by) == ("used", "p1")
    ledger.ended("s", StepStatus.SUCCEEDED)
    assert incidents(ledger) == ["not_approved"], "nobody knows yet that the other did not call"
    ledger.ended("s", StepStatus.NOT_EXECUTED, attempt="q1")
    assert (state_of(ledger), incidents(ledger)) == ("used", [])


def test_a_returned_grant_is_not_used_by_the_attempt_that_was_denied_it() -> None:
    ledger = asked()
    ledger.append(resolution(ledger))
    started(ledger)
    started(ledger, attempt="q1")
    ledger.ended("s", StepStatus.NOT_EXECUTED)
    assert (state_of(ledger), incidents(ledger)) == ("granted", ["not_approved"])
    ledger.ended("s", StepStatus.NOT_EXECUTED, attempt="q1")
    assert incidents(ledger) == []
    started(ledger, attempt="q2")
    assert (state_of(ledger), incidents(ledger)) == ("used", [])


@pytest.mark.parametrize(
    ("end", "undone"), [(StepStatus.NOT_EXECUTED, False), (StepStatus.SUCCEEDED, True), (StepStatus.UNKNOWN, True)]
)
def test_a_step_before_a_savepoint_is_not_undone_for_an_unapproved_attempt_after_it(
    end: StepStatus, undone: bool
) -> None:
    """Seen by the simulation (seed 2200124). Where it was sent all the same it has an effect of its own."""
    booking = replace(contract_of("hall.book"), approval_ms=60_000)
    ledger = Ledger()
    ledger.start(lease_ms=600_000)
    request(ledger, contract=booking)
    ledger.append(resolution(ledger))
    ledger.started("s", booking, approval=REQUESTED)
    ledger.ended("s", StepStatus.SUCCEEDED, undo_arguments=b"{}")
    ledger.savepoint("booked")
    ledger.undo_to("booked")
    ledger.started("s", booking, attempt="q1", approval=REQUESTED)
    assert ledger.commanded() == []
    ledger.ended("s", end, attempt="q1")
    ledger.wait(1_000)
    assert (step_of(ledger).undo is not None) is undone


def test_one_grant_allows_two_sends_if_the_service_deduplicates_them() -> None:
    ledger = Ledger()
    ledger.start(lease_ms=600_000)
    request(ledger, contract=KEYED)
    ledger.append(resolution(ledger))
    for attempt in ("p1", "q1"):
        ledger.started("s", KEYED, attempt=attempt, approval=REQUESTED)
    assert (state_of(ledger), incidents(ledger)) == ("used", [])


@pytest.mark.parametrize("stands", [True, False])
def test_a_call_that_a_rollback_kept_is_resent_with_its_original_grant(stands: bool) -> None:
    booking = replace(contract_of("hall.book", call=Idempotency.KEY), approval_ms=60_000)
    ledger = Ledger()
    ledger.start(lease_ms=600_000)
    ledger.savepoint("before")
    request(ledger, contract=booking)
    ledger.append(resolution(ledger))
    ledger.started("s", booking, approval=REQUESTED)
    ledger.ended("s", StepStatus.SUCCEEDED, undo_arguments=b"{}")
    ledger.savepoint("behind")
    ledger.undo_to("behind" if stands else "before")
    if not stands:
        ledger.undone("s")
    ledger.started("s", booking, attempt="q1", epoch=1, approval=REQUESTED)
    assert incidents(ledger) == ([] if stands else ["not_approved"])


def is_cleared(ledger: Ledger, attempt: str) -> bool:
    """Whether who began this attempt makes the call, if the last status record is the first that it sees."""
    status = ledger.of(StatusRecord)[-1]
    intent = StepEvent("w", "s", attempt, 0, StepStatus.STARTED, "bank.wire", approval=REQUESTED)
    return not check_accepted(
        intent, StatusView(status.workflow_offset, status.epoch, status.phase, approvals=status.approvals)
    )


def test_a_denied_attempt_cannot_use_a_grant_that_another_has_used_since() -> None:
    ledger = Ledger()
    ledger.start(lease_ms=600_000)
    request(ledger, contract=KEYED)
    ledger.started("s", KEYED, attempt="early", approval=REQUESTED)
    ledger.append(resolution(ledger))
    ledger.started("s", KEYED, attempt="p1", approval=REQUESTED)
    assert (is_cleared(ledger, "early"), is_cleared(ledger, "p1")) == (False, True)


def test_a_denied_attempt_stays_denied_however_many_requests_follow() -> None:
    ledger = asked()
    ledger.append(resolution(ledger))
    for number in range(STATUS_APPROVALS_MAX):
        request(ledger, replace(REQUESTED, argument_digest=f"other-{number}"), step=f"t{number}")
    ledger.now_ms += 5_000
    started(ledger)
    assert not is_cleared(ledger, "p1")


def test_a_grant_that_was_used_lets_no_other_arguments_through_under_its_key() -> None:
    ledger = Ledger()
    ledger.start(lease_ms=600_000)
    request(ledger, contract=KEYED)
    ledger.append(resolution(ledger))
    ledger.started("s", KEYED, approval=REQUESTED)
    ledger.started("s", KEYED, attempt="q1", approval=replace(REQUESTED, argument_digest="d2"))
    assert (is_cleared(ledger, "q1"), incidents(ledger)) == (False, ["not_approved"])


def test_a_step_that_was_sent_opens_no_second_approval_request() -> None:
    ledger = asked()
    ledger.append(resolution(ledger))
    started(ledger)
    request(ledger, attempt="q1")
    assert (state_of(ledger), incidents(ledger)) == ("used", [])
    assert [(t.state, t.by) for t in ledger.of(StatusRecord)[-1].approvals] == [("used", "p1")]


def test_a_duplicate_start_after_the_attempts_end_uses_no_grant() -> None:
    ledger = asked()
    ledger.append(resolution(ledger))
    started(ledger)
    ledger.ended("s", StepStatus.NOT_EXECUTED)
    started(ledger)
    assert (state_of(ledger), incidents(ledger)) == ("granted", [])


@pytest.mark.failure_case("C34")
def test_a_grant_that_expired_before_the_call_does_not_hold() -> None:
    ledger = asked()
    ledger.append(resolution(ledger))
    ledger.now_ms += 5_000
    started(ledger)
    assert (state_of(ledger), incidents(ledger)) == ("granted", ["not_approved"])
    assert "expired" in ledger.of(StatusRecord)[-1].approvals[0].reason
    ledger.ended("s", StepStatus.NOT_EXECUTED)
    assert incidents(ledger) == []
    request(ledger)
    assert (state_of(ledger), incidents(ledger)) == ("requested", ["approval"])


@pytest.mark.failure_case("C34")
def test_other_arguments_than_were_approved_are_an_incident() -> None:
    ledger = asked()
    ledger.append(resolution(ledger))
    started(ledger, replace(REQUESTED, argument_digest="d2"))
    assert incidents(ledger) == ["not_approved"]


def test_an_unapproved_call_is_an_incident_only_in_enforce_mode() -> None:
    for observe, kinds in ((False, ["not_approved"]), (True, [])):
        ledger = Ledger()
        ledger.start(mode="observe" if observe else "enforce")
        started(ledger, None)
        ledger.ended("s", StepStatus.SUCCEEDED)
        assert incidents(ledger) == kinds


def test_an_operator_may_revoke_a_grant_before_it_is_used() -> None:
    ledger = asked()
    ledger.append(resolution(ledger))
    ledger.append(resolution(ledger, Decision.REJECT, by="cid", reason="fraud"))
    assert state_of(ledger) == "rejected"


def test_a_rejected_call_stays_rejected_whichever_step_or_epoch_raises_it_again() -> None:
    ledger = asked()
    ledger.savepoint("here")
    ledger.append(resolution(ledger, Decision.REJECT, reason="too much"))
    request(ledger)
    request(ledger, step="t")
    ledger.append(resolution(ledger))
    assert (state_of(ledger), state_of(ledger, "t"), incidents(ledger)) == ("rejected", "rejected", [])
    ledger.undo_to("here")
    request(ledger, step="u", epoch=1)
    assert state_of(ledger, "u") == "rejected"
    request(ledger, replace(REQUESTED, argument_digest="d2"), step="v", epoch=1)
    assert (state_of(ledger, "v"), incidents(ledger)) == ("requested", ["approval"])


def test_a_rollback_voids_an_unused_grant_and_closes_open_requests() -> None:
    for granted in (True, False):
        ledger = Ledger()
        ledger.start(lease_ms=600_000)
        ledger.savepoint("here")
        request(ledger)
        if granted:
            ledger.append(resolution(ledger))
        ledger.undo_to("here")
        assert incidents(ledger) == []
        assert ledger.of(StatusRecord)[-1].approvals == ()
        ledger.append(resolution(ledger))
        started(ledger)
        assert incidents(ledger) == ["not_approved"]


def test_a_rollback_leaves_the_outcome_of_a_used_grant_unknown() -> None:
    ledger = asked()
    ledger.append(resolution(ledger))
    started(ledger)
    ledger.ended("s", StepStatus.UNKNOWN)
    ledger.report(WorkflowStatus.FAILED)
    ledger.wait(10_000)
    assert incidents(ledger) == ["unknown"]
    assert state_of(ledger) == "used"


def test_a_request_holds_nothing_open() -> None:
    for status, phase in ((WorkflowStatus.SUCCEEDED, Phase.SUCCEEDED), (WorkflowStatus.FAILED, Phase.COMPENSATED)):
        ledger = asked()
        ledger.report(status)
        assert (ledger.workflow.header.phase, incidents(ledger)) == (phase, [])
        ledger.append(resolution(ledger))
        assert state_of(ledger) == "requested"


def test_an_approval_survives_a_serialization_round_trip() -> None:
    ledger = asked()
    ledger.append(resolution(ledger, reason="fine"))
    step = step_of(ledger)
    assert changelog.decode_step(changelog.encode_step(step)) == step
    ledger.crash()
    assert step_of(ledger).approval == step.approval
    assert ledger.of(StatusRecord)[-1].approvals[0].state == "granted"
    started(ledger)
    assert state_of(ledger) == "used"


# --- agents -----------------------------------------------------------------------------------------------------------


@pytest.fixture
def processed() -> Iterator[ProcessedRuntime]:
    WORLD.clear()
    with processed_runtime(approval_within_ms=20) as found:
        yield found


def another_process(processed: ProcessedRuntime, **settings: object) -> Runtime:
    waits = {"standing_within_ms": 500, "owed_within_ms": 500, "confirm_within_ms": 500, "approval_within_ms": 20}
    return Runtime(ProducerSettings(**(waits | settings)), processed.ledger)


def request_of(processed: ProcessedRuntime) -> StepEvent:
    """Return what was asked for last."""
    return [event for event in processed.ledger.steps("w") if event.status is StepStatus.REQUESTED][-1]


def decide(
    processed: ProcessedRuntime, decision: Decision = Decision.APPROVE, by: str = "bob", **changes: object
) -> None:
    event = request_of(processed)
    assert event.approval is not None
    fields: dict[str, object] = {
        "step_id": event.step_id, "step_epoch": event.epoch, "argument_digest": event.approval.argument_digest,
        "version": 1, "expires_at_ms": clock.wall_ms() + 60_000,
    }  # fmt: skip
    processed.ledger.add(Resolution("w", decision, Party.PERSON, by, **(fields | changes)))  # type: ignore[arg-type]


def statuses(processed: ProcessedRuntime, tool: str = "bank.wire") -> list[str]:
    return [event.status.value for event in processed.ledger.steps("w") if event.tool_name == tool]


def refused(call: object, *arguments: object) -> NotApproved:
    with pytest.raises(NotApproved) as found:
        call(*arguments)  # type: ignore[operator]
    return found.value


def test_a_call_waits_for_an_operator_without_a_lease_and_is_made_once_granted(processed: ProcessedRuntime) -> None:
    def person() -> None:
        wait_for(lambda: "REQUESTED" in statuses(processed))
        assert not processed.ledger.partition.workflow("w").live  # type: ignore[union-attr]
        decide(processed)

    clerk = threading.Thread(target=person)
    clerk.start()
    with workflow("w", agent="payer", requested_by="ann") as wf:
        assert wire.options(approval_within="10s")("acme", 5) == "wired acme"
    clerk.join()
    assert wf.outcome == Succeeded()
    assert statuses(processed) == ["REQUESTED", "STARTED", "SUCCEEDED"]
    assert WORLD == ["wire acme 5"]


async def test_a_task_waits_too(processed: ProcessedRuntime) -> None:
    async def person() -> None:
        await asyncio.to_thread(wait_for, lambda: "REQUESTED" in statuses(processed, "bank.post"))
        decide(processed)

    async with workflow("w"):
        clerk = asyncio.create_task(person())
        assert await options(post, approval_within="10s")("acme") == "posted acme"
        await clerk
    assert statuses(processed, "bank.post") == ["REQUESTED", "STARTED", "SUCCEEDED"]


def test_an_unanswered_call_that_is_repeated_later_finds_the_same_request(processed: ProcessedRuntime) -> None:
    with workflow("w"):
        assert not refused(wire, "acme", 5).rejected
        refused(wire, "acme", 5)
        assert statuses(processed) == ["REQUESTED"], "asked once"
        decide(processed)
        assert wire("acme", 5) == "wired acme"
        refused(wire, "acme", 5)  # a second one, wanted too: asked for by itself
    assert statuses(processed) == ["REQUESTED", "STARTED", "SUCCEEDED", "REQUESTED"]
    assert len({event.step_id for event in processed.ledger.steps("w")}) == 2


def test_the_approval_comes_days_later_in_another_process(processed: ProcessedRuntime) -> None:
    with workflow("w") as wf:
        order("cup")
        refused(wire, "acme", 5)
        wf.leave_open("3d")
    assert isinstance(wf.outcome, LeftOpen)
    decide(processed)
    with workflow("w", on_existing="resume", runtime=another_process(processed)) as resumed:
        order("cup")
        assert wire("acme", 5) == "wired acme"
        refused(wire, "acme", 5)
    assert resumed.outcome == Succeeded()
    assert WORLD == ["order cup", "wire acme 5"]
    with workflow("w", on_existing="resume", runtime=another_process(processed)):
        order("cup")
        assert wire("acme", 5) == "wired acme", "the record answers"
    assert WORLD == ["order cup", "wire acme 5"]


def test_a_replanned_call_finds_the_same_request(processed: ProcessedRuntime) -> None:
    with workflow("w"):
        refused(wire.options(tool_call_id="1"), "acme", 5)
        decide(processed)
        assert wire.options(tool_call_id="2")("acme", 5) == "wired acme"
        assert wire.options(tool_call_id="3")(cents=5, to="acme") == "wired acme"
    assert statuses(processed) == ["REQUESTED", "STARTED", "SUCCEEDED"]
    assert WORLD == ["wire acme 5"]


@pytest.mark.failure_case("C34")
def test_a_rejected_call_raised_again_with_the_same_arguments_stays_rejected(processed: ProcessedRuntime) -> None:
    with workflow("w"):
        refused(wire.options(tool_call_id="1"), "acme", 5)
        decide(processed, Decision.REJECT, reason="not this month")
        for call in (wire.options(tool_call_id="1"), wire.options(tool_call_id="2"), wire, wire.options(call_id="x")):
            error = refused(call, "acme", 5)
            assert (error.rejected, error.by, error.reason) == (True, "bob", "not this month")
        assert not refused(wire.options(tool_call_id="3"), "acme", 4).rejected, "other arguments are another question"
    assert not WORLD


@pytest.mark.failure_case("C34")
@pytest.mark.parametrize("by", ["ann", "payer"])
def test_the_requester_cannot_approve(processed: ProcessedRuntime, by: str) -> None:
    with workflow("w", agent="payer", requested_by="ann"):
        refused(wire, "acme", 5)
        decide(processed, by=by)
        refused(wire, "acme", 5)
    assert not WORLD


def test_a_grant_that_expired_on_the_way_is_not_used(
    processed: ProcessedRuntime, monkeypatch: pytest.MonkeyPatch
) -> None:
    with workflow("w"):
        refused(wire, "acme", 5)
        decide(processed, expires_at_ms=clock.wall_ms() + 60_000)
        monkeypatch.setattr(clock, "wall_ms", lambda: time.time_ns() // 1_000_000 + 60_000)
        refused(wire, "acme", 5)
        assert statuses(processed) == ["REQUESTED", "REQUESTED"], "asked anew"
        decide(processed, version=2)
        assert wire("acme", 5) == "wired acme"


def test_a_grant_that_expires_before_the_intent_is_written_is_not_used(processed: ProcessedRuntime) -> None:
    with workflow("w"):
        refused(wire, "acme", 5)
        decide(processed, expires_at_ms=clock.wall_ms() + 60_000)
        write = processed.ledger.write

        def late(event: StepEvent | WorkflowEvent) -> Write:
            now_ms = clock.wall_ms
            clock.wall_ms = lambda: now_ms() + 60_000
            try:
                return write(event)
            finally:
                clock.wall_ms = now_ms

        processed.ledger.write = late  # type: ignore[method-assign]
        assert "expired" in str(refused(wire, "acme", 5))
        processed.ledger.write = write  # type: ignore[method-assign]
    assert statuses(processed) == ["REQUESTED", "STARTED", "NOT_EXECUTED"]
    assert not WORLD


def test_a_rollback_ends_the_wait_for_an_approval(processed: ProcessedRuntime) -> None:
    def person() -> None:
        wait_for(lambda: "REQUESTED" in statuses(processed))
        processed.ledger.add(WorkflowEvent("w", 0, WorkflowStatus.ROLLBACK_REQUESTED, writer=Party.PERSON, by="ann"))

    clerk = threading.Thread(target=person)
    clerk.start()
    with pytest.raises(WorkflowTurned), workflow("w"):
        wire.options(approval_within="10s")("acme", 5)
    clerk.join()
    assert statuses(processed) == ["REQUESTED"]
    assert not WORLD


def test_an_earlier_grant_is_void_after_an_undo(processed: ProcessedRuntime) -> None:
    with workflow("w") as wf:
        wf.savepoint("start")
        refused(wire, "acme", 5)
        decide(processed)
        wf.undo_to("start")
        refused(wire, "acme", 5)
        assert statuses(processed) == ["REQUESTED", "REQUESTED"]
        decide(processed)
        assert wire("acme", 5) == "wired acme"
    assert not issubclass(EpochEnded, NotApproved)


def test_an_irreversible_call_is_asked_for_where_the_setting_says_so(processed: ProcessedRuntime) -> None:
    strict = another_process(processed, approvals="irreversible")
    with workflow("w", runtime=strict):
        refused(send, "ann")
        order("cup")
        decide(processed)
        send("ann")
    assert WORLD == ["order cup", "send ann"]


def test_interrupted_while_it_waits_a_call_is_not_under_way(processed: ProcessedRuntime) -> None:
    with workflow("w") as wf:
        changed = wf._session.scope.status.changed
        wait = changed.wait
        changed.wait = lambda look, within_ms: (_ for _ in ()).throw(KeyboardInterrupt())  # type: ignore[method-assign]
        with pytest.raises(KeyboardInterrupt):
            wire("acme", 5)
        changed.wait = wait  # type: ignore[method-assign]
        decide(processed)
        assert wire("acme", 5) == "wired acme"
    assert statuses(processed) == ["REQUESTED", "STARTED", "SUCCEEDED"]


def test_the_ledger_in_memory_approves_and_rejects_for_users_own_tests() -> None:
    WORLD.clear()
    settings = ProducerSettings(approval_within_ms=20)
    with memory_runtime(settings) as memory, workflow("w", agent="payer"):
        refused(wire, "acme", 5)
        memory.ledger.approve("w", by="payer")
        refused(wire, "acme", 5)
        memory.ledger.approve("w")
        assert wire("acme", 5) == "wired acme"
        refused(wire, "evil", 5)
        memory.ledger.reject("w", reason="fraud")
        assert refused(wire, "evil", 5).reason == "fraud"
        send("ann")
    assert WORLD == ["wire acme 5", "send ann"]

"""Which step a repeated, resumed or rolled-back call belongs to, for each kind of service."""

from __future__ import annotations

from dataclasses import replace

import pytest
from tests.support.flow_driver import CONFIG, RUNNING, WORKFLOW, FlowDriver, call

from amends.producers.flows.tool_call import call_flow
from amends.producers.model.effects import Acknowledged, Raised, Returned, StatusView, Uncertain
from amends.schemas.commands import EndedEpoch, Phase
from amends.schemas.contract import CallTerms, Idempotency
from amends.schemas.facts import Decision, LedgerEvent, Party, Resolution, StepEvent, StepStatus, Timeout, TimeoutKind
from amends.schemas.payload.codec import encode_bounded
from amends.tools.errors import AlreadyRunning, AmendsError, OutcomeUnknown, Rejected

KEY, NATURAL, NEITHER = Idempotency.KEY, Idempotency.NATURAL, Idempotency.NEITHER
KINDS = [KEY, NATURAL, NEITHER]


def lived(world: FlowDriver, kind: Idempotency, statuses: list[str]) -> tuple[tuple[int, LedgerEvent], ...]:
    """Return the history of one call made by an earlier instance, whose events had these statuses."""
    world.drive(call_flow(call(kind), CONFIG))
    started, succeeded = world.steps()
    made: list[tuple[int, LedgerEvent]] = []
    for number, status in enumerate(statuses):
        event = started if status == "STARTED" else replace(succeeded, status=StepStatus(status))
        made.append((8 + number, event if status != "UNKNOWN" else replace(event, output_payload=None)))
    return tuple(made)


def resumed(history: tuple[tuple[int, LedgerEvent], ...], status: StatusView = RUNNING) -> FlowDriver:
    world = FlowDriver(instance="there", latest_status=status, status=status, body=Returned({"id": "ch_2"}))
    world.book.remember(history)
    return world


@pytest.mark.parametrize("kind", KINDS)
def test_a_repeat_in_one_run_of_plain_code_is_a_new_step(kind: Idempotency) -> None:
    world = FlowDriver()
    for _ in range(2):
        world.drive(call_flow(call(kind), CONFIG))
    first, _, second, _ = world.steps()
    assert first.step_id != second.step_id
    assert first.attempt != second.attempt


@pytest.mark.parametrize("kind", KINDS)
def test_a_run_that_starts_from_the_top_finds_the_same_steps(kind: Idempotency) -> None:
    before = FlowDriver()
    history = lived(before, kind, ["STARTED", "SUCCEEDED"])
    world = resumed(history)
    assert world.drive(call_flow(call(kind), CONFIG)) == Returned({"id": "ch_1"})
    assert not world.written()


@pytest.mark.parametrize("status", ["STARTED", "UNKNOWN"])
@pytest.mark.parametrize("kind", [KEY, NATURAL])
def test_a_call_left_open_or_unknown_is_sent_again_in_its_step_under_its_key(kind: Idempotency, status: str) -> None:
    before = FlowDriver()
    history = lived(before, kind, ["STARTED"] if status == "STARTED" else ["STARTED", "UNKNOWN"])
    world = resumed(history)
    assert world.drive(call_flow(call(kind), CONFIG)) == Returned({"id": "ch_2"})
    assert world.invoked()[0].key == before.invoked()[0].key
    assert world.steps()[0].step_id == before.steps()[0].step_id
    assert world.steps()[0].attempt != before.steps()[0].attempt


@pytest.mark.parametrize(
    ("statuses", "error"), [(["STARTED"], AlreadyRunning), (["STARTED", "UNKNOWN"], OutcomeUnknown)]
)
def test_a_call_is_not_resent_if_the_service_would_repeat_it(statuses: list[str], error: type[AmendsError]) -> None:
    before = FlowDriver()
    world = resumed(lived(before, NEITHER, statuses))
    with pytest.raises(error) as refusal:
        world.drive(call_flow(call(NEITHER), CONFIG))
    assert getattr(refusal.value, "step", "") == before.steps()[0].step_id
    assert not world.written()


@pytest.mark.parametrize("status", ["FAILED", "NOT_EXECUTED"])
@pytest.mark.parametrize("kind", KINDS)
def test_a_call_without_effect_is_made_again(kind: Idempotency, status: str) -> None:
    before = FlowDriver()
    world = resumed(lived(before, kind, ["STARTED", status]))
    world.drive(call_flow(call(kind), CONFIG))
    same = world.steps()[0].step_id == before.steps()[0].step_id
    assert same is (kind is not NEITHER), "where nothing tells two sends apart, each is a step of its own"


UNDONE = EndedEpoch(0, -1)


@pytest.mark.parametrize("kind", KINDS)
def test_a_kept_step_of_an_ended_epoch_is_found_again(kind: Idempotency) -> None:
    before = FlowDriver()
    kept = replace(RUNNING, epoch=1, turns=(EndedEpoch(0, 1_000),))
    world = resumed(lived(before, kind, ["STARTED", "SUCCEEDED"]), kept)
    assert world.drive(call_flow(call(kind), CONFIG)) == Returned({"id": "ch_1"})
    assert world.steps() == []


@pytest.mark.parametrize("kind", KINDS)
def test_repeating_a_call_that_is_marked_for_compensation_makes_a_new_step(kind: Idempotency) -> None:
    before = FlowDriver()
    world = resumed(lived(before, kind, ["STARTED", "SUCCEEDED"]), replace(RUNNING, epoch=1, turns=(UNDONE,)))
    assert world.drive(call_flow(call(kind), CONFIG)) == Returned({"id": "ch_2"})
    assert world.steps()[0].step_id != before.steps()[0].step_id
    assert world.steps()[0].epoch == 1


def test_a_reused_id_is_another_run_with_other_steps() -> None:
    first, second = (
        FlowDriver(),
        FlowDriver(latest_status=replace(RUNNING, workflow_offset=99), status=replace(RUNNING, workflow_offset=99)),
    )
    first.drive(call_flow(call(), CONFIG))
    second.drive(call_flow(call(), CONFIG))
    assert first.steps()[0].step_id != second.steps()[0].step_id


def test_an_expired_key_protects_nothing() -> None:
    world = resumed(lived(FlowDriver(), KEY, ["STARTED", "UNKNOWN"]))
    forgetful = CallTerms(idempotency=KEY, key_ttl_ms=60_000)
    world.wall_ms += 60_000
    with pytest.raises(OutcomeUnknown):
        world.drive(call_flow(call(KEY, call=forgetful), CONFIG))


@pytest.mark.failure_case("C2")
def test_a_tool_declared_repeatable_runs_again() -> None:
    before = FlowDriver()
    history = lived(before, KEY, ["STARTED", "SUCCEEDED"])
    world = resumed(history)
    assert world.drive(call_flow(call(KEY, repeatable=True), CONFIG)) == Returned({"id": "ch_2"})
    assert world.steps()[0].step_id != before.steps()[0].step_id


def test_a_callers_own_id_is_the_call_whatever_was_called_before() -> None:
    world = FlowDriver()
    assert world.drive(call_flow(call(call_id="line-1"), CONFIG)) == Returned({"id": "ch_1"})
    world.body = Returned({"id": "ch_2"})
    assert world.drive(call_flow(call(call_id="line-1"), CONFIG)) == Returned({"id": "ch_1"})
    assert world.drive(call_flow(call(call_id="line-2"), CONFIG)) == Returned({"id": "ch_2"})


@pytest.mark.parametrize("kind", KINDS)
def test_a_call_that_is_open_in_this_process_is_not_made_concurrently(kind: Idempotency) -> None:
    world = FlowDriver()
    flow = call_flow(call(kind, call_id="line-1"), CONFIG)
    effect = next(flow)
    while type(effect).__name__ != "Invoke":
        effect = flow.send(world.perform(effect))
    with pytest.raises(AlreadyRunning):
        world.drive(call_flow(call(kind, call_id="line-1"), CONFIG))
    flow.close()


def test_a_finished_workflow_answers_from_the_record_and_makes_no_new_call() -> None:
    history = lived(FlowDriver(), KEY, ["STARTED", "SUCCEEDED"])
    for phase in (Phase.FINISHING, Phase.SUCCEEDED):
        world = resumed(history, replace(RUNNING, phase=phase))
        assert world.drive(call_flow(call(), CONFIG)) == Returned({"id": "ch_1"})
        with pytest.raises(Rejected, match="reported success"):
            world.drive(call_flow(call(), CONFIG))
        assert not world.written()


def test_a_truncated_result_is_not_made_up() -> None:
    before = FlowDriver()
    lived(before, KEY, [])
    started, succeeded = before.steps()
    world = resumed(((8, started), (9, replace(succeeded, payload_digest="00", output_payload=b"{}"))))
    with pytest.raises(Rejected, match="too large"):
        world.drive(call_flow(call(), CONFIG))


def test_evidence_of_a_probe_counts_as_what_it_proves() -> None:
    before = FlowDriver()
    history = lived(before, NEITHER, ["STARTED", "UNKNOWN"])
    started = before.steps()[0]
    present = Resolution(
        WORKFLOW, Decision.PRESENT, Party.COMPENSATOR, "c", step_id=started.step_id, output_payload=b'{"id":"ch_9"}'
    )
    assert resumed((*history, (10, present))).drive(call_flow(call(NEITHER), CONFIG)) == Returned({"id": "ch_9"})
    absent = replace(present, decision=Decision.ABSENT, attempts=(started.attempt,), output_payload=None)
    assert resumed((*history, (10, absent))).drive(call_flow(call(NEITHER), CONFIG)) == Returned({"id": "ch_2"})
    another = replace(absent, attempts=("another",))
    with pytest.raises(OutcomeUnknown):
        resumed((*history, (10, another))).drive(call_flow(call(NEITHER), CONFIG))


@pytest.mark.parametrize("found_by", ["probe or callback", "re-send"])
def test_a_truncated_result_is_never_returned_however_it_was_found(found_by: str) -> None:
    before = FlowDriver()
    history = lived(before, NEITHER, ["STARTED", "UNKNOWN"])
    started = before.steps()[0]
    cut = encode_bounded("x" * 2_000, 1_000).data
    event: Resolution | StepEvent = Resolution(
        WORKFLOW, Decision.PRESENT, Party.COMPENSATOR, "c", step_id=started.step_id, output_payload=cut
    )
    if found_by == "re-send":
        event = replace(
            started, attempt="q1", status=StepStatus.SUCCEEDED, writer=Party.COMPENSATOR, output_payload=cut
        )
    world = resumed((*history, (10, event)))
    with pytest.raises(Rejected, match="too large"):
        world.drive(call_flow(call(NEITHER), CONFIG))
    assert not world.written()


def test_an_attempt_whose_lease_ran_out_is_unknown() -> None:
    before = FlowDriver()
    history = lived(before, NEITHER, ["STARTED"])
    started = before.steps()[0]
    timeout = Timeout(WORKFLOW, TimeoutKind.STEP, 0, 8, 0, step_id=started.step_id, attempt=started.attempt)
    with pytest.raises(OutcomeUnknown):
        resumed((*history, (10, timeout))).drive(call_flow(call(NEITHER), CONFIG))


def test_a_late_unknown_never_hides_a_success() -> None:
    for order in (["STARTED", "SUCCEEDED", "UNKNOWN"], ["SUCCEEDED", "STARTED"], ["UNKNOWN", "STARTED", "SUCCEEDED"]):
        world = resumed(lived(FlowDriver(), KEY, order))
        assert world.drive(call_flow(call(), CONFIG)) == Returned({"id": "ch_1"})


def test_a_long_run_does_not_hold_what_its_calls_returned() -> None:
    world = FlowDriver()
    for _ in range(50):
        world.drive(call_flow(call(), CONFIG))
    world.body = Raised(ValueError())
    world.drive(call_flow(call(), CONFIG))
    world.writes = [Uncertain("?")]
    with pytest.raises(AmendsError):
        world.drive(call_flow(call(), CONFIG))
    assert len(world.book) == 1  # the call whose outcome is unknown, until a retry of it returns
    world.body, world.writes = Returned({"id": "ch_1"}), [Acknowledged(9)]
    world.drive(call_flow(call(), CONFIG))
    assert len(world.book) == 0


def test_two_spellings_of_one_call_are_one_call_to_a_resumed_run() -> None:
    before = FlowDriver()
    before.drive(call_flow(call(), CONFIG))
    spelt = replace(call(), arguments={"cents": 500.0, "customer": "cus_1"})
    started, succeeded = before.steps()
    assert isinstance(started, StepEvent)
    world = resumed(((8, started), (9, succeeded)))
    assert world.drive(call_flow(spelt, CONFIG)) == Returned({"id": "ch_1"})


def test_an_acknowledgement_at_offset_zero_counts() -> None:
    world = FlowDriver(writes=[Acknowledged(0)])  # 0 is a real offset
    assert world.drive(call_flow(call(), CONFIG)) == Returned({"id": "ch_1"})

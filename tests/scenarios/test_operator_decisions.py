"""End to end in memory: operator decisions, and workflows that are finished instead of rolled back."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from contextvars import Context
from dataclasses import replace
from typing import Any

import pytest
from tests.support.pipeline import MemoryPipeline

from amends.console.decisions.incidents import Refused
from amends.processors.store.changelog import decode_step, encode_step
from amends.producers import workflow
from amends.schemas.facts import Decision, Party, Resolution, WorkflowEvent, WorkflowStatus
from amends.schemas.policy import PastPivot, Policy
from amends.schemas.rules.savepoints import PARTIAL_ROLLBACKS_MAX
from amends.tools import (
    Absent,
    NotConfirmed,
    Present,
    Unknown,
    compensable,
    irreversible,
)

FINISH = Policy(past_pivot=PastPivot.FINISH, finish_within_ms=100_000)
ROLLBACK = WorkflowEvent("w", 1, WorkflowStatus.ROLLBACK_REQUESTED, writer=Party.PERSON, by="ann")


class Shop:
    """Its first `losing` charges have no answer."""

    def __init__(
        self, pipeline: MemoryPipeline, *, losing: int = 1, probe: Callable[[], Any] | None = None, **declared: Any
    ) -> None:
        self.charges = 0
        self.refunds: list[str] = []

        @compensable("shop.charge", **declared)
        def charge() -> str:
            self.charges += 1
            if self.charges <= losing:
                raise TimeoutError
            return "ch_1"

        @charge.undo(arguments={"id": "output"}, window="10m")
        def refund(id: str) -> None:
            self.refunds.append(id)

        if probe is not None:
            charge.probe(backoff_cap="5s")(probe)
        self.charge, self.ship = charge, irreversible("shop.ship")(lambda: None)
        pipeline.tools.add(charge)

    def finish(self) -> None:
        with suppress(TimeoutError), workflow("w", policy=FINISH, on_existing="resume"):
            self.ship()
            self.charge()


@pytest.mark.parametrize("people", [["ann"], ["ann", "bob"]])
def test_a_call_undone_by_hand_before_its_window_closes_is_not_undone_again(
    pipeline: MemoryPipeline, people: list[str]
) -> None:
    answers: list[object] = [Unknown("pending")]
    shop = Shop(
        pipeline, probe=lambda: answers[-1], done_within="2h", second_person=["mark_undone"] if people[1:] else []
    )
    with pipeline.failing():
        shop.charge()
    pipeline.work(460)
    for person in people:
        assert pipeline.end() == ["TURNED", "window_closing"]
        pipeline.rule("window_closing", Decision.MARK_UNDONE, by=person)
    answers.append(Present("ch_1"))
    pipeline.work(30)
    assert (shop.refunds, pipeline.end()) == ([], ["COMPENSATED"])


def test_a_decision_on_a_window_warning_counts_although_the_undo_has_become_due(pipeline: MemoryPipeline) -> None:
    shop = Shop(pipeline, done_within="2h")
    with pipeline.failing():
        shop.charge()
    pipeline.work(460)
    sent = pipeline.steps("w")[0]
    found = Resolution("w", Decision.PRESENT, Party.COMPENSATOR, "c", step_id=sent.step_id, attempts=(sent.attempt,))
    pipeline.add(replace(found, undo_arguments=b'{"id":"ch_1"}'))
    pipeline.rule("window_closing", Decision.MARK_UNDONE)
    pipeline.work(30)
    assert (shop.refunds, pipeline.end()) == ([], ["COMPENSATED"])


def test_two_operators_confirm_present_and_are_then_asked_for_the_missing_arguments(pipeline: MemoryPipeline) -> None:
    shop = Shop(pipeline, second_person=["present"])
    with pipeline.failing():
        shop.charge()
    pipeline.work(20)
    for person in ("ann", "bob"):
        pipeline.rule("unknown", Decision.PRESENT, by=person)
    assert pipeline.end() == ["TURNED", "arguments_missing"]
    pipeline.rule("arguments_missing", Decision.EDIT_ARGS, arguments=b'{"id":"ch_9"}')
    pipeline.work(10)
    assert (shop.refunds, pipeline.end()) == (["ch_9"], ["COMPENSATED"])


def test_each_incident_that_blocks_a_reported_success_closes_on_its_own_decision(pipeline: MemoryPipeline) -> None:
    shop = Shop(pipeline, losing=2)
    with workflow("w"):
        for _ in range(2):
            with suppress(TimeoutError):
                shop.charge()
    pipeline.work(20)
    pipeline.rule("unknown", Decision.PRESENT)
    assert pipeline.end() == ["FINISHING", "unknown"]


def test_the_loss_of_a_marked_call_can_be_accepted_while_a_reported_success_waits_for_it(
    pipeline: MemoryPipeline,
) -> None:
    shop = Shop(pipeline)
    with workflow("w", lease="1h") as wf:
        wf.savepoint("begun")
        with suppress(TimeoutError):
            shop.charge()
        with suppress(NotConfirmed):
            wf.undo_to("begun", within="1ms")
        pipeline.work(20)
        wf.undo_to("begun")
    pipeline.rule("unknown", Decision.ACCEPT_LOSS)
    assert pipeline.end() == ["SUCCEEDED"]


@pytest.mark.parametrize("has_probe", [True, False])
def test_past_the_pivot_an_unknown_outcome_is_resolved_for_the_resuming_agent(
    pipeline: MemoryPipeline, has_probe: bool
) -> None:
    shop = Shop(pipeline, probe=(lambda: Absent("not there")) if has_probe else None)
    shop.finish()
    pipeline.work(20)
    if not has_probe:
        with pytest.raises(Refused, match="no undo to decide on"):
            pipeline.rule("unknown", Decision.ACCEPT_LOSS)
        pipeline.rule("unknown", Decision.MARK_ABSENT)
    assert pipeline.end() == ["RUNNING"]
    shop.finish()
    assert (shop.charges, pipeline.end()) == (2, ["SUCCEEDED"])


def test_the_loss_of_a_call_can_be_accepted_if_its_incident_predates_the_rollback(
    pipeline: MemoryPipeline,
) -> None:
    shop = Shop(pipeline)
    with suppress(TimeoutError), workflow("w", policy=FINISH, lease="1h") as wf:
        shop.ship()
        wf.savepoint("shipped")
        shop.charge()
    pipeline.work(20)
    pipeline.add(replace(ROLLBACK, savepoint="shipped"))
    pipeline.work(20)
    pipeline.rule("unknown", Decision.ACCEPT_LOSS)
    assert pipeline.end() == ["RUNNING"]


def test_an_inconclusive_probe_past_the_pivot_is_repeated_for_a_reported_success(pipeline: MemoryPipeline) -> None:
    answers: list[object] = [Unknown("down")]
    Shop(pipeline, probe=lambda: answers[-1]).finish()
    pipeline.work(60)
    assert pipeline.end() == ["RUNNING", "unknown"]
    answers.append(Present("ch_1"))
    with workflow("w", on_existing="resume"):
        pass
    pipeline.work(10)
    assert pipeline.end() == ["SUCCEEDED"]


@pytest.mark.parametrize("done_within", [None, "80s"])
def test_an_inconclusive_probe_past_the_pivot_is_repeated_for_a_rollback(
    pipeline: MemoryPipeline, done_within: str | None
) -> None:
    answers: list[object] = [Unknown("down")]
    shop = Shop(pipeline, probe=lambda: answers[-1], done_within=done_within)
    shop.finish()
    pipeline.work(95)
    assert pipeline.end() == ["RUNNING", "unknown"]
    answers.append(Present("ch_1"))
    pipeline.add(ROLLBACK)
    pipeline.work(30)
    assert (shop.refunds, pipeline.end()) == (["ch_1"], ["TURNED", "irreversible"])


def test_past_its_pivot_nothing_is_undone_however_often_its_agents_fail(pipeline: MemoryPipeline) -> None:
    shop = Shop(pipeline, losing=0)
    for _ in range(PARTIAL_ROLLBACKS_MAX + 2):
        with suppress(KeyError), workflow("w", policy=FINISH, on_existing="resume"):
            shop.charge()
            shop.ship()
            raise KeyError
    pipeline.work(10)
    assert (shop.refunds, pipeline.end()) == ([], ["RUNNING", "unfinished"])
    shop.finish()
    assert pipeline.end() == ["SUCCEEDED"]


def test_an_incident_opens_when_the_time_to_finish_expires_although_an_agent_is_running(
    pipeline: MemoryPipeline,
) -> None:
    shop = Shop(pipeline, idempotency="natural")
    shop.finish()
    with workflow("w", on_existing="resume", lease="1h"):
        pipeline.work(99)
        assert pipeline.end() == ["RUNNING"]
        pipeline.work(2)
        assert pipeline.end() == ["RUNNING", "unfinished"]
        shop.charge()
    assert pipeline.end() == ["SUCCEEDED"]


@pytest.mark.parametrize(
    "fields",
    [{"past_pivot": "wait"}, {"around_waiting": "wait"}, {"before_irreversible": "wait"}, {"failed_by": ["wait"]}],
)
def test_an_unknown_policy_value_is_rejected_at_construction(fields: dict[str, Any]) -> None:
    with pytest.raises(ValueError, match="not 'wait'"):
        Policy(**fields)


def test_a_rollback_to_a_savepoint_does_not_close_the_unfinished_incident(pipeline: MemoryPipeline) -> None:
    with suppress(KeyError), workflow("w", policy=FINISH):
        Shop(pipeline).ship()
        raise KeyError
    with workflow("w", on_existing="resume", lease="1h") as wf:
        wf.savepoint("resumed")
        pipeline.work(101)
        wf.undo_to("resumed")
        assert pipeline.end() == ["RUNNING", "unfinished"]
    assert pipeline.end() == ["SUCCEEDED"]


def test_an_agent_that_was_superseded_does_not_cut_short_the_wait_of_its_successor(pipeline: MemoryPipeline) -> None:
    def successor() -> None:
        with workflow("w", on_existing="resume") as resumed:
            resumed.leave_open("3d")

    with workflow("w") as wf:
        Context().run(successor)
        wf.leave_open("30s")
    pipeline.work(300)
    assert pipeline.end() == ["RUNNING"]


@pytest.mark.parametrize("probed_s", [2, 60])
@pytest.mark.parametrize("savepoint", [None, "shipped"])
def test_a_call_undone_by_hand_while_it_is_probed_again_is_not_undone_twice(
    pipeline: MemoryPipeline, savepoint: str | None, probed_s: int
) -> None:
    answers: list[object] = [Unknown("down")]
    shop = Shop(pipeline, probe=lambda: answers[-1])
    with suppress(TimeoutError), workflow("w", policy=FINISH, lease="1h") as wf:
        shop.ship()
        wf.savepoint("shipped")
        shop.charge()
    pipeline.work(60)
    pipeline.add(replace(ROLLBACK, savepoint=savepoint))
    seen = dict(pipeline.incidents)
    pipeline.work(probed_s)
    pipeline.incidents = seen
    pipeline.rule("unknown", Decision.MARK_UNDONE)
    answers.append(Present("ch_1"))
    pipeline.work(60)
    assert (shop.refunds, "unknown" in pipeline.end()) == ([], False)


def test_a_renewed_budget_of_probes_outlasts_a_restart_and_ends_with_a_new_send(pipeline: MemoryPipeline) -> None:
    shop = Shop(pipeline, losing=9, probe=lambda: Unknown("down"), idempotency="natural")
    with workflow("w"), suppress(TimeoutError):
        shop.charge()
    pipeline.work(60)
    pipeline.add(ROLLBACK)
    held = pipeline.partition.workflow("w")
    assert held is not None
    assert (
        decode_step(encode_step(held.steps[0])).reconciliation.probes_before == held.steps[0].reconciliation.probes > 0
    )
    pipeline.work(60)
    assert (shop.charges > 1, held.steps[0].reconciliation.probes_before) == (True, 0)


def test_a_call_cannot_be_marked_undone_while_it_is_being_resent(pipeline: MemoryPipeline) -> None:
    with workflow("w"), suppress(TimeoutError):
        Shop(pipeline, idempotency="natural").charge()
    pipeline.work(20)
    pipeline.add(ROLLBACK)
    seen = dict(pipeline.incidents)
    pipeline.add(replace(pipeline.steps("w")[0], attempt="again", writer=Party.COMPENSATOR, epoch=1))
    assert pipeline.end() == ["TURNED"]
    pipeline.incidents = seen  # as who has not heard yet that the incident is over
    with pytest.raises(Refused, match="is still in progress"):
        pipeline.rule("unknown", Decision.MARK_UNDONE)

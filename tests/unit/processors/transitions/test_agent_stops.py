"""A pause or an interruption is kept apart from the reason for a rollback."""

from dataclasses import replace

import pytest
from tests.support.partition_ledger import Ledger, contract_of

from amends.processors.model.state.base import STORED_TEXT_MAX
from amends.schemas.attributes.chats import FINISHES_CALLS, KEEPS_FINISHED
from amends.schemas.attributes.jobs import RETRY_WITHIN
from amends.schemas.attributes.workflows import PAUSED, RULES
from amends.schemas.commands import StatusRecord
from amends.schemas.facts import Decision, Failure, StepStatus, WorkflowEvent, WorkflowStatus
from amends.schemas.policy import PastPivot, Policy, encode_policy


@pytest.mark.parametrize("fails_over", [False, True])
def test_missed_heartbeats_are_not_blamed_on_the_previous_agents_interruption(fails_over):
    ledger, policy = Ledger(), encode_policy(Policy(past_pivot=PastPivot.FINISH))
    ledger.append(WorkflowEvent("w", 0, WorkflowStatus.STARTED, lease_ms=1_000, policy=policy))
    ledger.did("s", replace(contract_of("pay"), pivot=True))
    ledger.append(WorkflowEvent("w", 0, WorkflowStatus.HEARTBEAT, error=Failure("SystemExit", "0")))
    ledger.wait(20_000, until=lambda: ledger.workflow.header.lease.awaits_agent)
    assert "interrupted by SystemExit" in ledger.of(StatusRecord)[-1].story

    ledger.append(WorkflowEvent("w", 1, WorkflowStatus.STARTED, instance="next", attributes={"on_existing": "resume"}))
    assert not ledger.workflow.header.lease.awaits_agent
    if fails_over:
        ledger.crash()
    ledger.wait(20_000, until=lambda: ledger.workflow.header.lease.awaits_agent)
    assert ledger.of(StatusRecord)[-1].story.startswith("waits for an agent: the agent went silent")


def test_a_long_reason_for_a_pause_is_truncated():
    ledger = Ledger()
    ledger.start()
    ledger.append(WorkflowEvent("w", 0, WorkflowStatus.HEARTBEAT, attributes={PAUSED: "x" * 9_000}))
    status = ledger.of(StatusRecord)[-1]
    assert (status.story, len(status.story)) == (f"paused: {status.attributes[PAUSED]}", STORED_TEXT_MAX)
    assert status.story.endswith("x…")


@pytest.mark.parametrize(("digest", "phase"), [("equal", "FINISHING"), ("other", "SUCCEEDED")])
def test_a_jobs_success_waits_for_an_earlier_workers_unknown_call_only_if_it_has_withheld_that_call(digest, phase):
    ledger, pay = Ledger(), contract_of("pay")
    options = {"on_existing": "retry", RETRY_WITHIN: "60000"}
    ledger.append(WorkflowEvent("w", 0, WorkflowStatus.STARTED, instance="new", attributes=options))
    ledger.started("first", pay, attempt="old/1", call_digest="equal")
    ledger.ended("first", StepStatus.UNKNOWN, attempt="old/1")
    ledger.started("second", pay, attempt="new/1", call_digest=digest)
    ledger.ended("second", StepStatus.NOT_EXECUTED, attempt="new/1")
    ledger.report(WorkflowStatus.SUCCEEDED)
    assert ledger.phase == phase


@pytest.mark.parametrize(
    ("release", "phase"), [({RULES: "2"}, "FINISHING"), ({FINISHES_CALLS: "true"}, "FINISHING"), ({}, "SUCCEEDED")]
)
def test_a_jobs_success_waits_for_an_unknown_call_that_a_replaced_worker_has_sent_since(release, phase):
    ledger = Ledger()
    options = {"on_existing": "retry", RETRY_WITHIN: "60000", **release}
    ledger.append(WorkflowEvent("w", 0, WorkflowStatus.STARTED, instance="old", attributes=options))
    takeover = {**options, "on_existing": "acquire", "silent_since": "1"}
    ledger.append(WorkflowEvent("w", 0, WorkflowStatus.STARTED, instance="new", attributes=takeover))
    ledger.started("payment", contract_of("pay"), attempt="old/1")
    ledger.ended("payment", StepStatus.UNKNOWN, attempt="old/1")
    ledger.append(WorkflowEvent("w", 0, WorkflowStatus.SUCCEEDED, instance="new"))
    assert ledger.phase == phase


def test_a_call_that_a_probe_has_found_absent_does_not_fail_a_turn_that_its_lease_keeps():
    ledger = Ledger()
    ledger.start(**{KEEPS_FINISHED: "true"})
    ledger.did("booking", contract_of("book"))
    ledger.started("payment", contract_of("pay"))
    ledger.ended("payment", StepStatus.UNKNOWN)
    ledger.resolve("payment", Decision.ABSENT, "p1")
    ledger.wait(120_000, until=lambda: ledger.phase != "RUNNING")
    assert (ledger.phase, ledger.commanded(), ledger.incidents()) == ("SUCCEEDED", [], {})


PAUSE = {"attributes": {PAUSED: "consent"}, "lease_ms": 3_600_000}


@pytest.mark.parametrize(
    ("last", "after_ms", "terms", "owner"),
    [
        ({}, 0, {}, "first"),
        ({}, 16_000, {}, "second"),
        ({}, 0, {"silent_since": "1"}, "first"),
        ({}, 0, {"silent_since": "2"}, "second"),
        ({"error": Failure("CancelledError", "")}, 0, {}, "second"),
        (PAUSE, 0, {"paused_by": "first"}, "second"),
        (PAUSE, 0, {"paused_by": "an earlier run"}, "first"),
        (PAUSE, 16_000, {}, "first"),
    ],
)
def test_a_started_that_acquires_takes_only_a_workflow_whose_owner_is_gone(last, after_ms, terms, owner):
    ledger = Ledger()
    ledger.append(WorkflowEvent("w", 0, WorkflowStatus.STARTED, instance="first", lease_ms=30_000))
    ledger.append(WorkflowEvent("w", 0, WorkflowStatus.HEARTBEAT, instance="first", **last))
    ledger.wait(after_ms)
    attributes = {"on_existing": "acquire", **terms}
    ledger.append(WorkflowEvent("w", 0, WorkflowStatus.STARTED, instance="second", attributes=attributes))
    assert ledger.of(StatusRecord)[-1].owner == owner
    assert (ledger.workflow.header.armed_offset == 1) is (owner == "first")  # a refusal renews no lease

"""A job's owner is frozen inside a call without a key while its retry asks, and then wakes."""

import pytest
from tests.support.partition_ledger import Ledger, contract_of

from amends.processors.transitions.waiting_jobs import adopt_findings, find_takeover
from amends.schemas.attributes.jobs import RETRY_WITHIN
from amends.schemas.attributes.undos import DOUBTED, HAS_KEY
from amends.schemas.commands import ProbeCommand
from amends.schemas.facts import Decision, StepStatus, WorkflowStatus
from amends.schemas.rules.jobs import LATER, NOW
from amends.schemas.serialization.codec import decode

JOB = {"on_existing": "retry", RETRY_WITHIN: "600000", "finishes_calls": "true"}


def list_probes(ledger):
    ledger.wait(100)
    records = (decode(each.value) for each in ledger.raw)
    return [each.attempts for each in records if isinstance(each, ProbeCommand)]


@pytest.mark.parametrize(("finding", "takeover"), [(Decision.ABSENT, LATER), (Decision.PRESENT, NOW)])
def test_only_a_call_that_is_found_lets_the_retry_begin_early(finding, takeover):
    ledger = Ledger()
    ledger.start(**JOB)
    ledger.started("s", contract_of("hold", probe=True))
    ledger.start(**JOB)
    assert list_probes(ledger) == []
    ledger.start(**JOB)
    assert list_probes(ledger) == [()]
    ledger.resolve("s", finding, probe_number=0)
    assert find_takeover(ledger.workflow) == takeover
    ledger.ended("s", StepStatus.SUCCEEDED)
    assert find_takeover(ledger.workflow) == NOW
    assert not ledger.workflow.list_open_incidents()


DENIALS = [(StepStatus.FAILED, {DOUBTED: "true"}), (StepStatus.FAILED, {}), (StepStatus.NOT_EXECUTED, {})]


def find_and_deny(status, attributes, options=JOB):
    """Return a job whose probe has found a hold, perhaps another guest's, before its owner denies having made one."""
    ledger = Ledger()
    ledger.start(**options)
    ledger.started("s", contract_of("hold", probe=True))
    ledger.start(**options)
    ledger.start(**options)
    ledger.resolve("s", Decision.PRESENT, probe_number=0, undo_arguments=b"{}", attributes={HAS_KEY: "false"})
    ledger.ended("s", status, attributes=attributes)
    return ledger


@pytest.mark.parametrize("is_taken_over", [False, True])
@pytest.mark.parametrize(("status", "attributes"), DENIALS)
def test_a_finding_that_the_owner_then_denies_is_not_undone_without_an_operator(status, attributes, is_taken_over):
    ledger = find_and_deny(status, attributes)
    if is_taken_over:
        adopt_findings(ledger.workflow)
    ledger.report(WorkflowStatus.FAILED)
    assert ledger.commanded() == []
    assert {each.kind for each in ledger.step("s").incidents} == {"contradiction", "undo_withheld"}


@pytest.mark.parametrize(("status", "attributes"), DENIALS)
def test_a_success_over_a_denied_finding_has_an_incident(status, attributes):
    ledger = find_and_deny(status, attributes)
    ledger.report(WorkflowStatus.SUCCEEDED)
    assert ledger.phase == "SUCCEEDED"
    assert [(each.kind, each.closed_at_ms) for each in ledger.step("s").incidents] == [("contradiction", None)]


def test_a_run_of_0_8_0_still_undoes_a_denied_finding():
    ledger = find_and_deny(StepStatus.FAILED, {}, {"on_existing": "retry", RETRY_WITHIN: "600000"})
    ledger.report(WorkflowStatus.FAILED)
    assert ledger.commanded() == [[("s", 0, 0)]]
    assert ledger.step("s").incidents == ()

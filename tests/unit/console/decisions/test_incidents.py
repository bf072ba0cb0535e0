"""An operator decision closes its incident in the real state machine, or is rejected before it is written."""

from __future__ import annotations

from dataclasses import replace

import pytest
from tests.support.console_events import list_entries
from tests.support.partition_ledger import Ledger, contract_of

from amends.console.decisions.incidents import IncidentDecision, Refused, build_resolutions
from amends.processors.model.config import BreakerConfig, PartitionConfig
from amends.schemas.attributes.children import AS_OF, CHILD_STARTED_OFFSET
from amends.schemas.attributes.contracts import DECLARED
from amends.schemas.attributes.decisions import BREAKER_RESET_TOOL
from amends.schemas.commands import Incident, IncidentState, Phase
from amends.schemas.contract import Contract, Effect, Idempotency
from amends.schemas.facts import (
    CHANGED_SINCE,
    Decision,
    Failure,
    Origin,
    Party,
    StepStatus,
    UndoEvent,
    UndoStatus,
    WorkflowEvent,
    WorkflowStatus,
)
from amends.schemas.keys import breaker_reset_key
from amends.schemas.rules.incident_decisions import BREAKER_OPEN, DECISIONS, decision_cli_name, decision_names
from amends.schemas.serialization.codec import encode

CONTRACTS = {
    "irreversible": contract_of("x", effect=Effect.IRREVERSIBLE, undo=None),
    "unclassified": contract_of("x", effect=Effect.UNCLASSIFIED, undo=None),
    "no_undo": contract_of("x", undo=None),
    "window_closed": contract_of("x", window_ms=1),
    "window_closing": contract_of("x", window_ms=12_000),
}
CASES = [(k, each) for k in DECISIONS for each in DECISIONS[k] if decision_cli_name(each) in decision_names(k)]


def led_to(kind: str) -> Ledger:
    """Return a ledger that ends in an open incident of `kind`."""
    ledger = Ledger(
        PartitionConfig(breaker=BreakerConfig(failures=1, incident_ms=0)) if kind == BREAKER_OPEN else PartitionConfig()
    )
    ledger.start()
    if kind == "unreadable":
        ledger.append(None, raw=b"junk", key=b"w")
        ledger.report(WorkflowStatus.FAILED)
        return ledger
    if kind == "child_waits":
        announced = ledger.append(WorkflowEvent("w", 0, WorkflowStatus.CHILD_STARTED, child_workflow_id="x"))
        ledger.report(WorkflowStatus.FAILED)
        told = {CHILD_STARTED_OFFSET: str(announced), AS_OF: "1"}
        closed = WorkflowStatus.CHILD_CLOSED
        ledger.append(WorkflowEvent("w", 0, closed, child_workflow_id="x", closed_as="TURNED", attributes=told))
        return ledger
    arguments = None if kind == "arguments_missing" else b"{}"
    ledger.started("x", CONTRACTS.get(kind, contract_of("x")), undo_arguments=arguments)
    origin = Origin.UNCLEAR if kind == "undo_withheld" else Origin.OWN
    ledger.ended("x", StepStatus.UNKNOWN if kind == "unknown" else StepStatus.SUCCEEDED, origin=origin)
    ledger.report(WorkflowStatus.FAILED)
    if kind in ("undo_failed", "changed_since"):
        ledger.undo("x", UndoStatus.STARTED)
        error = Failure(CHANGED_SINCE if kind == "changed_since" else "X", "no")
        ledger.append(UndoEvent("w", "x", 0, 0, UndoStatus.FAILED, "o", retryable=False, error=error))
    if kind == BREAKER_OPEN:
        ledger.undo("x", UndoStatus.STARTED)
        ledger.undo("x", UndoStatus.FAILED, retryable=True)
    ledger.wait(10_000)
    return ledger


def incident_of(ledger: Ledger, kind: str) -> Incident:
    return [incident for incident in ledger.of(Incident) if incident.kind == kind][-1]


def decide(ledger: Ledger, incident: Incident, decision: Decision, phase: Phase = Phase.TURNED) -> None:
    given = b'{"id": "re_7"}' if decision is Decision.EDIT_ARGS else None
    incident_decision = IncidentDecision(decision, "ann", "seen at the remote", "pi_1", given)
    for event in build_resolutions(
        incident, incident_decision, phase=phase, entries=list_entries(ledger), unread=(), now_ms=ledger.now_ms
    ):
        assert (event.by, event.writer, event.reason) == ("ann", Party.PERSON, "seen at the remote")
        tool = event.attributes.get(BREAKER_RESET_TOOL)
        if tool is None:
            ledger.append(event)
        else:
            ledger.append(None, raw=encode(event), key=breaker_reset_key(tool))


@pytest.mark.parametrize(("kind", "decision"), CASES)
def test_each_decision_an_incident_takes_closes_it(kind: str, decision: Decision) -> None:
    ledger = led_to(kind)
    assert ledger.incidents() == {kind: "OPEN"}
    decide(ledger, incident_of(ledger, kind), decision)
    assert ledger.incidents() == {kind: "CLOSED"}
    expected = {
        Decision.RETRY: "TURNED",
        Decision.EDIT_ARGS: "TURNED",
        Decision.PRESENT: "TURNED",
        Decision.ACCEPT_LOSS: "CLOSED_WITH_LOSS",
    }
    assert ledger.phase == expected.get(decision, "COMPENSATED")


@pytest.mark.failure_case("C31")
@pytest.mark.parametrize("decision", [Decision.MARK_UNDONE, Decision.RETRY])
def test_a_decision_on_an_older_version_changes_nothing(decision: Decision) -> None:
    ledger = led_to("undo_failed")
    seen = incident_of(ledger, "undo_failed")
    decide(ledger, seen, Decision.RETRY)
    ledger.undo("x", UndoStatus.STARTED, generation=1)
    ledger.undo("x", UndoStatus.FAILED, generation=1, retryable=False)
    decide(ledger, seen, decision)
    assert ledger.incidents() == {"undo_failed": "OPEN"}


@pytest.mark.parametrize(("kind", "decision"), [(k, d) for k in DECISIONS for d in Decision if (k, d) not in CASES])
def test_a_decision_that_the_incident_does_not_take_is_refused_with_those_it_takes(
    kind: str, decision: Decision
) -> None:
    ledger = led_to(kind)
    with pytest.raises(Refused, match=", ".join(decision_names(kind))):
        decide(ledger, incident_of(ledger, kind), decision)


def test_a_closed_incident_and_one_that_no_decision_closes_are_refused() -> None:
    ledger = led_to("undo_failed")
    incident = incident_of(ledger, "undo_failed")
    with pytest.raises(Refused, match="was closed by bob") as refused:
        decide(ledger, replace(incident, state=IncidentState.CLOSED, closed_by="bob"), Decision.RETRY)
    assert refused.value.late
    for stranger in (replace(incident, kind="lane_missing"), replace(incident, workflow_id="", kind="unreadable")):
        with pytest.raises(Refused, match="cannot be closed by a decision"):
            decide(ledger, stranger, Decision.MARK_ABSENT)


def test_evidence_names_every_attempt_and_is_refused_while_one_is_open_or_known_to_have_succeeded() -> None:
    ledger = led_to("unknown")
    incident = incident_of(ledger, "unknown")
    ledger.started("x", contract_of("x"), attempt="p2")
    with pytest.raises(Refused, match="is still in progress"):
        decide(ledger, incident, Decision.MARK_ABSENT)
    ledger.ended("x", StepStatus.UNKNOWN, attempt="p2")
    incident_decision = IncidentDecision(Decision.MARK_ABSENT, "ann", "asked them")
    (event,) = build_resolutions(
        incident, incident_decision, phase=Phase.TURNED, entries=list_entries(ledger), unread=(), now_ms=1
    )
    assert event.attempts == ("p1", "p2")
    ledger.ended("x", StepStatus.SUCCEEDED, attempt="p2")
    with pytest.raises(Refused, match="x is already known to have taken effect"):
        decide(ledger, incident, Decision.MARK_ABSENT)


def test_only_evidence_resolves_a_call_that_a_reported_success_waits_for() -> None:
    ledger = Ledger()
    ledger.start()
    ledger.started("x", contract_of("x"))
    ledger.ended("x", StepStatus.UNKNOWN)
    ledger.report(WorkflowStatus.SUCCEEDED)
    ledger.wait(10_000)
    incident = incident_of(ledger, "unknown")
    with pytest.raises(Refused, match="present or mark-absent"):
        decide(ledger, incident, Decision.ACCEPT_LOSS, Phase.FINISHING)
    decide(ledger, incident, Decision.PRESENT, Phase.FINISHING)
    assert (ledger.phase, ledger.incidents()) == ("SUCCEEDED", {"unknown": "CLOSED"})


def test_each_unreadable_record_is_resolved_once_even_without_a_started_workflow() -> None:
    ledger = Ledger()
    ledger.append(None, raw=b"junk", key=b"w")
    ledger.append(None, raw=b"more junk", key=b"w")
    incident = incident_of(ledger, "unreadable")
    decide(ledger, incident, Decision.MARK_ABSENT)
    assert ledger.incidents() == {"unreadable": "CLOSED"}
    with pytest.raises(Refused, match="neither the ledger nor its dead-letter topic"):
        decide(ledger, incident, Decision.MARK_ABSENT)


# --- what the incident says -------------------------------------------------------------------------------------------


def test_the_incident_names_the_command_that_decides_it_and_says_nothing_of_an_undo_never_attempted() -> None:
    failed = incident_of(led_to("undo_failed"), "undo_failed")
    assert f"amends incidents resolve {failed.incident_id[:8]} --decision DECISION --reason TEXT" in failed.detail
    assert "(DECISION: retry, edit-args, mark-undone, accept-loss)" in failed.detail
    assert "The undo's idempotency key: amends-undo-" in failed.detail
    for kind in ("no_undo", "irreversible", "arguments_missing"):
        detail = incident_of(led_to(kind), kind).detail
        assert "The undo's idempotency key" not in detail
        assert "Undo attempts used" not in detail
        assert "When this was opened:\nbeing undone" in detail


@pytest.mark.parametrize(
    ("idempotency", "advice"),
    [(Idempotency.NATURAL, "does not undo the call twice"), (Idempotency.NEITHER, "needs --accept-risk")],
)
def test_the_advice_after_a_failed_undo_depends_on_its_idempotency(idempotency, advice):
    contract = contract_of("x")
    ledger = Ledger()
    ledger.start()
    ledger.started(
        "x", replace(contract, undo=replace(contract.undo, idempotency=idempotency, key_ttl_ms=None, attempts_max=1))
    )
    ledger.ended("x", StepStatus.SUCCEEDED)
    ledger.report(WorkflowStatus.FAILED)
    ledger.undo("x", UndoStatus.STARTED)
    ledger.undo("x", UndoStatus.UNKNOWN)
    assert advice in incident_of(ledger, "undo_failed").detail


def test_unresolved_arguments_are_distinguished_from_a_missing_output() -> None:
    assert "never seen" in incident_of(led_to("arguments_missing"), "arguments_missing").detail
    ledger = Ledger()
    ledger.start()
    ledger.started("x", contract_of("x"), undo_arguments=None)
    ledger.ended("x", StepStatus.SUCCEEDED, output_payload=b'{"id": null}')
    ledger.report(WorkflowStatus.FAILED)
    detail = incident_of(ledger, "arguments_missing").detail
    assert "could not be resolved from the output" in detail
    assert "never seen" not in detail


def test_an_effect_class_without_an_undo_is_distinguished_from_no_effect_class() -> None:
    declared: Contract = replace(CONTRACTS["unclassified"], attributes={DECLARED: "compensable"})
    for contract, words in (
        (declared, "is declared compensable and has no undo"),
        (None, "has no declared effect class"),
    ):
        ledger = Ledger()
        ledger.start()
        ledger.did("x", contract or CONTRACTS["unclassified"])
        ledger.report(WorkflowStatus.FAILED)
        assert words in incident_of(ledger, "unclassified").detail

"""Do, undo and compare: every ready-made contract with the vendor's SDK, also when requests and answers are lost."""

from contextlib import suppress
from dataclasses import replace

import pytest
from tests.services.catalog.vendors import CASES, VENDORS
from tests.support.dry_checks import check_and_undo

from amends.integrations.gate import Gate
from amends.producers import workflow
from amends.schemas.facts import StepEvent
from amends.tools.contracts.ready_made import ready_made_among

ENTRIES = {name: entry for each in ready_made_among(VENDORS) for name, entry in each.tools.items()}

# These calls act on a payment that was prepared before the workflow. The undo ends it and cannot reopen it.
ENDS_THE_PAYMENT = ("stripe.payment_intents.confirm", "stripe.payment_intents.capture", "stripe.charges.capture")

# After a lost answer, nothing shows that these calls made what the probe finds, so an operator has to say so.
CREATES_WITHOUT_KEY = (
    *(f"github.{kind}.create" for kind in ("issues", "comments", "pulls", "refs")),
    "slack.messages.schedule",
)


def contract_of(case):
    return case.partition(":")[0]


def cases_of(*effects):
    return [case for case in CASES if ENTRIES[contract_of(case)]["effect"] in effects]


def recorded(sandbox):
    return {event.tool_name for event in sandbox.events() if isinstance(event, StepEvent)}


def test_each_contract_is_marked_with_what_its_cases_run_against():
    tested = {contract_of(case): VENDORS[case.partition(".")[0]].tested_against for case in CASES}
    assert {name: entry["tested_against"] for name, entry in ENTRIES.items()} == tested


@pytest.mark.parametrize("lost", ["nothing", "answer", "request", "undo answer"])
@pytest.mark.parametrize("case", cases_of("compensable", "reversible"))
def test_a_rollback_restores_the_service(case, lost, vendor, protected):
    service = vendor(case.partition(".")[0])
    call = CASES[case](service)
    before = service.state()
    with protected(service) as sandbox:
        with sandbox.failing_workflow():
            if lost in ("answer", "request"):
                service.front.lose = lost
                with pytest.raises(Exception, match=r"(?i)connection|closed"):
                    call()
            else:
                call()
            assert (service.state() == before) == (lost == "request")
            if lost == "undo answer":
                service.front.lose = "answer"
        if lost == "answer" and contract_of(case) in CREATES_WITHOUT_KEY:
            [incident] = sandbox.incidents()
            assert (incident.kind, service.state() == before) == ("undo_withheld", False)
            sandbox.decide(incident, "undo-anyway")
    if case in ENDS_THE_PAYMENT and lost != "request":
        before |= {"kept": 0, "open": {}}
    assert [each.summary for each in sandbox.incidents()] == []
    assert service.state() == before
    assert service.front.lose is None
    assert sandbox.phase("test") == "COMPENSATED"
    assert sandbox.undone("test") == ([] if lost == "request" else [contract_of(case)])
    assert service.token not in repr(sandbox.events())
    assert "_secret_" not in repr(sandbox.events())


@pytest.mark.parametrize("lost", [None, "answer", "request"])
@pytest.mark.parametrize("case", cases_of("irreversible"))
def test_an_irreversible_call_needs_an_operator_only_if_it_happened(case, lost, vendor, protected):
    service = vendor(case.partition(".")[0])
    call = CASES[case](service)
    before = service.state()
    with protected(service) as sandbox, sandbox.failing_workflow():
        service.front.lose = lost
        with suppress(Exception if lost else ()):
            call()
    assert recorded(sandbox) == {contract_of(case)}
    assert (service.state() == before) == (lost == "request")
    assert [each.kind for each in sandbox.incidents()] == ([] if lost == "request" else ["irreversible"])


@pytest.mark.parametrize("case", cases_of("read_only"))
def test_a_harmless_write_is_not_a_step(case, vendor, protected):
    service = vendor(case.partition(".")[0])
    call = CASES[case](service)
    with protected(service) as sandbox, sandbox.failing_workflow():
        call()
    assert service.front.requests[-1].method == "POST"
    assert (recorded(sandbox), sandbox.incidents()) == (set(), [])


@pytest.mark.parametrize("case", ["stripe.charges.create", "github.issues.create", "slack.messages.post"])
def test_the_gate_rejects_a_revoked_token_before_any_effect(case, vendor, protected):
    service = vendor(case.partition(".")[0])
    call, before = CASES[case](service), service.state()
    gate, answer = Gate([service.name], skip=["undo_credentials"], within="60s"), service.front.answer
    service.front.answer = lambda request: answer(replace(request, headers={**request.headers, "authorization": "x"}))
    with (
        protected(service),
        pytest.raises(Exception, match=r"pre-flight check.*\bcredentials"),
        workflow("test", gate=gate),
    ):
        call()
    service.front.answer = answer
    assert service.state() == before


@pytest.mark.parametrize("case", cases_of("compensable", "reversible"))
def test_a_dry_check_writes_nothing(case, vendor, protected):
    service = vendor(case.partition(".")[0])
    call = CASES[case](service)
    with protected(service) as sandbox:
        passed = check_and_undo(sandbox, call, lambda: sum(each.method != "GET" for each in service.front.requests))
    assert passed or "python" not in ENTRIES[contract_of(case)]["undo"]

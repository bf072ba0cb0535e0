"""Deciding doubtful undos and duplicate effects through the `amends` command."""

import json
from dataclasses import replace

import pytest
from tests.integration.console_fixtures import STEP, call
from tests.support.partition_ledger import contract_of

from amends.console.cli.exit_codes import NEEDS_ATTENTION, OK, USAGE
from amends.console.notifier.page import Page, PageStage
from amends.console.notifier.templates import page_text, page_title
from amends.schemas.commands import IncidentState
from amends.schemas.facts import Failure, StepStatus, UndoEvent, UndoStatus, WorkflowEvent, WorkflowStatus
from amends.schemas.keys import retry_attempt
from amends.schemas.serialization.codec import decode, encode

pytestmark = pytest.mark.sampled

FLAG = "--no-effect"
STARTED = WorkflowEvent("order-1", 0, WorkflowStatus.STARTED)


def abandon(processor, status=UndoStatus.UNKNOWN):
    contract = contract_of("pay.charge")
    contract = replace(contract, undo=replace(contract.undo, attempts_max=1), second_person=("retry",))
    undo = UndoEvent("order-1", STEP, 0, 0, UndoStatus.STARTED, "o")
    processor.write(
        STARTED,
        replace(call(StepStatus.STARTED), contract=encode(contract)),
        call(StepStatus.SUCCEEDED),
        replace(STARTED, status=WorkflowStatus.FAILED),
        undo,
        replace(undo, status=status, error=Failure("Error", "500")),
    )
    return processor.incident().incident_id


def decide(processor, amends, incident, decision, *options):
    output = amends("incidents", "resolve", incident, "--decision", decision, "--reason", "looked", "--yes", *options)
    processor.turn()
    return output


def generations(processor):
    processor.turn(60_000)
    commands = [decode(record.value) for record in processor.read(processor.settings.topics.undo("default"))]
    return {entry.generation for command in commands for entry in command.entries}


@pytest.mark.parametrize(("first", "second", "generation"), [([FLAG], [], 0), ([], [FLAG], 1)])
def test_both_operators_must_agree_on_no_effect(processor, amends, first, second, generation):
    incident = abandon(processor)
    assert "keeps this key" in amends("incidents", "show", incident)[1]
    assert decide(processor, amends, incident, "retry", "--by", "ann", *first)[0] == OK
    assert " ".join(["ann decided retry", *first, "(looked)"]) in amends("incidents", "show", incident)[1]
    assert "unconfirmed decision of ann" in decide(processor, amends, incident, "retry", "--by", "bob", *second)[1]
    assert decide(processor, amends, incident, "retry", "--by", "bob", *second)[0] == USAGE
    assert (processor.incident().state, generations(processor)) == (IncidentState.OPEN, set())
    assert decide(processor, amends, incident, "retry", "--by", "ann", *second)[0] == OK
    assert (processor.incident().closed_by, generations(processor)) == ("bob and ann", {generation})


def test_retrying_the_workflow_does_not_confirm_no_effect(processor, amends):
    decide(processor, amends, abandon(processor), "retry", "--by", "ann", FLAG)
    assert amends("workflows", "retry", "order-1", "--by", "bob", "--reason", "r", "--yes")[0] == OK
    assert (generations(processor), processor.incident().state) == (set(), IncidentState.OPEN)


def test_a_refused_undo_announces_its_new_key(processor, amends):
    incident = abandon(processor, UndoStatus.FAILED)
    assert "so a retry takes a new key" in amends("incidents", "show", incident)[1]
    assert decide(processor, amends, incident, "accept-loss", FLAG)[0] == USAGE
    for person in ("ann", "bob"):
        decide(processor, amends, incident, "retry", "--by", person)
    assert generations(processor) == {1}


def duplicate(processor):
    first = [call(StepStatus.STARTED), call(StepStatus.SUCCEEDED)]
    again = [replace(event, step_id="6" * 32, attempt=retry_attempt("p2", STEP)) for event in first]
    processor.write(STARTED, *first, *again, replace(STARTED, status=WorkflowStatus.SUCCEEDED))
    return processor.incident()


@pytest.mark.parametrize("decision", ["mark-undone", "accept-loss"])
def test_a_duplicate_effect_is_listed_paged_and_acknowledged(processor, amends, decision):
    listing = ("incidents", "list", "--kind", "duplicate-effect", "--check", "--json")
    assert amends(*listing)[0] == OK
    incident = duplicate(processor)
    code, out, _ = amends(*listing)
    assert (code, [row["incident_id"] for row in json.loads(out)]) == (NEEDS_ATTENTION, [incident.incident_id])
    page = Page(incident, PageStage.TRIGGERING, 1)
    assert "duplicate effect" in page_title(page)
    for text in (page_text(page), amends("incidents", "show", incident.incident_id)[1]):
        assert all(part in text for part in (STEP, "6" * 32, "one of the two calls", "mark-undone, accept-loss"))
    assert decide(processor, amends, incident.incident_id, "retry")[0] == USAGE
    assert decide(processor, amends, incident.incident_id, decision)[0] == OK
    assert amends(*listing)[0] == OK


def test_a_rollback_closes_a_duplicate_effect_because_it_undoes_both_calls(processor, amends):
    duplicate(processor)
    assert amends("workflows", "undo", "order-1", "--reason", "r", "--yes")[0] == OK
    processor.turn()
    assert processor.incident().closed_by == "it was rolled back"


def test_a_mistyped_prefix_gets_no_advice_to_create_topics(processor, amends, monkeypatch):
    monkeypatch.setenv("AMENDS_KAFKA__TOPIC_PREFIX", processor.settings.topic_prefix + "x")
    code, _, err = amends("topics", "check")
    assert (code, "exist under" in err, "topics create" in err) == (NEEDS_ATTENTION, True, False)
    monkeypatch.setenv("AMENDS_KAFKA__TOPIC_PREFIX", "zzz")
    assert "amends topics create" in amends("topics", "check")[2]

"""Phrases in which released formats hold a fact: those that are still parsed, and those of older data."""

import pytest
from tests.support.older_rows import encode_older_step

from amends.console.rewind import storage
from amends.console.store.audit import older_entries
from amends.processors.model.state.base import StoredIncident
from amends.processors.model.state.header import AgentStop, StopKind
from amends.processors.model.state.step import BLANK_STEP
from amends.processors.model.state.undo import UNDO_DEAD, UNDONE, ClosedBy, Undo, UndoDecision, UndoFailures, UndoState
from amends.processors.output import summaries
from amends.processors.store import older_layouts
from amends.processors.store.changelog import decode_step
from amends.producers.model.effects import StatusView
from amends.producers.model.rollback_report import ACCEPTED_LOSS, build_rollback_report, build_workflow_story
from amends.schemas import later_updates
from amends.schemas._record import replace
from amends.schemas.commands import Phase, StatusRecord, ToldStep
from amends.schemas.contract import HAS_SECRETS
from amends.schemas.rules.pauses import is_kept_open
from amends.tools.contracts.ready_made import HIDDEN_TEXT

STILL_WRITTEN = [
    (ACCEPTED_LOSS, "not undone: the loss was accepted"),
    (summaries._OF_UNDO[UndoState.LOSS], "not undone: the loss was accepted"),
    (summaries._OF_UNDO[UndoState.UNDONE], "undone"),
    (HIDDEN_TEXT, "(a secret that amends did not record)"),
    (HAS_SECRETS, "an argument is secret"),
    (AgentStop(StopKind.PAUSE, "X").text, "paused: X"),
]
IN_OLDER_EVENTS = [
    (
        "X".join(later_updates._UPDATE),
        "Another writer or a migration has since updated X. If it also wrote the same value, the undo took that back",
    ),
    (
        "X".join(later_updates._RECOUNT),
        "Another writer or a migration has since written X. If it set an absolute value, the counter is now wrong",
    ),
]
IN_OLDER_PROCESSOR_STATE = [
    (older_layouts._SHARD_AGENT, "(status shard)"),
    (older_layouts._NOTE_PREFIXES["inquiry.resend_refusal"], ". The re-send was refused: "),
    (older_layouts._STOP_PREFIXES[StopKind.PAUSE], "paused: "),
    (older_layouts._STOP_PREFIXES[StopKind.INTERRUPTION], "the agent was interrupted by "),
    (older_layouts._NO_EFFECT, "it did not happen"),
    (older_layouts._EDIT_REJECTED, "; the other arguments that "),
    (older_layouts._REPEATED, "), and this undo would take that back, too"),
]
IN_OLDER_CONSOLE_DATA = [
    (storage._ELSEWHERE, "Its rollback was requested outside this rewind."),
    (storage._A_RESOURCE, "a resource of "),
    (older_entries._RISK_PHRASES, {"held_back": "held this undo back", "undone_twice": "undo the call twice"}),
    (older_entries._CANNOT_TELL, ", and the console cannot tell whether the processor ignored it"),
    (older_entries._OPERATOR_PREFIXES, ("started by", "confirmed by", "confirms the decision of")),
]


@pytest.mark.parametrize(
    ("current", "released"), STILL_WRITTEN + IN_OLDER_EVENTS + IN_OLDER_PROCESSOR_STATE + IN_OLDER_CONSOLE_DATA
)
def test_a_stored_phrase_keeps_its_wording(current, released):
    assert current == released


@pytest.mark.parametrize(
    ("attributes", "expected"),
    [
        ({"paused": "kept open for the next message: why"}, True),
        ({"paused": "interrupt"}, False),
        ({"paused": "reworded", "pause_kind": "next_message"}, True),
        ({"paused": "kept open for the next message", "pause_kind": "resume"}, False),
    ],
)
def test_the_reason_for_a_pause_decides_only_without_its_kind(attributes, expected):
    assert is_kept_open(attributes) is expected


@pytest.mark.parametrize(("attributes", "expected"), [({}, "a"), ({"undone_steps": "01"}, "b")])
def test_the_fate_of_a_step_decides_only_without_the_attribute(attributes, expected):
    steps = ToldStep("a", "tool", "", "undone", False), ToldStep("b", "tool", "", "reworded", False)
    status = StatusRecord(
        workflow_id="w",
        workflow_offset=0,
        epoch=1,
        phase=Phase.COMPENSATED,
        folded_to=9,
        steps=steps,
        attributes=attributes,
    )
    assert [step.step_id for step in build_workflow_story(status).undone] == [expected]


@pytest.mark.parametrize(
    ("evidence", "closed_by"),
    [("decided by ann", ClosedBy.OPERATOR), ("undone with t (step s)", ClosedBy.COVER), ("refunded", None)],
)
def test_older_state_says_in_its_evidence_what_closed_an_undo(evidence, closed_by):
    step = replace(BLANK_STEP, undo=Undo(UNDONE, evidence=evidence, decision=UndoDecision(pending_by="ann")))
    assert decode_step(encode_older_step(step)).undo.closed_by is closed_by


@pytest.mark.parametrize(("reason", "is_held_back"), [("why", True), ("rejected permanently: why", False)])
def test_older_state_says_in_its_incident_that_an_undo_was_held_back(reason, is_held_back):
    incident = StoredIncident("undo_failed", 1, reason, 0, 0)
    step = replace(BLANK_STEP, undo=Undo(UNDO_DEAD, failures=UndoFailures(last_error="why")), incidents=(incident,))
    assert decode_step(encode_older_step(step)).undo.failures.is_held_back is is_held_back


def test_a_report_of_two_rollbacks_takes_each_steps_result_from_its_own_status():
    steps = [ToldStep(name, "tool", "", "reworded", False) for name in "ab"]
    first = StatusView(0, 1, Phase.RUNNING, steps=(steps[0],), attributes={"undone_steps": "0"})
    second = StatusView(0, 2, Phase.RUNNING, steps=(steps[1],), attributes={"undone_steps": "1"})
    assert build_rollback_report("", first, second).undone == (steps[1],)

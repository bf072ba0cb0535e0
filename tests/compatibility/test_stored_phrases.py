"""Phrases in which released formats hold a fact that has no field. Rewording one would misread stored data."""

import pytest

from amends.console.decisions.planning import retry_risk
from amends.console.rewind.model import ELSEWHERE
from amends.console.store.audit import verdicts
from amends.console.views import decision_outcomes
from amends.console.views.effects.order import A_RESOURCE
from amends.integrations.agents.conversation import turns
from amends.processors.aggregate import abandoned_steps
from amends.processors.model.state import AgentStop, ClosedBy, StopKind
from amends.processors.steps import undo_edits
from amends.processors.store import older_layouts
from amends.schemas import later_updates
from amends.schemas.commands import ToldStep
from amends.schemas.contract import HAS_SECRETS
from amends.tools.contracts.ready_made import HIDDEN_TEXT

IN_THE_LEDGER = [
    (HIDDEN_TEXT, "(a secret that amends did not record)"),
    (HAS_SECRETS, "an argument is secret"),
    (turns.REASON, "kept open for the next message"),
    (retry_risk.HELD_BACK_PHRASE, "held this undo back"),
    (retry_risk.TWICE_PHRASE, "undo the call twice"),
    (
        later_updates.describe_later_update("X"),
        "Another writer or a migration has since updated X. If it also wrote the same value, the undo took that back",
    ),
    (
        later_updates.describe_recount("X"),
        "Another writer or a migration has since written X. If it set an absolute value, the counter is now wrong",
    ),
]
IN_PROCESSOR_STATE = [
    (older_layouts._SHARD_AGENT, "(status shard)"),
    (older_layouts._NOTE_PREFIXES["resend_refusal"], ". The re-send was refused: "),
    (older_layouts._STOP_PREFIXES[StopKind.PAUSE], "paused: "),
    (older_layouts._STOP_PREFIXES[StopKind.INTERRUPTION], "the agent was interrupted by "),
    (ClosedBy.OPERATOR, "decided by "),
    (ClosedBy.COVER, "undone with "),
    (abandoned_steps._NO_EFFECT, "it did not happen"),
    (undo_edits._REFUSED, "; the other arguments that "),
]
IN_THE_CONSOLE_DATABASE = [
    (AgentStop(StopKind.PAUSE, "X").text, "paused: X"),
    (ELSEWHERE, "Its rollback was requested outside this rewind."),
    (A_RESOURCE, "a resource of "),
    (decision_outcomes.NO_RUN, "the ledger holds no such workflow run"),
    (decision_outcomes.CANNOT_TELL, ", and the console cannot tell whether the processor ignored it"),
    (decision_outcomes.STARTED_BY_NOTE, "started by"),
    (decision_outcomes.CONFIRMED_BY_NOTE, "confirmed by"),
    (decision_outcomes.CONFIRMS_NOTE, "confirms the decision of"),
    (
        verdicts.ACCEPTED_NOTE,
        "the processor accepted it, but the console's trust file does not accept the signature or there is none",
    ),
    (
        verdicts.CONTRADICTED_NOTE,
        "the console cannot tell whether it took effect: a processor seemed to accept it, but later reported it as "
        "ignored, as happens after a rebuild with another trust file",
    ),
]


@pytest.mark.parametrize(("current", "released"), IN_THE_LEDGER + IN_PROCESSOR_STATE + IN_THE_CONSOLE_DATABASE)
def test_a_stored_phrase_keeps_its_wording(current, released):
    assert current == released


def test_a_status_record_says_in_its_text_that_a_call_was_undone():
    assert ToldStep("step", "tool", "call", "undone, verified", is_open=False).is_undone
    assert not ToldStep("step", "tool", "call", "not undone", is_open=False).is_undone

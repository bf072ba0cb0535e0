"""The demo's narrator tracks ledger events and ignores stale status records."""

from __future__ import annotations

from amends.local.scenarios.definitions import (
    BY_NAME,
    DEMO_SCENARIOS,
    FORWARD,
    AgentExit,
    AgentOutcome,
    random_kill_scenario,
)
from amends.local.scenarios.event_text import Narrator
from amends.schemas.commands import DeadLetter, Incident, IncidentState, Phase, StatusRecord
from amends.schemas.facts import StepEvent, StepStatus, Timeout, TimeoutKind, UndoEvent, UndoStatus


def status_record(phase: Phase, folded_to: int) -> StatusRecord:
    return StatusRecord(workflow_id="o-1", workflow_offset=0, epoch=0, phase=phase, folded_to=folded_to)


def incident(state: IncidentState) -> Incident:
    return Incident("i-1", "undo", state, 1, "the label can't be voided", "ask the carrier", workflow_id="o-1")


def words(narrator: Narrator, record: object) -> str:
    line = narrator.see(record)  # type: ignore[arg-type]
    return "" if line is None else line.what


def test_an_undo_is_named_by_its_tool_in_every_event() -> None:
    narrator = Narrator()
    assert "payments.charge" in words(narrator, StepEvent("o-1", "s", "a1", 0, StepStatus.STARTED, "payments.charge"))
    assert (
        words(narrator, UndoEvent("o-1", "s", 0, 1, UndoStatus.STARTED, "w"))
        == "starts to undo payments.charge, attempt 2"
    )
    timeout = Timeout("o-1", TimeoutKind.UNDO, 0, 3, 100, step_id="s")
    assert words(narrator, timeout) == "the lease of the undo of payments.charge has expired without a result"


def test_a_second_start_of_one_attempt_is_described_as_skipped() -> None:
    narrator = Narrator()
    words(narrator, UndoEvent("o-1", "s", 0, 0, UndoStatus.STARTED, "first", tool_name="payments.charge"))
    again = words(narrator, UndoEvent("o-1", "s", 0, 0, UndoStatus.STARTED, "second", tool_name="payments.charge"))
    assert again == "skips an undo of payments.charge that another compensator has started"


def test_a_timeout_is_printed_once_however_often_it_is_proposed() -> None:
    narrator = Narrator()
    told = [words(narrator, Timeout("o-1", TimeoutKind.HEARTBEAT, 0, 3, due)) for due in (100, 200)]
    assert told == ["the agent's heartbeat lease has expired", ""]


def test_a_heartbeat_is_not_worth_a_line() -> None:
    assert words(Narrator(), StepEvent("o-1", "s", "a1", 0, StepStatus.HEARTBEAT, "payments.charge")) == ""


def test_an_older_status_record_changes_nothing() -> None:
    narrator = Narrator()
    narrator.see(status_record(Phase.COMPENSATED, 9))
    assert words(narrator, status_record(Phase.RUNNING, 3)) == ""
    assert narrator.phase("o-1") is Phase.COMPENSATED
    assert narrator.settled("o-1")


def test_a_workflow_is_settled_when_it_is_closed_or_has_an_open_incident() -> None:
    narrator = Narrator()
    narrator.see(status_record(Phase.TURNED, 2))
    assert not narrator.settled("o-1")
    narrator.see(incident(IncidentState.OPEN))
    assert narrator.settled("o-1")
    narrator.see(incident(IncidentState.CLOSED))
    assert not narrator.settled("o-1")


def test_dead_letters_are_kept() -> None:
    narrator = Narrator()
    letter = DeadLetter(
        "o-1", 0, "s", "shipping.buy_label", "shipping", "i-1", "budget", "text", 1, 3, 3, "k", b"{}", b""
    )
    assert "dead letter" in words(narrator, letter)
    assert narrator.dead_letters == [letter]


def test_each_scenario_states_the_expected_outcome_of_a_failed_order() -> None:
    label, order = FORWARD[2], FORWARD[3]
    killed = DEMO_SCENARIOS["killed"].expected(AgentOutcome(AgentExit.KILLED, label, "hang_after_effect"))
    assert killed == {"charge": "undone", "reservation": "undone", "label": "undone"}
    unsure = DEMO_SCENARIOS["killed"].expected(AgentOutcome(AgentExit.KILLED, order, "hang_before_effect"))
    assert unsure == {**killed, "order": "undone or never done"}
    assert DEMO_SCENARIOS["remote-down"].expected(AgentOutcome(AgentExit.FAILED))["label"] == "standing"
    assert DEMO_SCENARIOS["irreversible"].expected(AgentOutcome(AgentExit.FAILED))["mail"] == "standing"
    gave_up = DEMO_SCENARIOS["twenty"].expected(AgentOutcome(AgentExit.GAVE_UP))
    assert set(gave_up.values()) == {"undone or never done"}
    assert "order" in gave_up
    assert DEMO_SCENARIOS["clean"].expected(AgentOutcome(AgentExit.DONE))["order"] == "standing"


def test_a_seed_gives_a_scenario_and_seeds_reach_every_call() -> None:
    assert random_kill_scenario(7) == random_kill_scenario(7)
    reached = {(fault.call, fault.fault) for seed in range(300) for fault in random_kill_scenario(seed).faults}
    assert {(call, hang) for call in BY_NAME for hang in ("hang_before_effect", "hang_after_effect")} < reached

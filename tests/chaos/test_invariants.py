"""The chaos invariant checker detects each kind of violated guarantee."""

from __future__ import annotations

import json
from dataclasses import dataclass, field

from tests.chaos.external_services import Effect
from tests.chaos.invariants import Case, check_guarantees

from amends.schemas.commands import EndedEpoch, Incident, IncidentState, Phase, StatusRecord
from amends.schemas.facts import (
    LedgerEvent,
    Party,
    StepEvent,
    StepStatus,
    UndoEvent,
    UndoStatus,
    WorkflowEvent,
    WorkflowStatus,
)

NAME = "w"


@dataclass
class World:
    """Builds a case. `serial` counts the services' requests, and `events` is the ledger."""

    serial: int = 0
    effects: list[Effect] = field(default_factory=list)
    events: list[tuple[int, LedgerEvent]] = field(default_factory=list)
    incidents: list[Incident] = field(default_factory=list)
    parent: Case | None = None

    def call(self, kind: str, built_on: str = "") -> None:
        payload = json.dumps({"built_on": built_on}).encode()
        self._append(StepEvent(NAME, kind, f"{kind}-1", 0, StepStatus.STARTED, f"chaos.{kind}", input_payload=payload))

    def make(self, kind: str) -> Effect:
        self.call(kind)
        effect = Effect(f"{kind}-{len(self.effects)}", kind, "key", self._next())
        self.effects.append(effect)
        self._append(StepEvent(NAME, kind, f"{kind}-1", 0, StepStatus.SUCCEEDED, f"chaos.{kind}"))
        return effect

    def start_undo(self, effect: Effect) -> None:
        self._append(UndoEvent(NAME, effect.kind, 0, 1, UndoStatus.STARTED, "o", tool_name=f"chaos.{effect.kind}"))

    def undo(self, effect: Effect) -> None:
        self.start_undo(effect)
        effect.undone_serials.append(self._next())
        self._append(UndoEvent(NAME, effect.kind, 0, 1, UndoStatus.UNDONE, "o", tool_name=f"chaos.{effect.kind}"))

    def open_incident(self, kind: str, why: str = "unknown") -> None:
        found = Incident(kind, why, IncidentState.OPEN, 1, "?", "", NAME, 0, kind, f"chaos.{kind}")
        self.incidents.append(found)

    def violated(self, phase: Phase | None, agent_report: str = "", undone_to: int | None = None) -> list[str]:
        """Return the numbers of the guarantees that were violated."""
        return sorted(problem[0] for problem in check_guarantees(self.case(phase, agent_report, undone_to)))

    def case(self, phase: Phase | None, agent_report: str = "", undone_to: int | None = None, name: str = NAME) -> Case:
        turns = () if undone_to is None else (EndedEpoch(0, undone_to),)
        status = None if phase is None else StatusRecord(name, 0, 1, phase, 99, turns=turns)
        return Case(name, self.effects, self.events, status, self.incidents, agent_report, self.incidents, self.parent)

    def announce_child(self) -> None:
        status = WorkflowStatus.CHILD_STARTED
        self._append(WorkflowEvent("above", 0, status, child_workflow_id=NAME))

    def _next(self) -> int:
        self.serial += 1
        return self.serial

    def _append(self, event: LedgerEvent) -> None:
        self.events.append((len(self.events), event))


def test_undoing_in_lifo_order_breaks_no_guarantee() -> None:
    world = World()
    first, second = world.make("keyed"), world.make("plain")
    world.undo(second)
    world.undo(first)
    assert world.violated(Phase.COMPENSATED, "failed Refused") == []


def test_a_remaining_effect_without_an_incident_breaks_the_first_guarantee() -> None:
    world = World()
    world.make("blind")
    assert world.violated(Phase.COMPENSATED) == ["1"]
    world.open_incident("blind")
    assert world.violated(Phase.TURNED) == []


def test_effects_may_remain_while_an_unknown_call_of_a_reported_success_has_an_incident() -> None:
    world = World()
    world.make("keyed")
    assert world.violated(Phase.FINISHING, "Unconfirmed") == ["1"]
    world.open_incident("blind")
    assert world.violated(Phase.FINISHING, "Unconfirmed") == []
    assert world.violated(Phase.TURNED, "Unconfirmed") == ["1"]


def test_a_rollback_to_a_savepoint_must_undo_later_effects_and_keep_earlier_ones() -> None:
    world = World()
    first, savepoint = world.make("keyed"), len(world.events) - 1
    second = world.make("plain")
    assert world.violated(Phase.SUCCEEDED, "Succeeded", savepoint) == ["1"]
    world.undo(second)
    assert world.violated(Phase.SUCCEEDED, "Succeeded", savepoint) == []
    world.undo(first)
    assert world.violated(Phase.SUCCEEDED, "Succeeded", savepoint) == ["4"]


def test_effects_may_remain_while_an_undo_after_a_savepoint_has_an_incident() -> None:
    world = World()
    world.make("keyed")
    savepoint = len(world.events) - 1
    world.make("blind")
    world.open_incident("blind", "undo_failed")
    assert world.violated(Phase.FINISHING, "Unconfirmed", savepoint) == []


def test_a_second_start_of_a_finished_undo_does_not_count_for_the_order() -> None:
    world = World()
    first = world.make("keyed")
    world.undo(first)
    world.make("plain")
    world.start_undo(first)
    assert world.violated(Phase.TURNED) == ["1"], "the later effect remains, but the order is not violated"


def test_an_irreversible_effect_may_remain_if_it_has_an_incident() -> None:
    world = World()
    first = world.make("keyed")
    world.make("final")
    world.undo(first)
    assert world.violated(Phase.TURNED, "failed Refused") == ["1", "3"]
    world.open_incident("final")
    assert world.violated(Phase.TURNED, "failed Refused") == []


def test_an_effect_that_is_missing_from_the_ledger_breaks_the_first_guarantee() -> None:
    world = World()
    world.make("plain")
    world.events.clear()
    assert world.violated(None) == ["1"]


def test_an_effect_that_is_undone_twice_breaks_the_second_guarantee() -> None:
    world = World()
    effect = world.make("keyed")
    world.undo(effect)
    world.undo(effect)
    assert world.violated(Phase.COMPENSATED) == ["2"]


def test_an_effect_that_is_undone_before_a_later_one_breaks_the_third_guarantee() -> None:
    world = World()
    first, second = world.make("keyed"), world.make("plain")
    world.undo(first)
    world.undo(second)
    assert world.violated(Phase.COMPENSATED) == ["3"]


def test_an_effect_discovered_after_the_undo_started_breaks_no_order() -> None:
    world = World()
    first = world.make("keyed")
    world.undo(first)
    late = world.make("plain")
    world.undo(late)
    assert world.violated(Phase.COMPENSATED) == []


def test_a_call_that_is_sent_again_after_later_ones_were_undone_breaks_no_order() -> None:
    world = World()
    world.call("natural")
    second = world.make("plain")
    world.undo(second)
    world.undo(world.make("natural"))
    assert world.violated(Phase.COMPENSATED) == []


def test_an_effect_of_a_success_that_is_undone_breaks_the_fourth_guarantee() -> None:
    world = World()
    world.undo(world.make("natural"))
    assert world.violated(Phase.SUCCEEDED) == ["4"]


def test_an_effect_that_is_made_twice_in_a_success_breaks_the_fifth_guarantee() -> None:
    world = World()
    world.make("plain")
    world.make("plain")
    assert world.violated(Phase.SUCCEEDED, "Succeeded") == ["5"]


def test_an_incident_about_a_call_that_could_be_probed_breaks_the_sixth_guarantee() -> None:
    world = World()
    world.make("plain")
    world.open_incident("plain")
    assert world.violated(Phase.TURNED) == ["6"]


def test_a_wrong_outcome_reported_to_an_agent_breaks_the_seventh_guarantee() -> None:
    assert World().violated(Phase.COMPENSATED, "Succeeded") == ["7"]
    assert World().violated(Phase.SUCCEEDED, "failed AgentBug") == ["7"]
    assert World().violated(Phase.SUCCEEDED, "told WorkflowTurned") == ["7"]


def _parent_and_child() -> tuple[World, World]:
    """Return a parent with one effect, and its later child with another."""
    above = World()
    above.make("keyed")
    above.announce_child()
    child = World(serial=10)
    child.make("plain")
    return above, child


def test_a_successful_child_may_be_rolled_back_by_its_parent() -> None:
    above, child = _parent_and_child()
    child.undo(child.effects[0])
    child.parent = above.case(Phase.COMPENSATED, name="above")
    above.effects[0].undone_serials.append(30)
    assert child.violated(Phase.COMPENSATED, "Succeeded") == []
    child.parent = above.case(Phase.SUCCEEDED, name="above")
    assert child.violated(Phase.COMPENSATED, "Succeeded") == ["7"]


def test_a_child_that_stays_in_effect_after_its_parents_rollback_breaks_the_first_guarantee() -> None:
    above, child = _parent_and_child()
    child.parent = above.case(Phase.TURNED, name="above")
    assert child.violated(Phase.SUCCEEDED, "Succeeded") == ["1"]
    child.parent = above.case(Phase.SUCCEEDED, undone_to=1, name="above")
    assert child.violated(Phase.SUCCEEDED, "Succeeded") == ["1"], "the child started after the savepoint"
    child.parent = above.case(Phase.SUCCEEDED, undone_to=2, name="above")
    assert child.violated(Phase.SUCCEEDED, "Succeeded") == []


def test_undoing_a_parents_earlier_effect_before_its_child_breaks_the_third_guarantee() -> None:
    above, child = _parent_and_child()
    above.effects[0].undone_serials.append(11)
    child.parent = above.case(Phase.COMPENSATED, name="above")
    child.undo(child.effects[0])
    assert child.violated(Phase.COMPENSATED, "Succeeded") == ["3"]


def test_a_child_that_never_started_needs_no_status() -> None:
    world = World()
    status = WorkflowStatus.ROLLBACK_REQUESTED
    world.events.append((0, WorkflowEvent(NAME, 0, status, writer=Party.PARENT)))
    assert world.violated(None) == []
    world.events.append((1, WorkflowEvent(NAME, 0, WorkflowStatus.STARTED)))
    assert world.violated(None) == ["6"]


def test_an_effect_may_wait_only_behind_an_incident_of_a_call_that_has_named_it() -> None:
    for names_it, violated in ((True, []), (False, ["1"])):
        world = World()
        effect = world.make("plain")
        world.call("blind", built_on=effect.identity if names_it else "")
        world.open_incident("blind")
        assert world.violated(Phase.TURNED) == violated


def test_an_abandoned_call_is_no_reason_for_an_incident_if_the_agent_has_its_result() -> None:
    world = World()
    world.make("keyed")
    world.events.append((9, WorkflowEvent(NAME, 0, WorkflowStatus.SUCCEEDED)))
    world.open_incident("keyed", "abandoned_call")
    assert world.violated(Phase.SUCCEEDED) == ["6"]

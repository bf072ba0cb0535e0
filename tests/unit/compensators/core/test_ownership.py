"""Who owns an undo attempt, for every event that can lie between `as_of` and the compensator's own STARTED."""

from __future__ import annotations

from dataclasses import replace
from itertools import permutations, product

import pytest
from tests.support.compensator_harness import AS_OF, WORKFLOW_OFFSET, entry, resend, run_of

from amends.compensators.core.effects import LedgerEntry
from amends.compensators.core.ownership import Lost, Owned, Released, check_undo_ownership, find_resend_obstacle
from amends.compensators.core.undo_attempt import ClaimedAttempt
from amends.schemas.attributes.children import VERDICT
from amends.schemas.attributes.undo_requests import UNDO_REQUEST
from amends.schemas.commands import UndoCommand
from amends.schemas.facts import (
    Decision,
    LedgerEvent,
    Party,
    Resolution,
    StepEvent,
    StepStatus,
    Timeout,
    TimeoutKind,
    UndoEvent,
    UndoStatus,
    WorkflowEvent,
    WorkflowStatus,
)
from amends.schemas.rules.shared_work import Verdict
from amends.schemas.rules.undo_requests import CONFIRM, INTEND, WITHDRAW

OWN = entry("s1", attempt=2, generation=1)
COMMAND = run_of(OWN)


def undo_event(status: UndoStatus, *, attempt: int = 2, generation: int = 1, step: str = "s1") -> UndoEvent:
    return UndoEvent("w", step, generation, attempt, status, "other")


def step_event(status: StepStatus, *, step: str = "s9", instance: int = WORKFLOW_OFFSET) -> StepEvent:
    return StepEvent("w", step, "a9", 0, status, "tool.s9", workflow_offset=instance)


def announced(*, detached: bool = False, instance: int = WORKFLOW_OFFSET) -> WorkflowEvent:
    status = WorkflowStatus.CHILD_STARTED
    return WorkflowEvent("w", 0, status, workflow_offset=instance, child_workflow_id="c", detached=detached)


def trigger(
    status: WorkflowStatus, *, epoch: int = 1, writer: Party = Party.AGENT, savepoint: str | None = None
) -> WorkflowEvent:
    return WorkflowEvent("w", epoch, status, workflow_offset=WORKFLOW_OFFSET, writer=writer, savepoint=savepoint)


def heartbeat(attributes: dict[str, str]) -> WorkflowEvent:
    return replace(trigger(WorkflowStatus.HEARTBEAT, epoch=0, writer=Party.PARENT), attributes=attributes)


def resolution(decision: Decision, *, step: str | None = "s1", writer: Party = Party.PERSON) -> Resolution:
    return Resolution("w", decision, writer, "ada", step_id=step)


def probed(decision: Decision, *, number: int = 1, step: str = "s2", instance: int = WORKFLOW_OFFSET) -> Resolution:
    return replace(
        resolution(decision, step=step, writer=Party.COMPENSATOR), probe_number=number, workflow_offset=instance
    )


def undo_timeout(attempt: int, generation: int = 1) -> Timeout:
    return Timeout(
        "w", TimeoutKind.UNDO, 0, 1, 1, step_id="s1", generation=generation, undo_attempt=attempt
    )  # fmt: skip


ENDS = [status for status in UndoStatus if status is not UndoStatus.STARTED]
CLOSING = [UndoStatus.UNDONE, UndoStatus.NOTHING_TO_UNDO]

CLOSES: list[LedgerEvent | None] = [
    *(undo_event(status, attempt=attempt) for status in CLOSING for attempt in (2, 3)),
    undo_event(UndoStatus.UNDONE, attempt=1),
]
TAKES: list[LedgerEvent | None] = [
    None,
    undo_event(UndoStatus.STARTED),
    undo_event(UndoStatus.STARTED, attempt=3),
    undo_event(UndoStatus.STARTED, attempt=0, generation=2),
    *(undo_event(status) for status in ENDS if status not in CLOSING),
    undo_timeout(2),
    undo_timeout(0, generation=2),
]
ASKED = WorkflowStatus.ROLLBACK_REQUESTED
TRIGGERS: list[LedgerEvent] = [
    trigger(WorkflowStatus.FAILED),
    trigger(ASKED),
    trigger(ASKED, savepoint="s"),
    trigger(ASKED, epoch=0, writer=Party.PERSON),
    trigger(ASKED, epoch=0, writer=Party.PARENT),
    heartbeat({UNDO_REQUEST: CONFIRM}),
    heartbeat({VERDICT: Verdict.UNDO}),
    StepEvent("w", "s9", "a9", 1, StepStatus.FAILED, "tool.s9", workflow_offset=WORKFLOW_OFFSET),
    *(Timeout("w", kind, 1, 1, 1) for kind in (TimeoutKind.HEARTBEAT, TimeoutKind.DEADLINE)),
]
RELEASES: list[LedgerEvent | None] = [
    *TRIGGERS,
    step_event(StepStatus.STARTED),
    step_event(StepStatus.STARTED, instance=-1),
    step_event(StepStatus.STARTED, step="s1"),
    announced(),
    announced(instance=-1),
    *(resolution(decision) for decision in Decision),
    probed(Decision.PRESENT),
    resolution(Decision.REPLAY_PLAN, step=None),
    *(resolution(decision, step="s2") for decision in (Decision.RETRY, Decision.EDIT_ARGS, Decision.MARK_UNDONE)),
    undo_event(UndoStatus.UNDONE, attempt=5, generation=0),
    undo_event(UndoStatus.FAILED, attempt=1),
    Timeout("w", TimeoutKind.WINDOW, 0, 1, 1, step_id="s1"),
]
HARMLESS: list[LedgerEvent | None] = [
    undo_event(UndoStatus.STARTED, attempt=1),
    *(undo_event(status, attempt=1) for status in ENDS if status not in (UndoStatus.UNDONE, UndoStatus.FAILED)),
    undo_event(UndoStatus.FAILED, attempt=5, generation=0),
    *(undo_event(status, step="s2") for status in UndoStatus),
    *(step_event(status) for status in StepStatus if status is not StepStatus.STARTED),
    step_event(StepStatus.STARTED, instance=WORKFLOW_OFFSET + 1),
    announced(detached=True),
    announced(instance=WORKFLOW_OFFSET + 1),
    resolution(Decision.ACCEPT_LOSS, step="s2"),
    resolution(Decision.ABSENT, writer=Party.COMPENSATOR),
    probed(Decision.ABSENT),
    probed(Decision.PRESENT, number=0),
    probed(Decision.PRESENT, step="s1"),
    probed(Decision.PRESENT, instance=WORKFLOW_OFFSET + 1),
    undo_timeout(1),
    Timeout("w", TimeoutKind.WINDOW, 0, 1, 1, step_id="s2"),
    undo_timeout(9, generation=0),
    trigger(WorkflowStatus.FAILED, epoch=0),
    trigger(ASKED, epoch=0),
    *(heartbeat(each) for each in ({}, {UNDO_REQUEST: INTEND}, {UNDO_REQUEST: WITHDRAW}, {VERDICT: Verdict.IN_USE})),
    trigger(ASKED, epoch=0, writer=Party.PERSON, savepoint="s"),
    replace(trigger(WorkflowStatus.FAILED), workflow_offset=WORKFLOW_OFFSET + 1),
    *(Timeout("w", kind, 0, 1, 1) for kind in (TimeoutKind.HEARTBEAT, TimeoutKind.DEADLINE)),
    undo_event(UndoStatus.NOTHING_TO_UNDO, attempt=5, generation=0),
]
KINDS = {"closed": CLOSES, "lost": TAKES, "released": RELEASES, "owned": HARMLESS}
RANK = ["closed", "lost", "released", "owned"]


def kind_of(events: tuple[LedgerEvent | None, ...], *, own_offset: int | None = None) -> str:
    entries = [LedgerEntry(AS_OF + 1 + i, event) for i, event in enumerate(events)]
    at = AS_OF + 1 + len(events) if own_offset is None else own_offset
    match check_undo_ownership(COMMAND, OWN, "me", at, entries):
        case Lost(closed=closed):
            return "closed" if closed else "lost"
        case Released():
            return "released"
        case Owned():
            return "owned"


@pytest.mark.parametrize(("kind", "event"), [(kind, event) for kind, events in KINDS.items() for event in events])
def test_each_event_before_the_own_started_event_has_one_verdict(kind: str, event: LedgerEvent | None) -> None:
    assert kind_of((event,)) == kind


def test_the_most_cautious_verdict_of_several_events_wins_in_every_order() -> None:
    every = [(kind, event) for kind, events in KINDS.items() for event in events]
    for pair in product(every, repeat=2):
        careful = min((kind for kind, _ in pair), key=RANK.index)
        for order in permutations(pair):
            assert kind_of(tuple(event for _, event in order)) == careful, pair


def test_events_after_the_own_started_event_or_at_as_of_are_ignored() -> None:
    for event in (*CLOSES, *TAKES, *RELEASES):
        assert kind_of((event,), own_offset=AS_OF + 1) == "owned"
        entries = [LedgerEntry(AS_OF, event)]
        assert isinstance(check_undo_ownership(COMMAND, OWN, "me", AS_OF + 5, entries), Owned)


@pytest.mark.parametrize("event", TRIGGERS)
def test_a_repeated_trigger_does_not_release_an_undo_in_a_full_rollback(event: LedgerEvent) -> None:
    entries = [LedgerEntry(AS_OF + 1, event)]
    assert isinstance(check_undo_ownership(replace(COMMAND, whole=True), OWN, "me", AS_OF + 2, entries), Owned)


def test_a_duplicate_of_the_own_started_event_is_not_a_rival() -> None:
    mine = UndoEvent("w", "s1", 1, 2, UndoStatus.STARTED, "me")
    assert kind_of((mine,)) == "owned"


@pytest.mark.parametrize(
    ("event", "void"),
    [
        (None, True),
        (StepEvent("w", "s1", "a2", 0, StepStatus.STARTED, "t"), True),
        (StepEvent("w", "s1", "a1", 0, StepStatus.STARTED, "t"), False),
        (StepEvent("w", "s1", "mine", 0, StepStatus.STARTED, "t"), False),
        (StepEvent("w", "s1", "a1", 0, StepStatus.SUCCEEDED, "t"), True),
        (StepEvent("w", "s1", "a1", 0, StepStatus.NOT_EXECUTED, "t"), False),
        (StepEvent("w", "s2", "a2", 0, StepStatus.STARTED, "t"), False),
        (undo_event(UndoStatus.STARTED), True),
        (undo_event(UndoStatus.STARTED, step="s2"), False),
        (resolution(Decision.PRESENT, writer=Party.COMPENSATOR), True),
        (resolution(Decision.UNKNOWN, writer=Party.COMPENSATOR), False),
        (resolution(Decision.ACCEPT_LOSS), True),
        (resolution(Decision.ACCEPT_LOSS, step="s2"), False),
        (Timeout("w", TimeoutKind.RECONCILIATION, 0, 1, 1, step_id="s1"), True),
        (Timeout("w", TimeoutKind.RECONCILIATION, 0, 1, 1, step_id="s2"), False),
        (Timeout("w", TimeoutKind.STEP, 0, 1, 1, step_id="s1", attempt="a1"), False),
    ],
)
def test_a_resend_is_void_once_the_step_moved_on(event: LedgerEvent | None, void: bool) -> None:
    entries = [LedgerEntry(AS_OF + 1, event)]
    assert (find_resend_obstacle(resend(), "mine", AS_OF + 2, entries) is not None) == void
    assert find_resend_obstacle(resend(), "mine", AS_OF + 1, entries) is None


@pytest.mark.parametrize(("first", "second"), [("cart", "item"), ("item", "cart")])
def test_of_an_undo_and_one_that_may_cover_it_only_the_first_runs_unless_they_share_a_batch(
    first: str, second: str
) -> None:
    entries = {
        "cart": entry("cart"),
        "item": replace(entry("item"), covered_by=("shop", "cart")),
        "else": entry("else"),
    }

    def verdict_type_after(name: str, owner: str) -> type:
        started = ClaimedAttempt(COMMAND, entries[name], owner, 1).event(UndoStatus.STARTED)
        return type(check_undo_ownership(COMMAND, entries[second], "me", AS_OF + 2, [LedgerEntry(AS_OF + 1, started)]))

    assert verdict_type_after(first, "other") is Released
    assert verdict_type_after(first, "me") is verdict_type_after("else", "other") is Owned


@pytest.mark.parametrize("end", [undo_timeout(2), undo_event(UndoStatus.UNKNOWN)])
def test_a_batch_that_the_processor_considers_stopped_does_not_continue_after_a_late_undone(end: LedgerEvent) -> None:
    """Seen by the simulation (seed 113201990): its place had been given to another workflow."""
    following = entry("s2")

    def verdict_type(command: UndoCommand, *events: LedgerEvent) -> type:
        entries = [LedgerEntry(AS_OF + 1 + at, event) for at, event in enumerate(events)]
        return type(check_undo_ownership(command, following, "me", AS_OF + 9, entries))

    started, undone = undo_event(UndoStatus.STARTED), undo_event(UndoStatus.UNDONE)
    assert verdict_type(run_of(OWN, following), started, end, undone) is Released
    assert verdict_type(run_of(OWN, following), started, undone) is Owned
    assert verdict_type(run_of(OWN, following), started, undone, end) is Owned
    assert verdict_type(run_of(replace(OWN, attempt=3), following), end, undone) is Owned
    assert verdict_type(run_of(following, OWN), started, end) is Owned


def test_an_undo_that_a_pause_withdraws_names_the_pause() -> None:
    withdrawal = Timeout("w", TimeoutKind.WINDOW, 0, 1, 1, step_id="s1", attributes={"withdrawn": "tool t"})
    found = check_undo_ownership(COMMAND, OWN, "me", AS_OF + 2, [LedgerEntry(AS_OF + 1, withdrawal)])
    assert isinstance(found, Released)
    assert "paused" in repr(found)

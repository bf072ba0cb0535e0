"""State machine cases that random schedules rarely reach.

These include impossible operator decisions, effects reported after a close, expired keys, clock jumps and observers.
"""

from __future__ import annotations

import dataclasses
from itertools import count
from typing import cast

import pytest
from tests.support.partition_ledger import LEASE_MS, Entry, Ledger, contract_of

from amends.processors.model.config import PartitionConfig
from amends.processors.model.idle_gaps import IdleGaps
from amends.processors.model.state.undo import UndoState
from amends.processors.runtime.owned_partition import OwnedPartition
from amends.processors.state_machine.partition import Partition
from amends.processors.store.changelog import PARTITION_KEY
from amends.schemas.attributes.undos import PROVISIONAL
from amends.schemas.commands import Incident, UndoCommand
from amends.schemas.contract import Contract, Effect, Idempotency
from amends.schemas.facts import (
    Decision,
    LedgerEvent,
    Party,
    Resolution,
    ShownUndo,
    StepEvent,
    StepStatus,
    Timeout,
    TimeoutKind,
    UndoStatus,
    WorkflowEvent,
    WorkflowStatus,
)
from amends.schemas.rules.late_requests import LANDS_WITHIN_MS
from amends.schemas.serialization.codec import decode, encode

BASE = contract_of("base")
IMPOSSIBLE = {
    "irreversible": contract_of("x", effect=Effect.IRREVERSIBLE, undo=None),
    "unclassified": contract_of("x", effect=Effect.UNCLASSIFIED, undo=None),
    "no_undo": contract_of("x", undo=None),
    "arguments_missing": contract_of("x"),
    "unknown": contract_of("x"),
}
NATURAL = contract_of("x", undo=Idempotency.NATURAL)


def state_of_undo(ledger: Ledger) -> UndoState | None:
    undo = ledger.step("x").undo
    return None if undo is None else undo.state


def open_kinds(ledger: Ledger) -> list[str]:
    return [incident.kind for _, incident in ledger.workflow.list_open_incidents()]


def left_unknown(ledger: Ledger, contract: Contract) -> None:
    ledger.start()
    ledger.started("x", contract)
    ledger.ended("x", StepStatus.UNKNOWN)
    ledger.report(WorkflowStatus.FAILED)
    ledger.wait(10_000)


# --- rulings ----------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("decision", [Decision.RETRY, Decision.REPLAY_PLAN])
@pytest.mark.parametrize("kind", IMPOSSIBLE)
def test_retrying_a_step_without_an_automatic_undo_leaves_the_incident_open(kind: str, decision: Decision) -> None:
    ledger = Ledger()
    ledger.start()
    ledger.did("base", BASE)
    ledger.started("x", IMPOSSIBLE[kind], undo_arguments=None)
    ledger.ended("x", StepStatus.UNKNOWN if kind == "unknown" else StepStatus.SUCCEEDED)
    ledger.report(WorkflowStatus.FAILED)
    ledger.wait(20_000)
    ledger.undone("base")
    undo = ledger.step("x").undo
    assert undo is not None
    if decision is Decision.RETRY:
        ledger.append(Resolution("w", decision, Party.PERSON, "someone", step_id="x", version=undo.version))
    else:
        ledger.append(Resolution("w", decision, Party.PERSON, "someone", shown=(ShownUndo("x", undo.version),)))
    ledger.wait(20_000)
    assert open_kinds(ledger) == [kind]
    ledger.append(Resolution("w", Decision.ACCEPT_LOSS, Party.PERSON, "someone", step_id="x"))
    assert ledger.phase == "CLOSED_WITH_LOSS"


def test_an_incidents_summary_says_that_the_outcome_is_what_is_unknown() -> None:
    ledger = Ledger()
    ledger.start()
    ledger.started("x", IMPOSSIBLE["unknown"], undo_arguments=None)
    ledger.ended("x", StepStatus.UNKNOWN)
    ledger.report(WorkflowStatus.FAILED)
    ledger.wait(20_000)
    assert ledger.of(Incident)[-1].summary.endswith(" of w: unknown outcome")


# --- what comes to light after a close --------------------------------------------------------------------------------


@pytest.mark.parametrize("late", [StepStatus.SUCCEEDED, StepStatus.UNKNOWN])
def test_an_effect_that_appears_after_it_was_marked_absent_reopens_the_failed_undos_incident(late: StepStatus) -> None:
    ledger = Ledger()
    left_unknown(ledger, NATURAL)
    ledger.undo("x", UndoStatus.STARTED)
    ledger.undo("x", UndoStatus.FAILED, retryable=False)
    ledger.resolve("x", Decision.MARK_ABSENT, "p1", writer=Party.PERSON)
    assert (ledger.phase, open_kinds(ledger)) == ("COMPENSATED", [])
    attempt = "p1" if late is StepStatus.SUCCEEDED else "p2"
    ledger.ended("x", late, attempt=attempt)
    assert (ledger.phase, open_kinds(ledger)) == ("TURNED", ["undo_failed"])


@pytest.mark.failure_case("C6")
def test_a_keyed_call_is_undone_though_an_idempotent_undo_ran_before_it_ever_arrived() -> None:
    ledger = Ledger()
    keyed = contract_of("x", call=Idempotency.KEY, undo=Idempotency.NATURAL)
    left_unknown(ledger, dataclasses.replace(keyed, attributes={"no_resend": "1"}))
    ledger.undone("x")
    assert ledger.phase == "COMPENSATED"
    ledger.started("x", keyed, attempt="p2")
    ledger.ended("x", StepStatus.SUCCEEDED, attempt="p2")
    assert (ledger.phase, ledger.commanded()[-1]) == ("TURNED", [("x", 1, 0)])


def undone_and_then_sent_again(ledger: Ledger) -> None:
    """A step is undone; a late attempt of it, and all re-sends, come to nobody knows what."""
    contract = contract_of("x", call=Idempotency.NATURAL)
    ledger.start()
    ledger.did("x", contract)
    ledger.report(WorkflowStatus.FAILED)
    ledger.undone("x")
    ledger.started("x", contract, attempt="p2")
    ledger.ended("x", StepStatus.UNKNOWN, attempt="p2")
    for name in ("r0", "r1", "r2"):
        ledger.wait(5_000)
        ledger.started("x", contract, attempt=name, writer=Party.COMPENSATOR)
        ledger.ended("x", StepStatus.UNKNOWN, attempt=name, writer=Party.COMPENSATOR)
    ledger.wait(60_000)


def test_an_effect_that_was_undone_is_no_sign_that_a_later_attempt_had_one() -> None:
    ledger = Ledger()
    undone_and_then_sent_again(ledger)
    assert ledger.commanded() == [[("x", 0, 0)]]
    assert (ledger.phase, open_kinds(ledger)) == ("TURNED", ["unknown"])


def test_a_later_attempt_that_is_proven_absent_does_not_bring_the_undone_one_back() -> None:
    ledger = Ledger()
    undone_and_then_sent_again(ledger)
    ledger.resolve("x", Decision.MARK_ABSENT, "p2", "r0", "r1", "r2", writer=Party.PERSON)
    ledger.wait(60_000)
    assert ledger.commanded() == [[("x", 0, 0)]]
    assert (ledger.phase, open_kinds(ledger)) == ("COMPENSATED", [])


@pytest.mark.parametrize("is_told", ["by the agent", "by the probe"])
def test_an_attempt_after_an_undone_one_is_probed_until_its_outcome_is_known(is_told: str) -> None:
    """Seen by the simulation (seed 8050363): a sleeper called behind the undo and died. Of a step that was present
    nobody asked again, and the workflow was TURNED for ever."""
    ledger, contract = Ledger(), contract_of("x", call=Idempotency.NATURAL, undo=Idempotency.NATURAL, probe=True)
    ledger.start()
    ledger.started("x", contract)
    ledger.ended("x", StepStatus.SUCCEEDED if is_told == "by the agent" else StepStatus.UNKNOWN)
    ledger.report(WorkflowStatus.FAILED)
    if is_told == "by the probe":
        ledger.resolve("x", Decision.PRESENT, "p1")
    ledger.undone("x")
    assert ledger.phase == "COMPENSATED"
    asked = len(ledger.probes())
    ledger.started("x", contract, attempt="late")
    ledger.wait(120_000)
    assert len(ledger.probes()) > asked
    ledger.resolve("x", Decision.PRESENT, "late")
    ledger.wait(10_000)
    assert ledger.commanded()[-1] == [("x", 1, 0)]


def test_nothing_is_closed_while_an_undo_is_open_even_if_it_is_needless() -> None:
    ledger = Ledger()
    left_unknown(ledger, NATURAL)
    ledger.undo("x", UndoStatus.STARTED)
    ledger.ended("x", StepStatus.NOT_EXECUTED)
    assert ledger.phase == "TURNED"
    ledger.undo("x", UndoStatus.NOTHING_TO_UNDO)
    assert ledger.phase == "COMPENSATED"


def test_a_needless_undo_that_is_lost_does_not_keep_its_workflow_open() -> None:
    ledger = Ledger()
    left_unknown(ledger, NATURAL)
    ledger.undo("x", UndoStatus.STARTED, lease_ms=5_000)
    ledger.ended("x", StepStatus.NOT_EXECUTED)
    ledger.wait(20_000)
    assert (ledger.phase, open_kinds(ledger)) == ("COMPENSATED", [])
    assert state_of_undo(ledger) is UndoState.NOTHING


def test_the_undo_of_a_call_that_proves_not_executed_is_withdrawn() -> None:
    ledger = Ledger()
    left_unknown(ledger, NATURAL)
    ledger.ended("x", StepStatus.NOT_EXECUTED)
    assert (state_of_undo(ledger), ledger.phase) == (UndoState.NOTHING, "COMPENSATED")
    ledger.undo("x", UndoStatus.STARTED, lease_ms=5_000)  # a command that was on its way
    ledger.wait(20_000)
    assert (state_of_undo(ledger), ledger.phase) == (UndoState.NOTHING, "COMPENSATED")


@pytest.mark.parametrize("status", [WorkflowStatus.FAILED, WorkflowStatus.SUCCEEDED])
def test_the_last_unreadable_record_read_after_all_closes_the_workflow(status: WorkflowStatus) -> None:
    ledger = Ledger()
    ledger.start()
    ledger.did("x", contract_of("x"))
    offset = ledger.append(None, raw=b"garbage", key=b"w")
    ledger.report(status)
    if status is WorkflowStatus.FAILED:
        ledger.undone("x")
    assert ledger.phase in ("TURNED", "FINISHING")
    redriven = encode(StepEvent("w", "x", "p1", 0, StepStatus.HEARTBEAT, "x"))
    headers = [("amends-original-offset", str(offset).encode())]
    entry = Entry(len(ledger.entries), ledger.now_ms, b"w", redriven, headers)
    ledger.entries.append(entry)
    ledger.partition.apply_record(entry)
    assert ledger.phase in ("COMPENSATED", "SUCCEEDED")


# --- keys that are forgotten ------------------------------------------------------------------------------------------


def in_doubt(ledger: Ledger, *, verify: bool = False) -> None:
    """Its first attempt may have taken; the second is granted, and no compensator is there for longer than the remote
    remembers keys."""
    contract = contract_of("x", verify=verify)
    assert contract.undo is not None
    ledger.start()
    ledger.did("x", dataclasses.replace(contract, undo=dataclasses.replace(contract.undo, key_ttl_ms=60_000)))
    ledger.report(WorkflowStatus.FAILED)
    ledger.undo("x", UndoStatus.STARTED)
    ledger.undo("x", UndoStatus.UNKNOWN)
    ledger.wait(100_000)
    ledger.wait(20_000, until=lambda: bool(open_kinds(ledger)))


@pytest.mark.failure_case("C33")
def test_an_undo_that_may_have_taken_effect_is_not_commanded_once_its_key_has_expired() -> None:
    ledger = Ledger()
    in_doubt(ledger)
    assert open_kinds(ledger) == ["undo_failed"]
    before = len(ledger.commanded())
    assert max(c.timestamp_ms for c in ledger.of(UndoCommand)) < 1_000_000 + 60_000
    ledger.crash()
    ledger.wait(60_000)
    assert len(ledger.commanded()) == before


@pytest.mark.failure_case("C33")
def test_an_undo_that_may_have_taken_effect_and_can_be_verified_outlives_its_key() -> None:
    ledger = Ledger()
    in_doubt(ledger, verify=True)
    assert open_kinds(ledger) == []
    last = ledger.of(UndoCommand)[-1]
    assert last.timestamp_ms > 1_000_000 + 60_000
    assert last.entries[0].verify_first


@pytest.mark.failure_case("C33")
def test_an_operator_may_retry_an_undo_whose_key_has_expired() -> None:
    ledger = Ledger()
    in_doubt(ledger)
    ledger.resolve("x", Decision.RETRY, writer=Party.PERSON)
    ledger.wait(10_000)
    assert ledger.commanded()[-1] == [("x", 0, 2)]
    ledger.undone("x", attempt=2)
    assert ledger.phase == "COMPENSATED"


# --- time -------------------------------------------------------------------------------------------------------------


@pytest.mark.failure_case("C18")
def test_a_deadline_holds_after_a_restart_during_a_long_idle_gap() -> None:
    ledger = Ledger()
    start = WorkflowEvent("w", 0, WorkflowStatus.STARTED, agent_id="a", lease_ms=3 * 86_400_000, deadline_ms=600_000)
    ledger.append(start)
    ledger.crash()
    ledger.wait(1_000_000, step_ms=5_000)
    assert "deadline" in ledger.workflow.header.rollback.reason


@pytest.mark.parametrize("kind", [TimeoutKind.DEADLINE, TimeoutKind.HEARTBEAT])
def test_a_timeout_proposed_before_a_success_and_appended_after_it_starts_no_rollback(kind: TimeoutKind) -> None:
    ledger = Ledger()
    ledger.append(WorkflowEvent("w", 0, WorkflowStatus.STARTED, agent_id="a", lease_ms=LEASE_MS, deadline_ms=LEASE_MS))
    ledger.did("x", contract_of("x"))
    armed_offset = ledger.workflow.header.armed_offset
    ledger.now_ms += 2 * LEASE_MS
    ledger.report(WorkflowStatus.SUCCEEDED)
    ledger.append(Timeout("w", kind, 0, armed_offset, ledger.now_ms))
    assert ledger.phase == "SUCCEEDED"
    assert ledger.commanded() == []


def test_a_record_from_the_future_does_not_keep_silent_agents_alive_for_ever() -> None:
    ledger = Ledger()
    ledger.start()
    then_ms = ledger.now_ms
    ledger.now_ms += 10**12
    ledger.append(WorkflowEvent("other", 0, WorkflowStatus.STARTED, agent_id="a", lease_ms=LEASE_MS))
    ledger.now_ms = then_ms + 10
    ledger.report(WorkflowStatus.HEARTBEAT)
    ledger.wait(4 * LEASE_MS)
    assert "silent" in ledger.workflow.header.rollback.reason


def test_a_clock_that_goes_back_shortens_an_idle_gap_by_only_its_jump() -> None:
    idle_gaps = IdleGaps()
    for at_ms in (1_000, 11_000, 9_000, 9_100):  # ten seconds of outage, then a leader that is two behind
        idle_gaps.record(at_ms)
    assert idle_gaps.gaps == [(9_000, 8_000)]
    idle_gaps.record(20_000)
    assert idle_gaps.gaps == [(9_000, 8_000), (20_000, 10_900)]


def test_a_clock_that_jumped_an_hour_ahead_and_back_stops_no_timer() -> None:
    tenure = OwnedPartition(0, Partition(0, PartitionConfig()), 0)
    then_ms, offsets = 1_000_000, count()

    def append(event: LedgerEvent, at_ms: int) -> None:
        tenure.take(Entry(next(offsets), at_ms, event.workflow_id.encode(), encode(event)))

    proposals = 0
    append(WorkflowEvent("w", 0, WorkflowStatus.STARTED, lease_ms=LEASE_MS), then_ms)
    append(WorkflowEvent("other", 0, WorkflowStatus.STARTED, lease_ms=LEASE_MS), then_ms + 3_600_000)
    for passed_ms in range(1_000, 4 * LEASE_MS, 1_000):
        if passed_ms == 5_000:
            append(WorkflowEvent("other", 0, WorkflowStatus.SUCCEEDED), then_ms + passed_ms)
        tenure.saw_time(then_ms + passed_ms)
        for number, output in tenure.take_outputs(then_ms + passed_ms, timers=True):
            tenure.confirm(number)
            found = decode(output.value)
            if isinstance(found, Timeout):
                proposals += 1
                append(found, then_ms + passed_ms)
    workflow = cast("Partition", tenure.state_machine).workflow("w")
    assert workflow is not None
    assert "silent" in workflow.header.rollback.reason
    assert proposals < 20


def rolled_back(workflow_id: str, offset: int) -> WorkflowEvent:
    status = WorkflowStatus.ROLLBACK_REQUESTED
    return WorkflowEvent(workflow_id, 0, status, workflow_offset=offset, writer=Party.PERSON, by="ann")


def test_an_owned_partition_tracks_its_state_machines_next_due_time() -> None:
    tenure, offsets, then_ms = OwnedPartition(0, Partition(0, PartitionConfig(grace_ms=300_000)), 0), count(), 1_000_000
    entries: list[Entry] = []
    seen: list[int | None] = []

    def append(event: LedgerEvent, at_ms: int) -> None:
        entries.append(Entry(next(offsets), at_ms, event.workflow_id.encode(), encode(event)))
        tenure.take(entries[-1])

    def look() -> None:
        assert tenure.next_due_ms() == tenure.state_machine.next_due_ms()
        seen.append(tenure.next_due_ms())

    late_ms = then_ms + 400_000
    look()
    for event, at_ms in (
        (WorkflowEvent("w", 0, WorkflowStatus.STARTED, lease_ms=LEASE_MS), then_ms),
        (WorkflowEvent("w", 0, WorkflowStatus.SUCCEEDED), then_ms + 1),
        (WorkflowEvent("v", 0, WorkflowStatus.STARTED, lease_ms=LEASE_MS), then_ms + 2),
        (WorkflowEvent("v", 0, WorkflowStatus.SUCCEEDED), then_ms + 3),
        (WorkflowEvent("other", 0, WorkflowStatus.STARTED, lease_ms=LEASE_MS), late_ms),
        (rolled_back("w", 0), late_ms + 1),  # of one that was forgotten
    ):
        append(event, at_ms)
        look()
        tenure.take_outputs(at_ms, timers=True)
        look()
    assert seen[-1] == 0, "it wants something read again"
    stretch = tenure.next_replay()
    look()
    assert stretch is not None
    if stretch.from_ms is not None:
        stretch.located(0)
    stretch.begins_at(0)
    for entry in entries[stretch.from_offset : stretch.to_offset + 1]:
        stretch.take(entry)
    append(rolled_back("v", 2), late_ms + 2)  # the next to be read again, once this is done
    look()
    tenure.finish_replay(stretch)
    look()
    assert seen[-1] == 0 != seen[-2]


# --- who only looks on ------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("probe", [False, True])
@pytest.mark.parametrize("end", [None, StepStatus.UNKNOWN])
def test_a_success_with_an_unknown_step_is_an_incident_in_observe_mode(end: StepStatus | None, probe: bool) -> None:
    ledger = Ledger()
    ledger.start(mode="observe")
    ledger.started("x", contract_of("x", probe=probe))
    if end is not None:
        ledger.ended("x", end)
    ledger.report(WorkflowStatus.SUCCEEDED)
    ledger.wait(200_000)
    assert (ledger.phase, open_kinds(ledger)) == ("FINISHING", ["unknown"])
    assert ledger.probes() == []
    ledger.resolve("x", Decision.PRESENT, "p1", writer=Party.PERSON)
    assert (ledger.phase, open_kinds(ledger)) == ("SUCCEEDED", [])


# --- what strangers write ---------------------------------------------------------------------------------------------

HUGE = "k" * 900_000


@pytest.mark.parametrize("raw", [b"garbage", encode(WorkflowEvent(HUGE, 0, WorkflowStatus.STARTED))])
def test_a_megabyte_key_creates_no_workflow_and_is_not_copied_to_the_incident(raw: bytes) -> None:
    ledger = Ledger()
    ledger.append(None, raw=raw, key=HUGE.encode())
    ledger.checkpoint()
    assert ledger.incidents() == {"unreadable": "OPEN"}
    assert set(ledger.changelog) <= {PARTITION_KEY}
    assert {output.topic for output in ledger.raw} == {"dlq.amends.ledger", "amends.incidents"}
    for output in ledger.raw:
        if output.topic == "amends.incidents":
            assert len(output.value or b"") + len(output.key or b"") < 10_000


@pytest.mark.parametrize("name", ["step_id", "attempt", "traceparent"])
def test_names_of_a_megabyte_are_not_kept_and_not_sent(name: str) -> None:
    ledger = Ledger()
    ledger.start()
    good = StepEvent("w", "x", "p1", 0, StepStatus.STARTED, "x")
    ledger.append(dataclasses.replace(good, **{name: HUGE}))  # type: ignore[arg-type]
    ledger.checkpoint()
    assert ledger.incidents() == {"unreadable": "OPEN"}
    assert ledger.workflow.steps == []
    assert max(map(len, ledger.changelog.values())) < 10_000


def test_an_outcome_that_came_before_its_intent_is_undone_once_the_contract_is_known() -> None:
    ledger = Ledger()
    ledger.start()
    ledger.report(WorkflowStatus.FAILED)
    ledger.ended("pay", StepStatus.SUCCEEDED, undo_arguments=b"{}")
    assert ledger.incidents() == {"unclassified": "OPEN"}
    ledger.started("pay", contract_of("pay"))
    assert ledger.incidents() == {"unclassified": "CLOSED"}
    assert ledger.commanded() == [[("pay", 0, 0)]]


# --- what cannot be read ----------------------------------------------------------------------------------------------


@pytest.mark.failure_case("C37")
@pytest.mark.parametrize("end", [UndoStatus.UNDONE, UndoStatus.NOTHING_TO_UNDO])
def test_an_undo_whose_started_could_not_be_read_is_not_done_again(end: UndoStatus) -> None:
    ledger = Ledger()
    ledger.start()
    ledger.did("x", contract_of("x"))
    ledger.report(WorkflowStatus.FAILED)
    unread = ledger.append(None, raw=b"?", key=b"w")
    ledger.undo("x", end)
    ledger.append(Resolution("w", Decision.MARK_ABSENT, Party.PERSON, "alice", unread_offset=unread))
    ledger.wait(20_000)
    assert {entry for command in ledger.commanded() for entry in command} == {("x", 0, 0)}
    assert ledger.phase == "COMPENSATED"


def test_an_effect_that_may_postdate_its_undo_is_reported_although_the_undos_start_is_unreadable() -> None:
    ledger = Ledger()
    contract = contract_of("x", call=Idempotency.NATURAL)
    ledger.start()
    ledger.did("x", contract)
    ledger.report(WorkflowStatus.FAILED)
    ledger.started("x", contract, attempt="p2")
    ledger.ended("x", StepStatus.SUCCEEDED, attempt="p2")
    ledger.undo("x", UndoStatus.UNDONE)
    assert (ledger.phase, ledger.incidents()) == ("TURNED", {"undo_failed": "OPEN"})


@pytest.mark.parametrize("first_ends", [StepStatus.SUCCEEDED, StepStatus.UNKNOWN])
def test_the_before_image_of_the_first_of_two_processes_is_restored(first_ends: StepStatus) -> None:
    """Seen by the simulation (seed 8365777): the second read what the first had written, and its success had the undo
    put that back."""
    ledger = Ledger()
    reads = dataclasses.replace(contract_of("put", call=Idempotency.NATURAL), captures=True)
    ledger.start()
    ledger.started("put", reads, attempt="a/1", undo_arguments=b'{"row": "before"}')
    ledger.started("put", reads, attempt="b/1", undo_arguments=b'{"row": "of a"}')
    ledger.ended("put", first_ends, attempt="a/1", undo_arguments=b'{"row": "before"}')
    ledger.ended("put", StepStatus.SUCCEEDED, attempt="b/1", undo_arguments=b'{"row": "of a"}')
    assert ledger.step("put").undo_arguments == b'{"row": "before"}'


def test_the_second_before_image_is_restored_if_the_first_call_was_not_made() -> None:
    ledger = Ledger()
    reads = dataclasses.replace(contract_of("put", call=Idempotency.NATURAL), captures=True)
    ledger.start()
    ledger.started("put", reads, attempt="a/1", undo_arguments=b'{"row": "before"}')
    ledger.ended("put", StepStatus.NOT_EXECUTED, attempt="a/1")
    ledger.started("put", reads, attempt="b/1", undo_arguments=b'{"row": "later"}')
    ledger.ended("put", StepStatus.SUCCEEDED, attempt="b/1", undo_arguments=b'{"row": "later"}')
    assert ledger.step("put").undo_arguments == b'{"row": "later"}'


@pytest.mark.parametrize("end", [StepStatus.FAILED, StepStatus.NOT_EXECUTED])
def test_a_retry_without_effect_does_not_cancel_the_rechecks_of_the_first_request(end: StepStatus) -> None:
    contract = contract_of("x", probe=True)
    ledger = Ledger()
    ledger.start()
    ledger.started("x", contract)
    ledger.ended("x", StepStatus.UNKNOWN)
    ledger.resolve("x", Decision.ABSENT, "p1", probe_number=0, attributes={PROVISIONAL: "true"})
    ledger.report(WorkflowStatus.FAILED)
    ledger.started("x", contract, attempt="p2")
    ledger.ended("x", end, attempt="p2")
    assert not ledger.probes()
    ledger.crash()
    ledger.wait(LANDS_WITHIN_MS, step_ms=60_000)
    assert ledger.probes()

"""The offset rule and the export, on copies of ledgers that the real components have written in memory."""

from __future__ import annotations

import contextlib
import json
from collections.abc import Callable, Iterable, Sequence
from pathlib import Path

import pytest
from tests.support.pipeline import MemoryPipeline
from tests.support.signing import Keys

from amends.console.commands.ledger import _describe_run
from amends.console.operations.export import find_unfinished
from amends.console.operations.exported_runs import ExportedRun
from amends.kafka.consume.offset_evidence import Reference, find_ledger_references, find_moved, judge, may_begin_run
from amends.kafka.records import Record
from amends.producers import workflow
from amends.producers.model.effects import Acknowledged
from amends.schemas._record import replace
from amends.schemas.attributes.undos import CALLBACK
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
from amends.schemas.keys import partition_for
from amends.schemas.serialization.codec import encode
from amends.tools import KEY, AlreadyEnded, compensable, irreversible
from amends.tools.errors import LedgerUnavailable

OWN, THIRD_PARTY = b"/amends/producers/7", b"/amends/producers/node-7"


@compensable("shop.reserve")
def reserve(item: str, *, key: str = KEY) -> dict[str, str]:
    if item == "lost":
        raise TimeoutError
    return {"id": f"id-{item}"}


@reserve.undo(arguments={"reservation": "output.id"})
def release(reservation: str, *, key: str = KEY) -> None:
    pass


@irreversible("shop.mail")
def mail(to: str) -> None:
    pass


@compensable("shop.order")
def order(name: str) -> None:
    pass


@order.undo(arguments={"name": "input.name"}, agent_tool="shop.cancel", covers=("shop.add",))
def undo_order(name: str) -> None:
    pass


@compensable("shop.add")
def add(name: str) -> None:
    pass


@add.undo(arguments={"name": "input.name"}, covers=("shop.reserve",))
def undo_add(name: str) -> None:
    pass


@irreversible("shop.cancel")
def cancel(name: str) -> None:
    pass


@compensable("shop.find_or_create")
def find_or_create(name: str) -> dict[str, str]:
    return {"cart_id": "cart-8f3a91c2d7"}


@find_or_create.undo(arguments={"cart": "output.cart_id", "name": "input.name"})
def undo_find_or_create(cart: str, name: str) -> None:
    pass


@compensable("shop.copy")
def copy_file(name: str) -> None:
    pass


@copy_file.undo(arguments={"name": "input.name"}, deletes_data=True)
def delete_copy(name: str) -> None:
    pass


@irreversible("shop.shred", destroys_data=True)
def shred(name: str) -> None:
    pass


def stored(events: Iterable[LedgerEvent], source: bytes = OWN, begin: int = 0) -> list[Record]:
    """Return the events as a mirror that caught up in one go stores them: all with one append time."""
    headers = ("ce_source", source), ("ce_id", b"0123456789abcdef-1")
    return [
        Record("ledger", 0, offset, 1_000, event.workflow_id.encode(), encode(event), headers)
        for offset, event in enumerate(events, start=begin)
    ]


def is_refused(records: Sequence[Record]) -> bool:
    def holds(reference: Reference) -> bool | None:
        index = reference.offset - records[0].offset
        return None if index < 0 else index < len(records) and may_begin_run(records[index], reference.key)

    verdict = judge(find_ledger_references(records), holds)
    return verdict is not None and verdict.broken is not None


def succeed(*names: str) -> None:
    for name in names:
        with workflow(name):
            reserve(name)


def leave_open(name: str, *items: str) -> None:
    with workflow(name) as scope:
        for item in items:
            with contextlib.suppress(TimeoutError):
                reserve(item)
        scope.leave_open(lease="10s")


def export(events: Iterable[LedgerEvent]) -> dict[str, ExportedRun]:
    records = stored(events, begin=500)
    runs = find_unfinished(lambda: records)
    assert find_unfinished(lambda: records, sweep_records=2) == runs
    return {run.workflow_id: run for run in runs}


def until(events: Sequence[LedgerEvent], is_first_lost: Callable[[LedgerEvent], bool]) -> Sequence[LedgerEvent]:
    return events[: next(number for number, event in enumerate(events) if is_first_lost(event))]


# --- the rule ---------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("skipped", [1, 2, 4, 8])
def test_a_copy_that_lacks_the_first_records_is_refused_unless_it_keeps_their_offsets(
    pipeline: MemoryPipeline, skipped: int
) -> None:
    succeed("a", "b", "c")
    events = pipeline.all_events()[skipped:]
    assert is_refused(stored(events))
    assert not is_refused(stored(events, begin=skipped))


def test_one_workflow_after_a_repeated_batch_is_enough(pipeline: MemoryPipeline) -> None:
    succeed("a", "b", "c")
    events = list(pipeline.all_events())
    assert is_refused(stored([*events[:8], *events[2:]]))


def test_after_sound_workflows_it_takes_three_moved_ones(pipeline: MemoryPipeline) -> None:
    succeed("a", "b", "c", "d")
    events = list(pipeline.all_events())
    del events[3]
    assert not is_refused(stored(until(events, lambda event: event.workflow_id == "d")))
    assert is_refused(stored(events))


def test_a_repeated_start_and_a_resume_after_retention_are_no_evidence(pipeline: MemoryPipeline) -> None:
    leave_open("a", "one")
    resumed_at = pipeline.add(pipeline.all_events()[0])
    with workflow("a", on_existing="resume"):
        reserve("two")
    events = pipeline.all_events()
    assert not is_refused(stored(events))
    assert not is_refused(stored(events[resumed_at:], begin=resumed_at))


@pytest.mark.parametrize("error", [-1, 1, 1_000])
def test_a_producer_that_names_wrong_offsets_is_no_evidence(pipeline: MemoryPipeline, error: int) -> None:
    succeed("a", "b", "c", "d")
    events = pipeline.all_events()
    wrong = [e if e.workflow_offset < 0 else replace(e, workflow_offset=e.workflow_offset + error) for e in events]
    assert not is_refused(stored(wrong))
    assert not is_refused(stored(events[1:], THIRD_PARTY))  # even its step ids agree with the wrong offsets


def test_undos_show_that_the_workflows_of_a_third_party_producer_have_moved(pipeline: MemoryPipeline) -> None:
    succeed("a")
    with pipeline.failing(reserve):
        reserve("w")
    pipeline.work(2)
    assert is_refused(stored(pipeline.all_events()[4:], b"/amends/compensators/c"))


def test_a_running_agent_stops_when_its_call_lands_before_its_start(
    pipeline: MemoryPipeline, monkeypatch: pytest.MonkeyPatch
) -> None:
    succeed("a")
    with pytest.raises(LedgerUnavailable, match="The tool was not called"), workflow("b"):  # noqa: PT012
        reserve("before")
        monkeypatch.setattr(pipeline, "_append", lambda event: Acknowledged(pipeline.add(event) - 5, 0))
        reserve("after")
    assert [event.status for event in pipeline.steps("b")][2:] == [StepStatus.STARTED, StepStatus.NOT_EXECUTED]


# --- the export -------------------------------------------------------------------------------------------------------


def test_finished_workflows_are_left_out_although_offsets_and_times_are_wrong(pipeline: MemoryPipeline) -> None:
    succeed("paid")
    with pipeline.failing(reserve, id="refunded"):
        reserve("refunded")
    leave_open("crashed", "crashed")
    with workflow("parent"), workflow("child"):
        reserve("child")
    pipeline.work(60)
    leave_open("running", "first", "lost")
    events = list(pipeline.all_events())
    assert pipeline.phase("crashed").value == "COMPENSATED"

    for copy in (events, [*events[:7], *events[2:]]):
        (run,) = export(copy).values()
        assert (run.workflow_id, run.reason) == ("running", "it was running")
        assert [(call.status, call.undo) for call in run.calls] == [
            ("present", "not_started"),
            ("unknown", "not_started"),
        ]
        assert json.loads(run.calls[0].undo_arguments or b"") == {"reservation": "id-first"}
        assert [line.split()[-1] for line in _describe_run(run) if "call key" in line] == [run.calls[1].call_key]


def test_an_interrupted_rollback_shows_which_undos_ran(pipeline: MemoryPipeline) -> None:
    with pipeline.failing(reserve, mail):
        mail("ann")
        reserve("one")
        reserve("two")
    pipeline.work(2)
    events = pipeline.all_events()
    last = [event for event in events if isinstance(event, UndoEvent) and event.status is UndoStatus.UNDONE][-1]
    run = export(until(events, lambda event: event is last or event == last))["w"]
    assert run.reason == "it was being rolled back"
    assert [call.undo for call in run.calls] == ["no_undo", "uncertain", "done"]

    assert "w" in export(events)
    pipeline.rule(pipeline.end()[1], Decision.ACCEPT_LOSS)
    assert not export(pipeline.all_events())


def test_a_success_that_may_have_come_too_late_is_not_called_finished(pipeline: MemoryPipeline) -> None:
    succeed("a")
    *events, success = pipeline.all_events()
    expiry = Timeout("a", TimeoutKind.HEARTBEAT, 0, 2, 2**60, workflow_offset=0)
    assert "may have expired first" in export([*events, expiry, success])["a"].reason


def test_a_workflow_that_was_reopened_or_lost_its_start_is_listed(pipeline: MemoryPipeline) -> None:
    succeed("a", "b", "c")
    events = list(pipeline.all_events())
    late = StepEvent("b", "late", "p", 0, StepStatus.SUCCEEDED, "shop.reserve", workflow_offset=4)
    request = WorkflowEvent("b", 0, WorkflowStatus.ROLLBACK_REQUESTED, workflow_offset=4, writer=Party.PERSON)
    runs = export([*events[1:], request, late])
    assert runs.keys() == {"a", "b"}
    assert "its start is not in this ledger" in runs["a"].reason
    assert len(runs["b"].calls) == 2


def test_a_child_is_listed_until_its_parents_have_succeeded(pipeline: MemoryPipeline) -> None:
    with workflow("top") as scope:
        with workflow("middle"), workflow("child"):
            reserve("child")
        scope.leave_open(lease="10s")
    events = pipeline.all_events()
    runs = export(events)
    assert runs.keys() == {"top", "middle", "child"}
    assert runs["child"].calls[0].undo == "not_started"
    assert export(event for event in events if event.workflow_id != "top").keys() == {"middle", "child"}


def test_runs_of_one_id_are_judged_separately(pipeline: MemoryPipeline) -> None:
    succeed("a")
    pipeline.pass_by(2 * 3_600_000)
    leave_open("a", "again")
    (call,) = export(pipeline.all_events())["a"].calls
    assert json.loads(call.input or b"") == {"item": "again"}


def test_a_duplicate_delivery_does_not_make_a_finished_job_look_unfinished(pipeline: MemoryPipeline) -> None:
    succeed("a")
    with pytest.raises(AlreadyEnded), workflow("a", on_existing="retry"):
        reserve("again")
    *finished, duplicate = pipeline.all_events()
    assert duplicate.status is WorkflowStatus.STARTED
    assert not export([*finished, duplicate])
    for late_or_unknown_ms in (duplicate.timestamp_ms + 2 * 3_600_000, 0):
        assert export([*finished, replace(duplicate, timestamp_ms=late_or_unknown_ms)])["a"].reason == "it was running"


def test_a_retry_that_has_only_started_is_listed(pipeline: MemoryPipeline) -> None:
    with pipeline.failing(reserve):
        reserve("first")
    pipeline.work(2)
    with workflow("w", on_existing="retry"):
        assert export(pipeline.all_events())["w"].reason == "it was running"


def test_a_workflow_with_an_unreadable_record_is_listed(pipeline: MemoryPipeline) -> None:
    succeed("a")
    records = [*stored(pipeline.all_events()), Record("ledger", 0, 4, 1_000, b"a", b"not Avro", ())]
    assert "unreadable" in find_unfinished(lambda: records)[0].reason


# --- undos that must not look due -------------------------------------------------------------------------------------


def undos(run: ExportedRun) -> list[str]:
    return [call.undo.value for call in run.calls]


def undo_event(call: StepEvent, status: UndoStatus, owner: str = "first") -> UndoEvent:
    return UndoEvent("w", call.step_id, 0, 0, status, owner, call.workflow_offset)


def test_an_undo_that_a_relative_may_have_made_is_uncertain(pipeline: MemoryPipeline) -> None:
    with workflow("parent") as scope:
        with workflow("buyer"):
            order("order-17")
            mail("ann")
        with workflow("canceller"):
            cancel("order-17")
        scope.leave_open(lease="10s")
    with workflow("unrelated") as scope:
        order("order-18")
        scope.leave_open(lease="10s")
    events = [e for e in pipeline.all_events() if not (isinstance(e, WorkflowEvent) and e.relative_calls)]
    for copy in (events, [event for event in events if event.workflow_id != "canceller"]):
        runs = export(copy)
        assert runs["buyer"].calls[0].note == "a related workflow may have reverted it with shop.cancel"
        assert (undos(runs["buyer"]), undos(runs["unrelated"])) == (["uncertain", "no_undo"], ["not_started"])


def test_calls_that_a_reverted_call_covers_are_uncertain(pipeline: MemoryPipeline) -> None:
    with workflow("w") as scope:
        order("order-17")
        add("order-17")
        reserve("order-17")
        cancel("order-17")
        scope.leave_open(lease="10s")
    events = pipeline.all_events()
    assert undos(export(events)["w"]) == ["uncertain", "uncertain", "uncertain", "no_undo"]
    before = until(events, lambda event: isinstance(event, StepEvent) and event.tool_name == "shop.reserve")
    assert undos(export(before)["w"]) == ["not_started", "withheld"]


@pytest.mark.parametrize(
    ("decision", "expected"),
    [(Decision.MARK_UNDONE, "uncertain"), (Decision.ACCEPT_LOSS, "withheld"), (Decision.EDIT_ARGS, "withheld")],
)
def test_a_decision_that_may_have_counted_at_the_source_is_shown(
    pipeline: MemoryPipeline, tmp_path: Path, decision: Decision, expected: str
) -> None:
    leave_open("w", "one")
    event = Resolution("w", decision, Party.PERSON, "ann", pipeline.steps("w")[0].step_id, 0, version=3)
    keys = Keys(tmp_path)
    records = stored([*pipeline.all_events(), keys.sign(event, 10**9)])  # copied long after it was signed
    for keyring in (keys.keyring, None):
        (call,) = find_unfinished(lambda: records, keyring)[0].calls
        assert (call.undo, f"ann decided {decision}" in call.note) == (expected, True)


def test_without_its_start_a_run_has_no_due_undo_and_no_call_without_effect(pipeline: MemoryPipeline) -> None:
    leave_open("w", "one")
    started, succeeded = pipeline.steps("w")
    resent = replace(succeeded, step_id="earlier", status=StepStatus.FAILED)
    run = export([started, succeeded, resent])["w"]
    assert [(call.status, call.undo) for call in run.calls] == [("present", "uncertain"), ("unknown", "uncertain")]


@pytest.mark.parametrize("items", [(), ("two",)])
def test_a_resume_is_not_taken_for_the_start(pipeline: MemoryPipeline, items: tuple[str, ...]) -> None:
    leave_open("w", "one")
    lost = len(pipeline.all_events())
    with contextlib.suppress(KeyError), workflow("w", on_existing="resume"):
        for item in items:
            reserve(item)
        raise KeyError
    assert "calls may be missing" in export(pipeline.all_events()[lost:])["w"].reason


def test_only_a_timely_report_from_its_owner_shows_that_an_undo_was_not_sent(pipeline: MemoryPipeline) -> None:
    leave_open("w", "one")
    call = pipeline.steps("w")[0]
    events = [*pipeline.all_events(), undo_event(call, UndoStatus.STARTED)]
    expiry = Timeout("w", TimeoutKind.UNDO, 0, 0, 2**60, 0, call.step_id, generation=0, undo_attempt=0)
    released = undo_event(call, UndoStatus.RELEASED)
    assert undos(export([*events, released])["w"]) == ["not_started"]
    assert undos(export([*events, expiry, released])["w"]) == ["uncertain"]
    assert undos(export([*events, replace(released, owner="second")])["w"]) == ["uncertain"]


def test_an_undo_that_the_service_later_denied_is_not_done(pipeline: MemoryPipeline) -> None:
    leave_open("w", "one")
    call = pipeline.steps("w")[0]
    bounced = replace(undo_event(call, UndoStatus.FAILED), attributes={CALLBACK: "true"})
    events = [
        *pipeline.all_events(),
        undo_event(call, UndoStatus.STARTED),
        undo_event(call, UndoStatus.UNDONE),
        bounced,
    ]
    assert undos(export(events)["w"]) == ["uncertain"]


def test_an_undo_that_amends_would_withhold_shows_why_even_before_a_rollback(pipeline: MemoryPipeline) -> None:
    with workflow("w") as scope:
        copy_file("report")
        shred("report")
        scope.leave_open(lease="10s")
    call = export(pipeline.all_events())["w"].calls[0]
    assert call.undo == "withheld"
    assert "may be the last copy, because shop.shred (call 2)" in call.note


def test_two_calls_that_returned_one_id_are_not_both_due(pipeline: MemoryPipeline) -> None:
    with workflow("w") as scope:
        find_or_create.options(call_id="first")("ann")
        find_or_create.options(call_id="second")("ann")
        scope.leave_open(lease="10s")
    run = export(pipeline.all_events())["w"]
    assert sorted(undos(run)) == ["not_started", "withheld"]
    assert any("same id" in call.note for call in run.calls)


@pytest.mark.parametrize(("before", "after"), [(1, 2), (6, 8), (12, 16), (6, 12)])
def test_every_move_by_added_partitions_is_found(before, after):
    for first in range(100):
        placed = {(key := f"order-{n}".encode()): partition_for(key, before) for n in range(first, first + 3)}
        has_moved = any(partition_for(key, after) != at for key, at in placed.items())
        assert (find_moved(placed, after) is not None, find_moved(placed, before)) == (has_moved, None)


def test_workflows_that_began_with_the_new_count_do_not_hide_a_move():
    keys = [f"order-{n}".encode() for n in range(40)]
    old = {key: partition_for(key, 2) for key in keys[:20]}
    new = {key: partition_for(key, 3) for key in keys[20:] if partition_for(key, 3) < 2}
    assert find_moved(old | new, 3) in old


def test_a_producer_with_another_partitioner_is_not_taken_for_added_partitions():
    placed = {(key := f"order-{n}".encode()): partition_for(key, 8) for n in range(20)}
    assert find_moved({**placed, b"foreign": (partition_for(b"foreign", 8) + 1) % 8}, 8) is None

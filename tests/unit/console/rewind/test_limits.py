"""One limit for every route of the console, judged by the refunds that the bank has paid."""

from unittest import mock

import pytest
from tests.support.rewind_bench import RewindBench

from amends.console.actions.bulk import LEASE_MS, BulkStore, Run
from amends.console.actions.interfaces import Delivery
from amends.console.decisions.incidents import Refused
from amends.console.decisions.model import (
    Action,
    ActionRequest,
    Bulk,
    BulkFilter,
    BulkMember,
    MemberState,
    Outcome,
    Target,
)
from amends.console.store import Store
from amends.kafka.errors import KafkaFault
from amends.producers import workflow
from amends.schemas._record import replace
from amends.schemas.topics import Topics

BAD = BulkFilter(agent="bad")


@pytest.fixture
def bench(pipeline):
    with Store.temporary(Topics()) as store:
        yield RewindBench(pipeline, store)


def undo(console, *names, by="ann", **options):
    requests = [ActionRequest(Action.UNDO, Target.WORKFLOW, name, "wrong") for name in names]
    return console.actions.perform_all(requests, by, **options)


def contain(console, by="ann"):
    return console.actions.run(console.actions.preview(Action.UNDO, BAD, by).id, by, "wrong")


def paid(bench, console):
    bench.pipeline.work(2)
    bench.settle(console.rewinds)
    return sorted(bench.bank.refunds.elements())


def test_a_workflow_that_awaits_a_second_operator_needs_one_on_every_route(bench):
    console = bench.console()
    bench.run("large", (bench.charge, "large", 27_000))
    with workflow("parent", agent="bad"):
        bench.run("child")
    waiting = bench.rewind(console.rewinds, bench.preview(console.rewinds))
    smaller = bench.rewind(console.rewinds, bench.preview(console.rewinds, ids=("parent",)))
    assert (smaller.status, waiting.id in smaller.second_person) == ("needs-second", True)
    assert [(each.outcome, "awaits a second" in each.message) for each in undo(console, "large", "child")] == [
        (Outcome.REFUSED, True)
    ] * 2
    bulk = contain(console)
    assert (bulk.states, bulk.finished, paid(bench, console)) == ({"not-written": 2, "skipped": 1}, True, [])
    assert "has already run" in console.actions.run(bulk.id, "ann", "wrong").message
    console.actions.run(bulk.id, "bob", "agreed")
    assert paid(bench, console) == ["child", "large"]


def test_without_the_setting_other_rollbacks_have_no_limit_and_use_none_of_it(bench):
    console = bench.console()
    bench.run("single", (bench.charge, "single", 27_000), agent="other")
    bench.run("bulk", (bench.charge, "bulk", 27_000))
    undo(console, "single"), contain(console)
    bench.run("rewound")
    bench.rewind(console.rewinds, bench.preview(console.rewinds))
    assert paid(bench, console) == ["bulk", "rewound", "single"]


def test_with_the_setting_all_routes_share_one_limit_for_a_day(bench):
    console = bench.console(limit_all_rollbacks=True, rewind_alone_amounts_max={"EUR": 100})
    for name in "abcd":
        bench.run(name, (bench.charge, name, 40), agent="bad" if name == "b" else "other")
    assert [each.ok for each in undo(console, "a", "c", "d", dry_run=True)] == [False] * 3
    assert (undo(console, "a", dry_run=True)[0].ok, undo(console, "a")[0].ok, undo(console, "a")[0].ok) == (1, 1, 0)
    assert contain(console).states == {"written": 1}
    [refused] = undo(console, "c")
    assert "undoes 120.00 EUR, and one person may undo 100.00 EUR. Start a rewind" in refused.message
    assert bench.preview(console.rewinds, ids=("c",)).second_person
    assert (undo(console, "c", by="bob")[0].ok, paid(bench, console)) == (True, ["a", "b", "c"])
    assert [each.filter for each in console.rewinds.recent() if each.started_by] == [BAD]
    bench.pipeline.pass_by(86_400_001)
    assert undo(console, "d")[0].ok


@pytest.mark.parametrize("first", ["ann", "token:pager"])
def test_running_workflows_are_stopped_without_a_second_operator(bench, first):
    console = bench.console(limit_all_rollbacks=True, rewind_alone_workflows_max=0)
    bench.run("done")
    with pytest.raises(Exception, match="running"), workflow("running", agent="bad"):  # noqa: PT012
        bench.charge("running", 50_000)
        bulk = contain(console, first)
    assert (bulk.states, paid(bench, console)) == ({"written": 1, "not-written": 1}, ["running"])
    with pytest.raises(Refused, match="already stopped"):
        console.rewinds.leave_out(bulk.id, "ann", workflow_ids=["done"])
    console.actions.run(bulk.id, "ann", "wrong")
    assert paid(bench, console) == ["running"]
    console.actions.run(bulk.id, "bob", "agreed")
    assert (paid(bench, console), console.rewinds.get(bulk.id).undone.amounts) == (
        ["done", "running"],
        {"EUR": "50025"},
    )


def test_a_kafka_fault_does_not_lose_the_stop_while_a_second_operator_is_awaited(bench):
    console = bench.console(limit_all_rollbacks=True, rewind_alone_workflows_max=0)
    bench.run("done")
    with pytest.raises(Exception, match="running"), workflow("running", agent="bad"):  # noqa: PT012
        bench.charge("running")
        preview = console.actions.preview(Action.UNDO, BAD, "ann")
        with mock.patch.object(console.rewinds.runs.state, "refresh", side_effect=KafkaFault("slow")):
            console.actions.run(preview.id, "ann", "wrong")
        assert bench.decisions() == []
        console.rewinds.advance()
    assert paid(bench, console) == ["running"]


def test_a_workflow_that_has_succeeded_since_the_preview_counts_with_all_its_calls(bench):
    console = bench.console(limit_all_rollbacks=True)
    with workflow("large", agent="bad"):
        bench.charge("first")
        preview = console.actions.preview(Action.UNDO, BAD, "ann")
        bench.charge("second", 27_000)
    bench.pipeline.work(1)
    bench.sync()
    bulk = console.actions.run(preview.id, "ann", "wrong")
    assert ([each.needs_second for each in bulk.members], paid(bench, console)) == ([True], [])
    console.actions.run(preview.id, "bob", "agreed")
    assert paid(bench, console) == ["first", "second"]


def test_a_repeated_request_does_not_end_a_colleagues_pause(bench):
    console = bench.console()
    bench.run("older", (bench.overwrite, "k", 1))
    bench.run("newer", (bench.overwrite, "k", 2))
    bulk = contain(console)
    console.rewinds.pause(bulk.id, "bob")
    console.actions.run(bulk.id, "ann", "wrong")
    paid(bench, console)
    assert [each.workflow_id for each in bench.decisions()] == ["newer"]


def test_a_workflow_with_an_incident_is_not_reported_as_requested_if_the_write_failed(bench):
    bench.bank.mode = "down"
    bench.run("other", agent="other")
    actions = bench.service()
    actions.perform(ActionRequest(Action.UNDO, Target.WORKFLOW, "other", "wrong"), "ann")
    bench.pipeline.work(2)
    with workflow("w", agent="bad"):
        bench.charge("w")
        run = {"workflow_id": "w", "workflow_offset": bench.status("w").workflow_offset}
        bench.pipeline.incidents["i"] = replace(bench.open_incidents("other")[0], incident_id="i", **run)
        preview = actions.preview(Action.UNDO, BAD, "ann")
        with mock.patch.object(bench, "write", lambda events: [Delivery(error=KafkaFault("down")) for _ in events]):
            assert actions.run(preview.id, "ann", "wrong").states == {"maybe-written": 1}


def test_a_bulk_rollback_has_a_rewinds_report_and_counts_a_running_child_once(bench):
    console = bench.console()
    with (  # noqa: PT012
        pytest.raises(Exception, match=r"parent|child"),
        workflow("parent", agent="bad"),
        workflow("child", agent="bad"),
    ):
        bench.charge("child", 7)
        bulk = contain(console)
    assert (bulk.states, bulk.totals, paid(bench, console)) == ({"written": 2}, {"EUR": "7"}, ["child"])
    assert console.rewinds.report_csv(bulk.id).count(b",undone,false,1,0,7,EUR,") == 1


def test_a_bulk_rollback_of_the_last_release_is_shown_but_not_continued_without_its_order(bench):
    console, bulks = bench.console(), BulkStore(bench.store.database)
    bench.run("w")
    bulks.add(Bulk("0a", Action.UNDO, BAD, "", (BulkMember("w", 0, "w", MemberState.READY),), 1), bench.pipeline.now_ms)
    bulks.start("0a", Run("ann", "wrong", started_at_ms=bench.pipeline.now_ms), bench.pipeline.now_ms)
    bench.pipeline.pass_by(LEASE_MS)
    console.actions.resume(lambda login: True)
    assert "has been upgraded" in console.actions.progress("0a").members[0].note
    with pytest.raises(Refused, match="Preview it again"):
        console.actions.run("0a", "ann", "wrong")
    assert bench.decisions() == []


def test_a_bulk_rollback_that_has_waited_for_a_second_operator_keeps_newer_work(bench):
    console = bench.console(limit_all_rollbacks=True, rewind_alone_workflows_max=0)
    for name in ("ada", "bob"):
        bench.run(name, (bench.overwrite, name, 1))
    bulk = contain(console)
    bench.run("colleague", (bench.overwrite, "ada", 7), agent="other")
    with pytest.raises(Refused, match="only the operator who starts"):
        console.rewinds.start(bulk.id, console.rewinds.get(bulk.id).version, "bob", "", accept_irreversible=True)
    console.actions.run(bulk.id, "bob", "agreed")
    paid(bench, console)
    assert bench.records == {"ada": 7, "bob": 0}
    assert "colleague" in {each.id: each.note for each in console.actions.progress(bulk.id).members}["ada"]

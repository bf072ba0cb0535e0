"""The totals and the order of a bulk rollback, judged by the records of the external services."""

import pytest
from tests.support.rewind_bench import RewindBench

from amends.console.actions.bulk import LEASE_MS
from amends.console.decisions.model import Action, ActionRequest, BulkFilter, Target
from amends.console.rewind.runner import STALLED_AFTER_MS
from amends.console.rewind.storage import REPORT_KEPT_MS
from amends.console.store import Store
from amends.producers import workflow
from amends.schemas.topics import Topics
from amends.tools import reversible

BAD = BulkFilter(agent="bad")


@pytest.fixture
def bench(pipeline):
    with Store.temporary(Topics()) as store:
        yield RewindBench(pipeline, store)


def follow(bench, service, bulk_id):
    for _ in range(20):
        bench.pipeline.work(1)
        bulk = service.progress(bulk_id)
    return bulk


def run(bench, service):
    return follow(bench, service, service.run(service.preview(Action.UNDO, BAD, "ann").id, "ann", "wrong").id)


def test_the_preview_adds_up_children_once_and_names_what_it_cannot_undo(bench):
    with workflow("parent", agent="bad"):
        bench.charge("parent", 50_000)
        bench.run("child", (bench.charge, "child", 7, "USD"), (bench.email, "ada"))
    bulk = bench.service().preview(Action.UNDO, BAD, "ann")
    assert (bulk.count, bulk.totals, bulk.skipped_totals) == (1, {"EUR": "50000", "USD": "7"}, {})
    assert [(each.tool, each.fate, each.totals.calls) for each in bulk.impact.tools] == [
        ("shop.charge", "to-undo", 2),
        ("shop.email", "irreversible", 1),
    ]
    assert "grace period" in bulk.notices[0]


def test_a_console_counts_the_workflows_that_are_past_the_grace_period(bench):
    bench.run("old")
    bench.run("other", agent="good")
    bench.evict()
    bench.sync()
    service = bench.console().actions
    assert service.preview(Action.UNDO, BAD, "ann").notices[0].startswith("Not included: 1 more matching workflow ")
    assert service.preview(Action.UNDO, BulkFilter(agent="unknown"), "ann").notices == ()


@pytest.mark.parametrize("tool", ["set", "overwrite"])
def test_writers_of_one_record_are_undone_newest_first(bench, tool):
    for number in range(1, 6):
        bench.run(f"w{number}", (getattr(bench, tool), "ada", number))
    bulk = run(bench, bench.service())
    assert (bench.records, bench.pipeline.incidents, bulk.states, bulk.finished) == ({"ada": 0}, {}, {"done": 5}, True)
    assert {each.attributes["bulk_id"] for each in bench.decisions()} == {bulk.id}


def test_an_irreversible_call_does_not_hold_up_older_workflows(bench):
    for number in (1, 2, 3):
        bench.run(f"w{number}", (bench.set, "ada", number), (bench.email, "ada"))
    assert (run(bench, bench.service()).finished, bench.records) == (True, {"ada": 0})


def test_older_workflows_go_on_in_order_after_a_newer_one_is_stuck(bench):
    for number in (1, 2, 3):
        bench.run(f"w{number}", (bench.set, "ada", number))
    bench.run("new", (bench.charge, "new"), (bench.set, "ada", 4))
    bench.bank.mode = "down"
    bulk = run(bench, bench.service())
    assert (bulk.finished, bulk.states, bench.records) == (True, {"failed": 1, "done": 3}, {"ada": 0})


@pytest.mark.parametrize("old_value", ["captured", "output"])
def test_only_undos_that_overwrite_keep_waiting_while_nothing_moves(bench, old_value):
    if old_value == "output":  # nothing shows that such an undo restores a value

        @reversible("shop.swap", resources=["input.key"])
        def swap(key: str, value: int) -> int:
            return 0

        @swap.undo(arguments={"key": "input.key", "value": "output"}, lane="shop")
        def swap_back(key: str, value: int) -> None: ...

        bench.overwrite = swap
        bench.pipeline.tools.add(swap)
    for number in (1, 2):
        bench.run(f"set{number}", (bench.set, "ada", number))
        bench.run(f"overwrite{number}", (bench.overwrite, "bob", number))
    service = bench.service()
    bulk = service.run(service.preview(Action.UNDO, BAD, "ann").id, "ann", "wrong")
    requested = []
    for waited_ms in (STALLED_AFTER_MS // 2, STALLED_AFTER_MS):  # no compensator runs
        service.progress(bulk.id)
        bench.pipeline.pass_by(waited_ms)
        service.progress(bulk.id)
        requested.append({each.workflow_id for each in bench.decisions()})
    assert requested == [{"set2", "overwrite2"}, {"set2", "overwrite2", "set1"}]


def test_a_rollback_that_expires_while_it_waits_holds_up_no_other(bench):
    console = bench.console()
    service = console.actions
    for key, wait_ms in (("ada", REPORT_KEPT_MS), ("bob", 0)):
        for number in (1, 2):
            bench.run(f"{key}{number}", (bench.overwrite, key, number), agent=key)
        service.run(service.preview(Action.UNDO, BulkFilter(agent=key), "ann").id, "ann", "wrong")
        bench.pipeline.pass_by(wait_ms)
    for _ in range(10):
        bench.sync()
        console.rewinds.advance()
        bench.pipeline.work(1)
    assert bench.records["bob"] == 0


def test_the_preview_names_later_workflows_or_says_that_it_cannot(bench):
    bench.run("earlier", (bench.overwrite, "ada", 9), agent="good")
    bench.run("w1", (bench.overwrite, "ada", 1))
    bench.run("w2", (bench.overwrite, "ada", 2))
    bench.run("later", (bench.overwrite, "ada", 7), agent="good")
    bench.run("elsewhere", (bench.overwrite, "bob", 7), agent="good")
    bench.sync()
    assert "were not looked for" in " ".join(bench.service().preview(Action.UNDO, BAD, "ann").notices)
    later, overwrites = bench.console().actions.preview(Action.UNDO, BAD, "ann").notices
    assert (later.endswith(": later (after w2), later (after w1)."), "shop.overwrite" in overwrites) == (True, True)


def test_an_overwrite_behind_a_stuck_workflow_is_written_once_that_is_decided(bench):
    bench.run("old", (bench.overwrite, "ada", 1))
    bench.run("new", (bench.set, "ada", 2), (bench.charge, "new"))
    service, bench.bank.mode = bench.service(), "down"
    bulk = run(bench, service)
    assert (bulk.finished, [each.state for each in bulk.members]) == (True, ["failed", "not-written"])
    incident = bench.open_incidents("new")[0].incident_id
    assert service.perform(ActionRequest(Action.ACCEPT_LOSS, Target.INCIDENT, incident, "too small"), "ann").ok
    follow(bench, service, bulk.id)
    assert bench.records == {"ada": 0}


def test_a_running_workflow_is_stopped_without_waiting(bench):
    service = bench.service()
    with pytest.raises(Exception, match="running"), workflow("running", agent="bad"):  # noqa: PT012
        bench.set("ada", 1)
        bench.run("new", (bench.set, "ada", 2), detached=True)
        preview = service.preview(Action.UNDO, BAD, "ann")
        states = service.run(preview.id, "ann", "wrong").states
    assert (states, preview.notices[-1].endswith(": running.")) == ({"written": 2}, True)


@pytest.mark.parametrize("may_operate", [True, False])
def test_another_replica_writes_the_waiting_members_unless_access_was_revoked(bench, may_operate):
    for number in (1, 2, 3):
        bench.run(f"w{number}", (bench.set, "ada", number))
    dying, other = bench.console().actions, bench.console()
    bulk = dying.run(dying.preview(Action.UNDO, BAD, "ann").id, "ann", "wrong")
    bench.pipeline.pass_by(LEASE_MS)
    for _ in range(10):
        bench.sync()
        other.rewinds.advance(lambda login: may_operate)
        bench.pipeline.work(1)
    assert (bench.records["ada"], other.actions.progress(bulk.id).finished) == (0 if may_operate else 2, True)


def test_a_second_run_waits_for_the_requests_that_the_processor_has_not_seen(bench):
    for number in (1, 2):
        bench.run(f"w{number}", (bench.overwrite, "ada", number))
    service = bench.service()
    previews = [service.preview(Action.UNDO, BAD, "ann") for _ in range(2)]
    bench.stop_processor()
    for preview in previews:
        service.run(preview.id, "ann", "wrong")
    assert [each.workflow_id for each in bench.decisions()] == ["w2"]

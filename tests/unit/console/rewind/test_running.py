"""Rewinds from start to end, judged by the records of the external services."""

from dataclasses import replace

import pytest
from tests.support.empty_stores import DATABASES

from amends.console.actions.bulk import LEASE_MS, RESUMED_WITHIN_MS
from amends.console.decisions.model import Action, ActionRequest, Target
from amends.console.decisions.planning.plan import Conflict
from amends.console.rewind import runner
from amends.console.rewind.model import MemberQuery
from amends.kafka.errors import MaybeWritten, NotWritten
from amends.producers import workflow
from amends.schemas.topics import Topics

BOTH = pytest.mark.parametrize("database", DATABASES)


class Killed(BaseException):
    """Ends a runner without any clean-up in the database."""


def statuses(service, rewind):
    return {each.workflow_id: each.status.value for each in service.members(rewind.id).rows}


def decide(bench, action, workflow_id):
    for incident in bench.open_incidents(workflow_id):
        request = ActionRequest(action, Target.INCIDENT, incident.incident_id, "looked")
        assert bench.service().perform(request, "bob").ok
    bench.pipeline.work(1)


@BOTH
@pytest.mark.parametrize("tool", ["set", "overwrite"])
def test_evicted_writers_of_one_record_are_undone_newest_first(bench, service, tool):
    for number in range(1, 6):
        bench.run(f"w{number}", (getattr(bench, tool), "ada", number), (bench.charge, f"w{number}"))
    bench.run("good", agent="good")
    bench.evict()
    assert bench.pipeline.partition.workflow("w1") is None
    preview = bench.preview(service)
    assert (preview.count, preview.longest_chain, preview.impact.to_undo.amounts) == (5, 5, {"EUR": "125"})
    rewind = bench.rewind(service, preview)
    assert (bench.records["ada"], bench.bank.refunds) == (0, {f"w{n}": 1 for n in range(1, 6)})
    assert not bench.pipeline.incidents
    assert (rewind.status, rewind.is_idle, rewind.states) == ("finished", True, {"undone": 5})
    assert (rewind.undone, rewind.remaining.calls) == (preview.impact.to_undo, 0)
    assert {(each.by, each.attributes["bulk_id"]) for each in bench.decisions()} == {("ann", rewind.id)}


def test_the_order_follows_the_writes_of_children_and_not_the_starts(bench, service):
    with workflow("first", agent="bad"):
        bench.pipeline.pass_by(5)
        bench.run("second", (bench.overwrite, "ada", 1), detached=True)
        bench.run("child", (bench.overwrite, "ada", 2), (bench.charge, "child"))
    bench.evict()
    preview = bench.preview(service)
    assert (preview.count, preview.children, preview.impact.to_undo.amounts) == (2, 1, {"EUR": "25"})
    rewind = bench.rewind(service, preview)
    assert (bench.records["ada"], bench.bank.refunds, rewind.states) == (0, {"child": 1}, {"undone": 2})
    assert [each.workflow_id for each in bench.decisions()] == ["first", "second"]


def test_independent_workflows_run_in_a_window_that_grows_as_they_finish(bench, service, monkeypatch):
    monkeypatch.setattr(runner, "IN_FLIGHT_MIN", 3)
    for number in range(20):
        bench.run(f"w{number}")
    preview = bench.preview(service)
    service.start(preview.id, 1, "ann", "wrong")
    requested = []
    for compensator in (False, False, True, True, True):
        bench.sync()
        service.advance()
        requested.append(len(bench.decisions()))
        bench.pipeline.work(1, compensator=compensator)
    assert (preview.longest_chain, requested) == (1, [3, 3, 3, 6, 12])


def test_a_workflow_is_not_stuck_before_its_incident_is_published(bench, service, monkeypatch):
    bench.run("w", (bench.charge, "w"))
    bench.bank.mode = "down"
    observe = runner.progress.observe_member
    monkeypatch.setattr(runner.progress, "observe_member", lambda member, tree, _, now: observe(member, tree, (), now))
    assert statuses(service, bench.rewind(service, bench.preview(service))) == {"w": "rolling-back"}
    assert bench.open_incidents("w")


def test_an_older_workflow_waits_while_a_newer_one_is_stuck(bench, service):
    bench.run("old", (bench.set, "ada", 1))
    bench.run("new", (bench.set, "ada", 2), (bench.charge, "new"))
    bench.run("apart", (bench.set, "bob", 1))
    bench.bank.mode = "down"
    rewind = bench.rewind(service, bench.preview(service))
    assert statuses(service, rewind) == {"old": "ready", "new": "stuck", "apart": "undone"}
    assert (rewind.status, rewind.is_idle, rewind.blocked, rewind.remaining.amounts) == (
        "running",
        True,
        1,
        {"EUR": "25"},
    )
    _, new, old = service.members(rewind.id).rows
    assert "waits for the newer workflow new" in old.note
    assert new.incidents == tuple(each.incident_id for each in bench.open_incidents("new"))
    decide(bench, Action.ACCEPT_LOSS, "new")
    bench.settle(service)
    rewind = service.get(rewind.id)
    assert (bench.records["ada"], rewind.status, statuses(service, rewind)["new"]) == (0, "finished", "partly-undone")
    assert (rewind.undone.amounts, rewind.remaining.amounts) == ({}, {"EUR": "25"})


def test_an_irreversible_call_is_reported_as_remaining_and_holds_up_nothing(bench, service):
    for number in (1, 2):
        bench.run(f"=w{number}", (bench.set, "ada", number), (bench.email, "ada@example.com"))
    preview = bench.preview(service)
    assert (preview.impact.to_undo.calls, preview.impact.cannot_undo.calls) == (2, 2)
    bench.rewind(service, preview)
    assert bench.records["ada"] == 0
    for name in ("=w1", "=w2"):
        decide(bench, Action.ACCEPT_LOSS, name)
    bench.settle(service)
    rewind = service.get(preview.id)
    assert (rewind.states, rewind.undone.calls, rewind.remaining.calls) == ({"partly-undone": 2}, 2, 2)
    rows = [line.split(",") for line in service.report_csv(rewind.id).decode().splitlines()[1:3]]
    assert [(row[0], *row[8:11]) for row in rows] == [
        ("'=w2", "shop.set", "undone", "false"),
        ("'=w2", "shop.email", "irreversible", "true"),
    ]


@BOTH
def test_trying_pausing_continuing_and_stopping(bench, service):
    for number in range(1, 7):
        bench.run(f"w{number}", (bench.set, "ada", number))
    rewind = bench.rewind(service, bench.preview(service), limit=2)
    assert (bench.records["ada"], rewind.status, rewind.is_idle) == (4, "paused", True)
    service.start(rewind.id, 1, "ann", "a double click")
    for _ in range(2):
        service.resume(rewind.id, "bob", limit=1)
    bench.settle(service)
    assert bench.records["ada"] == 3
    service.resume(rewind.id, "bob")
    service.advance()
    service.pause(rewind.id, "ann")
    bench.settle(service)
    assert (bench.records["ada"], service.get(rewind.id).states) == (2, {"undone": 4, "ready": 2})
    service.resume(rewind.id, "bob")
    service.stop(rewind.id, "ann")
    bench.settle(service)
    with pytest.raises(Conflict, match="stopped"):
        service.resume(rewind.id, "bob")
    assert (bench.records["ada"], service.get(rewind.id).remaining.calls) == (2, 2)
    assert [each.by for each in bench.decisions()] == ["ann", "ann", "bob", "bob"]


def test_nothing_begins_after_a_stop_that_arrives_while_the_runner_plans(bench, service, monkeypatch):
    bench.run("w")
    preview = bench.preview(service)
    service.start(preview.id, 1, "ann", "wrong")
    monkeypatch.setattr(bench, "oldest", lambda _: service.stop(preview.id, "bob") and 0)
    bench.settle(service)
    assert (bench.decisions(), service.get(preview.id).status) == ([], "stopped")


@BOTH
@pytest.mark.parametrize("lands", [True, False], ids=["after its write", "before its write"])
def test_another_process_goes_on_when_the_runner_dies(bench, service, lands):
    for number in range(1, 4):
        bench.run(f"w{number}", (bench.overwrite, "ada", number), (bench.charge, f"w{number}"))
    preview, other = bench.preview(service), bench.rewinds()
    service.start(preview.id, 1, "ann", "wrong")

    def write(events):
        del bench.write
        bench.write(events if lands else [])
        raise Killed

    bench.write = write
    with pytest.raises(Killed):
        service.advance()
    bench.settle(other, rounds=2)
    assert len(bench.decisions()) == lands, "the lease has not expired"
    bench.pipeline.pass_by(LEASE_MS)
    bench.settle(other, service)
    assert (bench.records["ada"], set(bench.bank.refunds.values()), len(bench.decisions())) == (0, {1}, 3)
    assert other.get(preview.id).states == {"undone": 3}


@pytest.mark.parametrize("failure", [(NotWritten("down"), False), (MaybeWritten("no answer"), True)])
def test_a_write_that_kafka_does_not_acknowledge_is_repeated_only_if_it_is_missing(bench, service, failure):
    bench.run("w")
    bench.failure = failure
    rewind = service.start(bench.preview(service).id, 1, "ann", "wrong")
    service.advance()
    rewind = service.get(rewind.id)
    assert ("waits for Kafka" in rewind.message, rewind.is_idle) == (True, False)
    bench.settle(service)
    assert (bench.bank.refunds, len(bench.decisions()), service.get(rewind.id).status) == ({"w": 1}, 1, "finished")


@pytest.mark.parametrize("why", ["revoked", "more than an hour"])
def test_a_rewind_pauses_if_its_operator_may_no_longer_want_it(bench, service, why):
    bench.run("w")
    preview = bench.preview(service)
    service.start(preview.id, 1, "ann", "wrong", login="ann's")
    bench.pipeline.pass_by(0 if why == "revoked" else RESUMED_WITHIN_MS + 1)
    bench.settle(service, may_operate=lambda login: why != "revoked")
    assert (why in service.get(preview.id).message, bench.decisions()) == (True, [])
    service.resume(preview.id, "bob", login="bob's")
    bench.settle(service, may_operate=lambda login: login == "bob's")
    assert bench.bank.refunds == {"w": 1}


def test_overlapping_rewinds_keep_the_order_and_undo_nothing_twice(bench, service):
    for number in range(1, 5):
        bench.run(f"w{number}", (bench.overwrite, "ada", number), (bench.charge, f"w{number}"))
    first, second = bench.preview(service), bench.preview(service)
    service.start(first.id, 1, "ann", "wrong")
    service.advance()
    third = bench.preview(service)
    assert [(each.cause, each.examples) for each in third.skipped] == [("rolling-back", ("w4",))]
    for each in (second, third):
        service.start(each.id, 1, "bob", "wrong too")
    bench.settle(service)
    assert (bench.records["ada"], bench.bank.refunds) == (0, {f"w{n}": 1 for n in range(1, 5)})
    assert {service.get(each.id).status for each in (first, second, third)} == {"finished"}


def test_a_run_that_reuses_an_id_after_the_preview_is_not_undone(bench, service):
    bench.run("w", (bench.charge, "first"))
    bench.evict()
    preview = bench.preview(service)
    bench.run("w", (bench.charge, "second"))
    assert bench.rewind(service, preview).states == {"undone": 1}
    assert (bench.bank.refunds, bench.pipeline.phase("w")) == ({"first": 1}, "SUCCEEDED")


def test_a_workflow_with_a_late_call_is_skipped_with_the_older_ones_that_wait_for_it(bench, service):
    bench.run("old", (bench.set, "ada", 1))
    bench.run("new", (bench.set, "ada", 2), (bench.charge, "new"))
    preview = bench.preview(service)
    for event in bench.pipeline.steps("new")[-2:]:
        bench.pipeline.add(replace(event, step_id="late"))
    rewind = bench.rewind(service, preview)
    assert (bench.decisions(), rewind.status, rewind.remaining.calls) == ([], "finished", 3)
    assert len(service.members(rewind.id, MemberQuery(cause=rewind.skipped[0].cause)).rows) == 2


def test_an_undo_that_does_not_compare_spares_a_write_made_since_the_preview(bench, service):
    bench.run("w1", (bench.overwrite, "ada", 1))
    bench.run("w2", (bench.overwrite, "bob", 1))
    preview = bench.preview(service)
    bench.run("repair", (bench.overwrite, "ada", 7), agent="good")
    rewind = bench.rewind(service, preview)
    assert (bench.records, statuses(service, rewind)) == ({"ada": 7, "bob": 0}, {"w1": "skipped", "w2": "undone"})


def test_a_workflow_that_expires_after_the_preview_is_skipped(bench, service):
    bench.run("w")
    preview = bench.preview(service)
    bench.oldest_offset = 1
    assert (bench.rewind(service, preview).states, bench.decisions()) == ({"skipped": 1}, [])


@BOTH
def test_the_reason_expires_with_the_ledger_and_the_report_stays(bench, service):
    bench.run("w")
    rewind = bench.rewind(service, bench.preview(service))
    service.delete_expired()
    assert service.get(rewind.id).reason == "a bad prompt"
    while bench.store.prune({(Topics().ledger, 0): len(bench.pipeline._entries)}):
        pass
    service.delete_expired()
    with bench.store.database.reading() as db:
        assert "a bad prompt" not in str(db.all("SELECT value, run FROM shared_rewinds"))
    assert service.get(rewind.id).undone == rewind.undone

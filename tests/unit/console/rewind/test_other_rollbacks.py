"""Rollbacks outside a rewind that change the same records: by another rewind, or by hand."""

from contextlib import suppress

import pytest
from tests.support.empty_stores import DATABASES

from amends.console.actions.leases import LEASE_MS
from amends.console.commands.rewind.session import find_exit_code
from amends.console.decisions.planning.plan import Conflict
from amends.console.decisions.rollback import OperatorRequest, RollbackTarget, build_rollback_event
from amends.console.rewind.labels import label_status
from amends.producers import workflow


@pytest.fixture
def writers(bench):
    bench.run("old", (bench.overwrite, "ada", 1))
    bench.run("new", (bench.overwrite, "ada", 2))
    bench.run("apart", (bench.overwrite, "bob", 1))


def request_rollback(bench, service, name):
    (member,) = service.members(bench.preview(service, ids=(name,)).id).rows
    target = RollbackTarget(name, member.workflow_offset, None)
    bench.write([build_rollback_event(target, OperatorRequest("bob", "by hand"), bench.pipeline.now_ms)])


def notes(service, rewind):
    return {each.workflow_id: each.note for each in service.members(rewind.id).rows if each.status == "skipped"}


@pytest.mark.usefixtures("writers")
class TestTwoWritersOfOneRecord:
    @pytest.mark.parametrize("database", DATABASES)
    def test_the_preview_skips_the_newer_one_after_a_rewind_of_the_older_one(self, bench, service):
        bench.rewind(service, bench.preview(service, ids=("old",)))
        bench.evict()
        preview = bench.preview(service)
        bench.rewind(service, preview)
        assert (bench.records["ada"], bench.records["bob"], preview.count) == (0, 0, 1)
        assert "rollback of old" in notes(service, preview)["new"]

    @pytest.mark.parametrize("has_finished", [True, False])
    @pytest.mark.parametrize("ids", [("new",), ("old", "new")])
    def test_the_run_skips_the_newer_one_after_a_rollback_by_hand(self, bench, service, ids, has_finished):
        preview = bench.preview(service, ids=ids)
        request_rollback(bench, service, "old")
        bench.pipeline.work(1, compensator=has_finished)
        rewind = bench.rewind(service, preview)
        bench.pipeline.work(1)
        assert (bench.records["ada"], rewind.undone.calls) == (0, 0)
        assert "rollback of old" in notes(service, rewind)["new"]

    def test_the_older_one_does_not_race_a_rollback_of_the_newer_one(self, bench, service):
        before = bench.preview(service, ids=("old",))
        request_rollback(bench, service, "new")
        for each in (bench.preview(service, ids=("old",)), bench.rewind(service, before)):
            assert "rollback of new" in notes(service, each)["old"]
        bench.pipeline.work(1)
        bench.rewind(service, bench.preview(service, ids=("old",)))
        assert bench.records["ada"] == 0

    def test_a_second_rewind_must_wait_only_if_it_shares_a_record(self, bench, service):
        new, old, apart = (bench.preview(service, ids=(name,)) for name in ("new", "old", "apart"))
        service.start(new.id, 1, "ann", "wrong")
        with pytest.raises(Conflict, match=f"must wait.*{new.id}"):
            service.start(old.id, 1, "bob", "wrong")
        bench.rewind(service, apart)
        bench.rewind(service, old)
        assert bench.records == {"ada": 0, "bob": 0}

    def test_a_paused_rewind_must_wait_too(self, bench, service):
        new, old = (bench.preview(service, ids=(name,)) for name in ("new", "old"))
        service.start(old.id, 1, "bob", "wrong")
        service.pause(old.id, "bob")
        service.start(new.id, 1, "ann", "wrong")
        with pytest.raises(Conflict, match="must wait"):
            service.resume(old.id, "bob")


def test_a_rollback_that_has_not_reached_the_older_writer_in_its_child_counts(bench, service):
    with workflow("parent", agent="other"):
        bench.run("child", (bench.overwrite, "ada", 1), agent="other")
        bench.charge("parent")
    bench.run("new", (bench.overwrite, "ada", 2))
    request_rollback(bench, service, "parent")
    assert "rollback of parent" in notes(service, bench.preview(service))["new"]


@pytest.mark.parametrize("database", DATABASES)
def test_a_rollback_that_has_waited_since_before_the_write_counts(bench, service):
    bench.run("old", (bench.overwrite, "ada", 1), agent="other")
    request_rollback(bench, service, "old")
    bench.run("new", (bench.overwrite, "ada", 2))
    assert "rollback of old" in notes(service, bench.preview(service))["new"]


def test_a_rollback_that_ended_before_the_write_is_no_obstacle(bench, service):
    bench.run("old", (bench.overwrite, "ada", 1))
    bench.rewind(service, bench.preview(service))
    bench.run("new", (bench.overwrite, "ada", 2))
    bench.rewind(service, bench.preview(service))
    assert bench.records["ada"] == 0


def test_only_the_first_write_of_a_workflow_decides_what_it_restores(bench, service):
    with workflow("outer", agent="bad"):
        bench.overwrite("ada", 1)
        bench.run("inner", (bench.overwrite, "ada", 2), detached=True)
        bench.overwrite("ada", 3)
    assert (bench.rewind(service, bench.preview(service)).states, bench.records) == ({"undone": 2}, {"ada": 0})


def begin(bench, service, *ids):
    """Start a rewind, and return it when it has requested its first rollbacks, of which no undo has run."""
    preview = bench.preview(service, ids=ids)
    service.start(preview.id, preview.version, "ann", "wrong")
    service.advance()
    assert service.get(preview.id).states["rolling-back"]
    return preview


def finish(bench, service, rewind, *, restarts):
    """Let the undos run, and return the rewind and the notes of the workflows that need a check."""
    bench.pipeline.work(1)
    if restarts:
        bench.pipeline.pass_by(2 * LEASE_MS)
        service = bench.rewinds()
    bench.settle(service)
    members = service.members(rewind.id).rows
    return service.get(rewind.id), {each.workflow_id: each.note for each in members if each.status == "needs-check"}


@pytest.mark.usefixtures("writers")
@pytest.mark.parametrize("restarts", [False, True])
class TestAfterTheRequest:
    @pytest.mark.parametrize("ids", [("new", "apart"), ("old", "new", "apart")])
    def test_a_rollback_of_the_older_writer_is_reported(self, bench, service, ids, restarts):
        rewind = begin(bench, service, *ids)
        request_rollback(bench, service, "old")
        rewind, to_check = finish(bench, service, rewind, restarts=restarts)
        assert to_check.keys() == set(ids) - {"apart"}
        assert "rollback of old" in to_check["new"]
        assert (label_status(rewind)[0], find_exit_code(rewind)) == ("Finished, needs a check", 4)
        assert "a check, because" in rewind.message

    def test_a_write_that_the_undo_overwrites_is_reported(self, bench, service, restarts):
        rewind = begin(bench, service, "new", "apart")
        bench.run("good", (bench.overwrite, "ada", 7), agent="good")
        rewind, to_check = finish(bench, service, rewind, restarts=restarts)
        assert (bench.records["ada"], list(to_check)) == (1, ["new"])
        assert "good used the same resource" in to_check["new"]

    def test_the_undos_of_the_rewind_itself_are_no_conflict(self, bench, service, restarts):
        bench.run("nested", (bench.overwrite, "eve", 1), (bench.overwrite, "eve/phone", 2), (bench.overwrite, "eve", 3))
        rewind, _ = finish(bench, service, begin(bench, service, "old", "new", "apart", "nested"), restarts=restarts)
        assert (rewind.states, set(bench.records.values())) == ({"undone": 4}, {0})

    def test_a_later_writer_whose_rollback_restores_the_bad_value_is_reported(self, bench, service, restarts):
        rewind = begin(bench, service, "apart")
        with suppress(RuntimeError), workflow("good", agent="good"):
            bench.overwrite("bob", 7)
            raise RuntimeError
        _, to_check = finish(bench, service, rewind, restarts=restarts)
        assert bench.records["bob"] == 1
        assert "rollback of good" in to_check["apart"]

    def test_a_write_after_the_undo_is_no_conflict(self, bench, service, restarts):
        rewind = begin(bench, service, "apart")
        bench.pipeline.work(1)
        bench.run("good", (bench.overwrite, "bob", 7), agent="good")
        rewind, _ = finish(bench, service, rewind, restarts=restarts)
        assert (rewind.states, bench.records["bob"]) == ({"undone": 1}, 7)


@pytest.mark.usefixtures("writers")
@pytest.mark.parametrize(("order", "value", "status"), [("old new", 1, "needs-check"), ("new old", 0, "undone")])
def test_members_that_were_rolled_back_by_hand_are_checked_too(bench, service, order, value, status):
    preview = bench.preview(service, ids=("old", "new"))
    for name in order.split():
        request_rollback(bench, service, name)
        bench.pipeline.work(1)
    assert (bench.rewind(service, preview).states, bench.records["ada"]) == ({status: 2}, value)

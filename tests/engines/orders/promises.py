"""The cases that Restate and DBOS share. A test module subclasses `Promises` and provides the `engine` fixture."""

import pytest
from tests.engines.orders.harness import eventually


class Promises:
    def test_a_completed_workflow_succeeds(self, engine, order):
        run = engine.start(order, "reserve:a", "async:b", "hold:c", "pack:d")
        eventually(lambda: engine.phase(run), "SUCCEEDED")
        assert order.releases() == [("a", 0), ("b", 0), ("c", 0), ("d", 0)]

    def test_a_failed_workflow_is_rolled_back(self, engine, order):
        run = engine.start(order, "reserve:a", "async:b", "hold:c", "pack:d", "fail")
        eventually(lambda: engine.phase(run), "COMPENSATED")
        assert order.releases() == [("a", 1), ("b", 1), ("c", 1), ("d", 1)]

    def test_equal_steps_are_not_mistaken_for_a_retry(self, engine, order):
        engine.start(order, "reserve:a", "reserve:a", "pack:b", "pack:b", "fail")
        eventually(order.releases, [("a", 1), ("a", 1), ("b", 1), ("b", 1)])

    @pytest.mark.parametrize("verb", ["reserve", "async"])
    def test_a_retried_step_keeps_its_key_and_is_undone_once(self, engine, order, verb):
        run = engine.start(order, f"{verb}:flaky", "fail")
        eventually(lambda: engine.phase(run), "COMPENSATED")
        first, second = order.keys("flaky")
        assert first == second
        assert order.releases() == [("flaky", 1)]

    @pytest.mark.parametrize(("verb", "end", "releases"), [("reserve", "reserve:b", 0), ("pack", "fail", 1)])
    def test_a_step_that_is_killed_is_repeated_with_its_key(self, engine, order, verb, end, releases):
        run = engine.start(order, "reserve:a", f"{verb}:crash", end)
        engine.restart_after_crash()
        eventually(lambda: engine.phase(run), "COMPENSATED" if releases else "SUCCEEDED")
        first, second = order.keys("crash")
        assert first == second
        assert len(order.keys("a")) == 1
        assert order.releases()[:2] == [("a", releases), ("crash", releases)]

    def test_a_result_that_never_reached_the_engine_is_not_produced_again(self, engine, order):
        run = engine.start(order, "reserve:unstored", "reserve:b")
        engine.restart_after_crash()
        eventually(lambda: engine.phase(run), "SUCCEEDED")
        assert order.requests() == ["unstored", "b"]
        assert order.releases() == [("unstored", 0), ("b", 0)]

    def test_an_outage_longer_than_the_lease_rolls_nothing_back(self, engine, order):
        run = engine.start(order, "reserve:a", "wait", "reserve:b")
        eventually(order.is_waiting)
        engine.app.kill()
        eventually(lambda: engine.incidents(run), ["agent_silent"])
        engine.start_app()
        engine.wake(order)
        eventually(lambda: engine.phase(run), "SUCCEEDED")
        assert order.requests() == ["a", "b"]
        assert order.releases() == [("a", 0), ("b", 0)]

    def test_the_watcher_renews_the_lease_during_a_long_sleep(self, engine, order):
        run = engine.start(order, "reserve:a", "sleep", "reserve:b")
        eventually(lambda: engine.phase(run), "SUCCEEDED")
        assert order.releases() == [("a", 0), ("b", 0)]
        assert engine.incidents(run) == []

    def test_a_cancelled_workflow_is_rolled_back(self, engine, order):
        run = engine.start(order, "reserve:a", "wait", "reserve:b")
        eventually(order.is_waiting)
        engine.cancel(run)
        eventually(lambda: engine.phase(run), "COMPENSATED")
        assert order.releases() == [("a", 1)]

    def test_a_step_that_the_workflow_gave_up_is_undone_alone(self, engine, order):
        run = engine.start(order, "reserve:a", "try:mute", "reserve:b")
        eventually(lambda: engine.phase(run), "SUCCEEDED")
        assert order.releases() == [("a", 0), ("mute", 1), ("b", 0)]

    def test_children_are_undone_with_their_parent(self, engine, order):
        engine.start(order, ["reserve:a", ["reserve:b"]], "reserve:c", "fail")
        eventually(order.releases, [("a", 1), ("b", 1), ("c", 1)])

    def test_a_detached_child_outlives_a_parent_that_succeeded(self, engine, order):
        run = engine.start(order, "reserve:a", ["detached", "reserve:b", "wait", "reserve:c", "fail"])
        eventually(lambda: engine.phase(run), "SUCCEEDED")
        eventually(order.is_waiting)
        engine.wake(order)
        eventually(order.releases, [("a", 0), ("b", 1), ("c", 1)])

    def test_shared_work_stays_if_its_second_caller_has_succeeded(self, engine, order):
        first = engine.start(order, "reserve:a", ["shared", "reserve:b"], "wait", "fail")
        eventually(order.is_waiting)
        second = engine.start(order, ["shared", "reserve:b"], "reserve:c")
        eventually(lambda: engine.phase(second), "SUCCEEDED")
        engine.wake(order)
        eventually(lambda: engine.phase(first), "COMPENSATED")
        assert order.releases() == [("a", 1), ("b", 0), ("c", 0)]

    def test_shared_work_is_undone_once_its_last_caller_has_failed(self, engine, order):
        first = engine.start(order, ["shared", "reserve:a"], "wait")
        eventually(order.is_waiting)
        second = engine.start(order, ["shared", "reserve:a"], "reserve:b", "wait")
        eventually(order.requests, ["a", "b"])
        engine.cancel(first)
        eventually(lambda: engine.phase(first), "COMPENSATED")
        assert order.releases() == [("a", 0), ("b", 0)]
        engine.cancel(second)
        eventually(order.releases, [("a", 1), ("b", 1)])

    def test_shared_work_of_one_caller_is_undone_with_it_and_a_later_caller_fails(self, engine, order):
        first = engine.start(order, ["shared", "reserve:a"], "fail")
        eventually(lambda: engine.phase(first), "COMPENSATED")
        assert order.releases() == [("a", 1)]
        later = engine.start(order, ["shared", "reserve:a"])
        eventually(lambda: "has been rolled back" in engine.failure(later))
        assert order.requests() == ["a"]

    def test_an_operators_rollback_fails_the_workflow_at_its_next_step(self, engine, order):
        run = engine.start(order, "reserve:a", "wait", "reserve:b")
        eventually(order.is_waiting)
        engine.amends.command("workflows", "undo", engine.prefix + run, "--reason", "test", "--yes")
        eventually(order.releases, [("a", 1)])
        engine.wake(order)
        eventually(lambda: "rolled back" in engine.failure(run))
        assert order.requests() == ["a"]

    def test_a_workflow_that_the_engine_no_longer_knows_is_left_to_an_operator(self, engine, order):
        run = engine.start(order, "reserve:a", "wait")
        eventually(order.is_waiting)
        engine.app.kill()
        engine.forget(run)
        engine.start_app()
        # A later rollback shows that the watcher has been over all workflows.
        later = engine.start(order, "reserve:b", "fail")
        eventually(lambda: engine.phase(later), "COMPENSATED")
        eventually(lambda: engine.incidents(run), ["agent_silent"])
        assert engine.phase(run) == "RUNNING"
        assert order.releases() == [("a", 0), ("b", 1)]

    @pytest.mark.parametrize("mode", ["observe", "off"])
    def test_other_modes_run_every_step_and_undo_nothing(self, engine, order, mode):
        engine.app.kill()
        engine.start_app(AMENDS_MODE=mode)
        try:
            run = engine.start(order, "reserve:a", "async:b", ["pack:c"], "fail")
            eventually(lambda: "out of stock" in engine.failure(run))
            eventually(lambda: engine.phase(run) not in (None, "RUNNING", "COMPENSATING"), mode == "observe")
        finally:
            engine.app.kill()
        assert order.releases() == [("a", 0), ("b", 0), ("c", 0)]

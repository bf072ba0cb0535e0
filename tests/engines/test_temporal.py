"""Temporal's server, Kafka, and workers in processes of their own, judged by the warehouse's records."""

import asyncio
import json
import signal
from contextlib import closing, contextmanager
from datetime import timedelta

import pytest
from temporalio.api.common.v1 import WorkflowExecution
from temporalio.api.workflowservice.v1 import ResetWorkflowExecutionRequest
from temporalio.client import Client, WorkflowFailureError
from temporalio.common import RetryPolicy
from tests.engines.orders import warehouse
from tests.engines.orders.harness import DEADLINE_S, eventually

from amends.producers import look_up

pytestmark = pytest.mark.sampled

PROGRAM = "import asyncio; from tests.engines.orders.temporal_app import main; asyncio.run(main())"


class Temporal:
    """A synchronous client, and the module's worker."""

    def __init__(self, amends, server, loop):
        self.amends, self.server, self.loop = amends, server, loop
        self.client = self.wait(Client.connect(server.address))
        self.worker = self.spawn()

    def wait(self, awaitable):
        return self.loop.run_until_complete(asyncio.wait_for(awaitable, DEADLINE_S))

    def spawn(self, *arguments):
        return self.amends.spawn("temporal", "-c", PROGRAM, *arguments, TEMPORAL_ADDRESS=self.server.address)

    @contextmanager
    def also(self, *arguments):
        process = self.spawn(*arguments)
        try:
            yield process
        finally:
            process.kill()

    def start(self, order, *plan, id=None, **options):
        started = self.client.start_workflow(
            "Order", args=[order.id, plan], id=id or order.id, task_queue="orders", **options
        )
        return self.wait(started)

    def amends_id(self, handle):
        return f"temporal/default/{handle.id if len(handle.id) < 400 else ''}/{handle.first_execution_run_id}"

    def expect(self, handle, phase):
        eventually(lambda: getattr(look_up(self.amends_id(handle), runtime=self.amends.runtime), "phase", ""), phase)

    def incidents(self, handle):
        listed = self.amends.command("incidents", "list", "--all", "--json", "--workflow", self.amends_id(handle))
        return {incident["kind"] for incident in json.loads(listed)}

    def error(self, handle):
        with pytest.raises(WorkflowFailureError) as raised:
            self.wait(handle.result())
        return raised.value.cause.cause

    def reset(self, handle, completed_task):
        """Resets a workflow to the end of one of its workflow tasks, counted from 0."""
        events = self.wait(handle.fetch_history()).events
        ends = [event.event_id for event in events if event.HasField("workflow_task_completed_event_attributes")]
        request = ResetWorkflowExecutionRequest(
            namespace="default",
            workflow_execution=WorkflowExecution(workflow_id=handle.id, run_id=handle.first_execution_run_id),
            workflow_task_finish_event_id=ends[completed_task],
            request_id=handle.id,
        )
        self.wait(self.client.workflow_service.reset_workflow_execution(request))
        return self.client.get_workflow_handle(handle.id)


@pytest.fixture(scope="module")
def shared_temporal(amends, temporal_server):
    with closing(asyncio.new_event_loop()) as loop:
        temporal = Temporal(amends, temporal_server, loop)
        yield temporal
        temporal.worker.kill()


@pytest.fixture
def temporal(shared_temporal):
    if not shared_temporal.worker.alive:
        shared_temporal.worker = shared_temporal.spawn()
    return shared_temporal


@pytest.mark.parametrize("kind", ["reserve", "async", "local", "named", "typed", "pack"])
def test_a_retry_sends_the_same_key_and_an_equal_activity_another(temporal, order, kind):
    handle = temporal.start(order, f"{kind}:flaky", f"{kind}:flaky", "fail")
    temporal.expect(handle, "COMPENSATED")
    first, retry, second = order.keys("flaky")
    assert first == retry != second
    assert order.releases() == [("flaky", 1), ("flaky", 1)]


def test_a_completed_workflow_keeps_its_effects_but_not_one_whose_failure_it_caught(temporal, order):
    handle = temporal.start(order, "reserve:cup", "try:mute", "local:pot", "pack:lid")
    temporal.expect(handle, "SUCCEEDED")
    assert order.releases() == [("cup", 0), ("mute", 1), ("pot", 0), ("lid", 0)]
    assert temporal.incidents(handle) <= {"agent_silent"}


def test_an_activity_that_succeeds_after_its_caught_timeout_is_undone(temporal, order):
    handle = temporal.start(order, "impatient:late", "reserve:cup", "wait")
    eventually(order.requests, ["cup"])
    warehouse.mark(order.id, "go")
    eventually(order.requests, ["cup", "late"])
    temporal.wait(handle.signal("go_on"))
    temporal.expect(handle, "SUCCEEDED")
    assert order.releases() == [("cup", 0), ("late", 1)]


@pytest.mark.parametrize("kind", ["reserve", "local"])
@pytest.mark.parametrize(("item", "requests"), [("crash", 2), ("unstored", 1)])
def test_a_worker_killed_inside_an_activity_repeats_no_effect(temporal, order, kind, item, requests):
    handle = temporal.start(order, f"{kind}:cup", f"{kind}:{item}", task_timeout=timedelta(seconds=5))
    eventually(lambda: temporal.worker.exit_code, -signal.SIGKILL)
    temporal.worker = temporal.spawn()
    results = temporal.wait(handle.result())
    temporal.expect(handle, "SUCCEEDED")
    assert order.keys("cup") == [results[0]["id"]]
    assert order.keys(item) == [results[1]["id"]] * requests
    assert order.releases() == [("cup", 0), (item, 0)]


@pytest.mark.parametrize("ending", ["cancel", "terminate"])
def test_a_workflow_that_is_stopped_is_rolled_back(temporal, order, ending):
    handle = temporal.start(order, "reserve:cup", "async:pot", "wait")
    eventually(order.requests, ["cup", "pot"])
    temporal.wait(getattr(handle, ending)())
    temporal.expect(handle, "COMPENSATED")
    assert order.releases() == [("cup", 1), ("pot", 1)]


def test_a_workflow_that_times_out_is_rolled_back(temporal, order):
    temporal.wait(temporal.start(order).result())  # the worker is up
    handle = temporal.start(order, "reserve:cup", "wait", execution_timeout=timedelta(seconds=12))
    temporal.expect(handle, "COMPENSATED")
    assert order.releases() == [("cup", 1)]


def test_an_activity_that_outlasts_the_termination_is_undone_when_it_ends(temporal, order):
    handle = temporal.start(order, "slow:cup")
    eventually(order.is_waiting)
    temporal.wait(handle.terminate())
    temporal.expect(handle, "TURNED")
    warehouse.mark(order.id, "go")
    temporal.expect(handle, "COMPENSATED")
    assert order.releases() == [("cup", 1)]


def test_a_long_timer_is_renewed_by_the_watcher(temporal, order):
    handle = temporal.start(order, "reserve:cup", "sleep", "reserve:pot")
    temporal.expect(handle, "SUCCEEDED")
    assert order.releases() == [("cup", 0), ("pot", 0)]
    assert temporal.incidents(handle) == set()


def test_with_every_worker_and_watcher_down_nothing_is_undone(temporal, order):
    handle = temporal.start(order, "reserve:cup", "wait", "reserve:pot")
    eventually(lambda: len(temporal.wait(handle.fetch_history()).events) >= 10)
    temporal.worker.kill()
    eventually(lambda: temporal.incidents(handle), {"agent_silent"})
    with temporal.also("unwatched"):
        temporal.wait(handle.signal("go_on"))
        temporal.wait(handle.result())
    with temporal.also("watch"), temporal.also("watch"):
        temporal.expect(handle, "SUCCEEDED")
    assert order.releases() == [("cup", 0), ("pot", 0)]


@pytest.mark.exhaustive
def test_an_unreachable_temporal_undoes_nothing(temporal, order):
    handle = temporal.start(order, "reserve:cup", "wait", "reserve:pot")
    eventually(lambda: len(temporal.wait(handle.fetch_history()).events) >= 10)
    temporal.server.kill()
    try:
        eventually(lambda: temporal.incidents(handle), {"agent_silent"})
    finally:
        temporal.server.start()
    temporal.client = temporal.wait(Client.connect(temporal.server.address))
    temporal.wait(temporal.client.get_workflow_handle(handle.id).signal("go_on"))
    temporal.expect(handle, "SUCCEEDED")
    assert order.releases() == [("cup", 0), ("pot", 0)]


def test_equal_activities_on_two_workers_are_separate_steps(temporal, order):
    with temporal.also():
        handle = temporal.start(order, "together:6", "fail")
        temporal.expect(handle, "COMPENSATED")
    assert len(warehouse.query("select 1 from marks where order_id = ?", order.id)) == 2
    assert order.releases() == [("same", 1)] * 6


def test_an_activity_after_an_operators_rollback_fails_without_retries(temporal, order):
    handle = temporal.start(order, "reserve:cup", "wait", "reserve:pot")
    eventually(order.requests, ["cup"])
    temporal.amends.command("workflows", "undo", temporal.amends_id(handle), "--reason", "a test", "--yes")
    temporal.expect(handle, "COMPENSATED")
    temporal.wait(handle.signal("go_on"))
    error = temporal.error(handle)
    assert (error.type, error.non_retryable) == ("WorkflowTurned", True)
    assert order.releases() == [("cup", 1)]


@pytest.mark.parametrize(("last", "phase", "releases"), [("fail", "COMPENSATED", 1), ("reserve:cup", "SUCCEEDED", 0)])
def test_runs_that_continue_as_new_are_one_workflow(temporal, order, last, phase, releases):
    handle = temporal.start(order, "reserve:cup", "continue", "reserve:cup", "continue", last)
    temporal.expect(handle, phase)
    assert order.releases() == [("cup", releases)] * (3 - releases)


def test_a_retry_of_the_workflow_starts_over(temporal, order):
    plan = "reserve:cup", "fail_once", "continue", "reserve:pot"
    handle = temporal.start(order, *plan, retry_policy=RetryPolicy(maximum_attempts=2))
    temporal.wait(handle.result())
    temporal.expect(handle, "COMPENSATED")
    assert order.releases() == [("cup", 1), ("cup", 0), ("pot", 0)]


def test_each_cron_run_is_a_workflow_of_its_own(temporal, order):
    handle = temporal.start(order, "reserve:cup", "wait", cron_schedule="@every 1s")
    eventually(order.requests, ["cup"])
    temporal.wait(handle.signal("go_on"))
    eventually(order.requests, ["cup", "cup"])
    temporal.wait(temporal.client.get_workflow_handle(handle.id).terminate())
    temporal.expect(handle, "SUCCEEDED")
    eventually(order.releases, [("cup", 0), ("cup", 1)])


def test_a_retry_cannot_build_on_runs_that_are_rolled_back(temporal, order):
    plan = "reserve:cup", "continue", "fail_once", "reserve:pot"
    handle = temporal.start(order, *plan, retry_policy=RetryPolicy(maximum_attempts=3))
    assert temporal.error(handle).type == "WorkflowTurned"
    temporal.expect(handle, "COMPENSATED")
    assert order.releases() == [("cup", 1)]


def test_a_reset_of_a_running_workflow_reuses_its_steps(temporal, order):
    handle = temporal.start(order, "reserve:cup", "reserve:pot", "wait", "reserve:lid")
    eventually(lambda: len(temporal.wait(handle.fetch_history()).events) >= 16)
    temporal.wait(temporal.reset(handle, 1).signal("go_on"))
    temporal.expect(handle, "SUCCEEDED")
    assert order.requests() == ["cup", "pot", "lid"]
    assert order.releases() == [("cup", 0), ("pot", 0), ("lid", 0)]


def test_a_reset_after_the_rollback_is_refused(temporal, order):
    handle = temporal.start(order, "reserve:cup", "reserve:pot", "fail")
    temporal.expect(handle, "COMPENSATED")
    assert temporal.error(temporal.reset(handle, 1)).type == "WorkflowTurned"
    assert order.requests() == ["cup", "pot"]


@pytest.mark.parametrize("padding", [0, 600], ids=["short id", "long id"])
def test_a_reused_workflow_id_is_another_workflow_even_if_no_watcher_saw_the_first_end(temporal, order, padding):
    temporal.worker.kill()
    id = f"{order.id}/é" + "x" * padding
    with temporal.also("unwatched"):
        failed = temporal.start(order, "reserve:cup", "continue", "fail", id=id)
        temporal.error(failed)
        completed = temporal.start(order, "reserve:cup", id=id)
        temporal.wait(completed.result())
    with temporal.also("watch"):
        temporal.expect(failed, "COMPENSATED")
        temporal.expect(completed, "SUCCEEDED")
    assert order.releases() == [("cup", 1), ("cup", 0)]


def test_children_are_undone_with_their_parent_unless_they_are_abandoned(temporal, order):
    children = [["reserve:grandchild"], "reserve:child"], ["reserve:failed", "fail"], ["detached", "reserve:abandoned"]
    handle = temporal.start(order, *children, "wait", "fail")
    eventually(order.releases, [("grandchild", 0), ("child", 0), ("failed", 1), ("abandoned", 0)])
    temporal.wait(handle.signal("go_on"))
    temporal.expect(handle, "COMPENSATED")
    assert order.releases() == [("grandchild", 1), ("child", 1), ("failed", 1), ("abandoned", 0)]

"""A real Celery worker on Redis, in a thread, with real rollbacks in a sandbox."""

import contextlib
import logging

import pytest
from celery import chain, chord, group, signals, states
from celery.contrib.testing.worker import start_worker
from tests.services.celery_app import MAY_PAY, SENT, STARTED, WAIT_S, keep_message, make_app, run, task
from tests.support.service_world import TRACE, WORLD, charge, close_redis_connections

from amends.local.servers.readiness import wait_for
from amends.producers import ProducerSettings, workflow
from amends.testing import Sandbox
from amends.tools import compensable
from amends.tools.errors import Rejected, WorkflowTurned


def keep_logging_as_it_is(**_):
    pass


@pytest.fixture(scope="module")
def app(redis_url):
    signals.before_task_publish.connect(keep_message)
    signals.setup_logging.connect(keep_logging_as_it_is)
    with make_app(redis_url, root=True) as made, start_worker(made, perform_ping_check=False, shutdown_timeout=WAIT_S):
        yield made
    logging.captureWarnings(False)
    close_redis_connections()


@pytest.fixture
def box():
    WORLD.clear()
    STARTED.clear()
    with Sandbox() as sandbox:
        yield sandbox


def wait(app, task_id):
    """Return a task's result, bypassing the cache, because a task id can have a second result."""

    def read():
        return app.backend.get_task_meta(task_id, cache=False)

    assert wait_for(lambda: read()["status"] in states.READY_STATES, alive=lambda: True, deadline_ms=WAIT_S * 1000)
    if isinstance(result := read()["result"], Exception):
        raise result
    return result


def queue_without_worker(app, signature):
    """Send a task to a queue that no worker reads, and return a function that delivers it and returns its result."""
    signature.apply_async(queue=f"{app.main}-parked")
    body, headers = SENT[-1]

    def deliver(**changes):
        app.backend.forget(headers["id"])
        with app.producer_or_acquire() as producer:
            producer.publish(body, routing_key=app.main, headers={**headers, **changes}, correlation_id=headers["id"])
        return wait(app, headers["id"])

    return deliver


def test_equal_tasks_are_two_children_that_are_undone_with_their_caller(box, app):
    with box.failing_workflow():
        assert [run(task(app, "pay", "a")) for _ in range(2)] == ["a", "a"]
    assert WORLD == ["+a", "+a", "-a", "-a"]


def test_a_retry_resumes_the_child_and_keeps_the_trace(box, app):
    with box.failing_workflow(traceparent=TRACE):
        assert run(task(app, "flaky", "a"))[:35] == TRACE[:35]
        assert WORLD == ["+a"]
    assert (WORLD, box.incidents()) == (["+a", "-a"], [])


def test_an_exception_undoes_only_the_child(box, app):
    with workflow("order"):
        charge("own")
        with pytest.raises(ValueError, match="broken"):
            run(task(app, "broken", "a"))
    box.settle()
    assert WORLD == ["+own", "+a", "-a"]


def test_a_redelivery_repeats_nothing_even_after_the_child_was_evicted(box, app):
    with workflow("order"):
        deliver = queue_without_worker(app, task(app, "pay", "a"))
    assert [deliver(), deliver()] == ["a", "a"]
    box.advance("3h")
    assert deliver() == "a"
    assert (WORLD, box.incidents()) == (["+a"], [])


@pytest.mark.parametrize("waited", ["1s", "3h"])
def test_a_task_that_starts_after_the_rollback_is_refused(box, app, waited):
    with box.failing_workflow():
        deliver = queue_without_worker(app, task(app, "pay", "a"))
    box.advance(waited)
    with pytest.raises(WorkflowTurned):
        deliver()
    assert STARTED == []


@pytest.mark.parametrize("waited", ["1s", "3h"])
def test_a_task_that_starts_after_the_success_runs_and_can_still_be_undone(box, app, waited):
    with workflow("order"):
        deliver = queue_without_worker(app, task(app, "pay", "a"))
    box.advance(waited)
    assert deliver() == "a"
    assert (box.phase("order"), box.incidents()) == ("SUCCEEDED", [])
    box.roll_back("order")
    assert WORLD == ["+a", "-a"]


@pytest.mark.parametrize("is_overtaken", [True, False])
def test_a_task_that_its_callers_undo_overtakes_opens_an_incident(box, app, is_overtaken):
    @compensable(f"caller.order_{is_overtaken}")
    def order() -> str:
        return app.tasks["slow"].delay("a").id

    order.undo()(lambda: WORLD.append("caller undoes"))
    MAY_PAY.clear()
    with box.failing_workflow():
        result = app.AsyncResult(order())
        assert wait_for(lambda: STARTED, alive=lambda: True, deadline_ms=WAIT_S * 1000)
        if not is_overtaken:
            MAY_PAY.set()
            assert wait_for(result.ready, alive=lambda: True, deadline_ms=WAIT_S * 1000)
    MAY_PAY.set()
    assert wait_for(result.ready, alive=lambda: True, deadline_ms=WAIT_S * 1000)
    box.settle()
    assert (WORLD, result.failed()) == (
        ["caller undoes", "+a"] if is_overtaken else ["+a", "caller undoes"],
        is_overtaken,
    )
    assert [incident.kind for incident in box.incidents()][:1] == (["agent_failed"] if is_overtaken else [])


def test_an_expired_or_foreign_reference_fails_the_task(box, app):
    with workflow("order"):
        deliver = queue_without_worker(app, task(app, "pay", "a"))
    for header in ["a.b", ["x"], None]:
        with pytest.raises(Rejected, match="workflow reference"):
            deliver(**{"amends-workflow": header})
    box.advance("25h")
    with pytest.raises(Rejected, match="expired"):
        deliver()
    assert STARTED == []


def test_a_task_waits_for_the_ledger_instead_of_failing(box, app):
    with workflow("order"):
        deliver = queue_without_worker(app, task(app, "pay", "a"))
    with contextlib.ExitStack() as outage:
        outage.enter_context(box.ledger_down())

        def end_outage(request, **_):
            STARTED.append(f"postponed after {request.retries} retries")
            outage.close()

        signals.task_retry.connect(end_outage)
        assert deliver() == "a"
        signals.task_retry.disconnect(end_outage)
    assert STARTED == ["postponed after 0 retries", "a"]


CANVASES = {
    "chain": (lambda app: chain(task(app, "pay", "a"), task(app, "pay"), task(app, "pay")), ["a", "a", "a"]),
    "group": (lambda app: group([task(app, "pay", "a"), task(app, "pay", "a")], app=app), ["a", "a"]),
    "chord": (
        lambda app: chord([task(app, "pay", "a"), task(app, "pay", "b")], task(app, "join"), app=app),
        ["a", "b", "ab"],
    ),
}


@pytest.mark.parametrize("kind", CANVASES)
def test_every_task_of_a_canvas_runs_once_although_its_caller_is_resumed(box, app, kind):
    build, effects = CANVASES[kind]
    with workflow("order") as wf:
        run(build(app))
        wf.leave_open("1h")
    with box.failing_workflow("order", on_existing="resume"):
        run(build(app))
        assert sorted(WORLD) == sorted(f"+{each}" for each in effects)
        run(build(app))
    assert sorted(WORLD) == sorted(sign + each for each in effects * 2 for sign in "+-")


def test_a_task_that_a_task_sends_is_undone_too(box, app):
    with box.failing_workflow():
        wait(app, run(task(app, "spawn", "a")))
    assert WORLD == ["+a", "+a'", "-a'", "-a"]


def test_an_eager_task_is_part_of_the_callers_workflow(box, app):
    with box.failing_workflow():
        task(app, "pay", "a").apply()
    assert (WORLD, box.workflows()) == (["+a", "-a"], ["test"])


def test_a_task_without_a_reference_is_a_root_and_the_parent_of_its_chain(box, app):
    run(task(app, "flaky", "a"))
    run(chain(task(app, "pay", "b"), task(app, "pay")))
    assert WORLD == ["+a", "+b", "+b"]
    box.roll_back(box.workflows()[1])
    assert WORLD[3:] == ["-b", "-b"]


@pytest.mark.parametrize("mode", ["observe", "off"])
def test_observe_and_off_mode_undo_nothing(app, mode, monkeypatch):
    WORLD.clear()
    monkeypatch.setenv("AMENDS_MODE", mode)
    with Sandbox(settings=ProducerSettings(mode=mode)) as box:
        with box.failing_workflow():
            assert run(task(app, "pay", "a")) == "a"
        assert len(box.workflows()) == (2 if mode == "observe" else 0)
    assert WORLD == ["+a"]

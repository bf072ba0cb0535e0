"""A real Celery worker with two threads, which receives one task twice at once."""

import logging
import threading
import uuid

import pytest
from celery import Celery, signals, states
from celery.contrib.testing.worker import start_worker
from tests.support.service_world import SECRET, WORLD, close_redis_connections

from amends.integrations.celery import propagate
from amends.local.servers.readiness import wait_for
from amends.producers import workflow
from amends.testing import Sandbox
from amends.tools import compensable

WAIT_S = 60
MAY_END = threading.Event()
SENT: list[tuple] = []
ENDS: list[str] = []


@compensable("till.charge_slowly")
def charge_slowly(what: str) -> str:
    WORLD.append(f"+{what}")
    assert MAY_END.wait(WAIT_S)
    return what


@charge_slowly.undo(arguments={"what": "output"})
def refund(what: str) -> None:
    WORLD.append(f"-{what}")


def keep_message(body, headers, **_):
    SENT.append((body, dict(headers)))


def end_original_after_duplicate(state, **_):
    ENDS.append(state)
    MAY_END.set()


def keep_logging_as_it_is(**_):
    pass


@pytest.fixture
def app(redis_url):
    handlers = {
        signals.before_task_publish: keep_message,
        signals.task_postrun: end_original_after_duplicate,
        signals.setup_logging: keep_logging_as_it_is,
    }
    for signal, handler in handlers.items():
        signal.connect(handler)
    with Celery(uuid.uuid4().hex, broker=redis_url, backend="cache+memory://", set_as_current=False) as made:
        made.conf.update(task_default_queue=made.main, worker_hijack_root_logger=False)
        propagate(made, secrets=SECRET)

        @made.task(name="pay", shared=False)
        def pay(what):
            return charge_slowly(what)

        with start_worker(made, pool="threads", concurrency=2, perform_ping_check=False, shutdown_timeout=WAIT_S):
            # A starting worker creates loggers, and pytest iterates over those as the test begins.
            made.tasks["celery.accumulate"].delay()
            assert MAY_END.wait(WAIT_S)
            MAY_END.clear()
            ENDS.clear()
            yield made
    for signal, handler in handlers.items():
        signal.disconnect(handler)
    logging.captureWarnings(False)
    close_redis_connections()


def test_a_delivery_that_overlaps_the_original_is_postponed_and_fails_nothing(app):
    WORLD.clear()
    with Sandbox() as box:
        with workflow("order"):
            app.tasks["pay"].delay("a")
        assert wait_for(lambda: WORLD, alive=lambda: True, deadline_ms=WAIT_S * 1000)
        body, headers = SENT[-1]
        with app.producer_or_acquire() as producer:
            producer.publish(body, routing_key=app.main, headers=headers, correlation_id=headers["id"])
        assert wait_for(lambda: ENDS.count(states.SUCCESS) == 2, alive=lambda: True, deadline_ms=WAIT_S * 1000)
        box.advance("1h")
        # The duplicate is postponed again if it returns before the original has ended.
        assert (ENDS[0], set(ENDS), ENDS.count(states.SUCCESS)) == (states.RETRY, {states.RETRY, states.SUCCESS}, 2)
        assert (WORLD, box.incidents()) == (["+a"], [])

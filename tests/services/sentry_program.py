"""Runs Celery tasks beside the real Sentry SDK, which patches the whole process. Arguments: the order, Redis, a DSN."""

import json
import sys
from contextlib import suppress
from contextvars import Context

import sentry_sdk
from celery import chain, signals
from celery.app import trace
from celery.contrib.testing.worker import start_worker
from celery.worker.consumer import consumer
from tests.services.celery_app import SENT, WAIT_S, keep_message, make_app, run, task
from tests.support.service_world import TRACE, WORLD

from amends.schemas.facts import StepEvent
from amends.testing import Sandbox

order, redis_url, dsn = sys.argv[1:]
reports = []


def keep_report(event, _):
    reports.append(json.dumps(event))
    return event


if order == "before":
    sentry_sdk.init(dsn=dsn, before_send=keep_report)
app = make_app(redis_url)
if order == "after":
    sentry_sdk.init(dsn=dsn, before_send=keep_report)
consumer.build_tracer = trace.build_tracer  # the test worker has imported it before Sentry wrapped it
signals.before_task_publish.connect(keep_message)


@app.task(name="forward", bind=True)
def forward(self):
    """Send a task outside the workflow, with the headers of this one."""
    return Context().run(app.tasks["plain"].apply_async, headers=self.request.headers).id


@app.task(name="plain")
def plain():
    return "ran"


with Sandbox() as box, start_worker(app, perform_ping_check=False, shutdown_timeout=WAIT_S):
    with box.failing_workflow(traceparent=TRACE):
        run(task(app, "pay", "a"))
        app.send_task("pay", ["b"]).get(WAIT_S, interval=0.02, disable_sync_subtasks=False)
        run(task(app, "flaky", "c"))
        run(chain(task(app, "pay", "d"), task(app, "join")))
        with suppress(ValueError):
            run(task(app, "broken", "e"))
        forwarded = app.AsyncResult(run(task(app, "forward")))
        assert forwarded.get(WAIT_S, interval=0.02, disable_sync_subtasks=False) == "ran"
    assert sorted(WORLD) == [sign + each for sign in "+-" for each in "abcdde"], WORLD
    assert not box.incidents()
    assert {each.traceparent[:35] for each in box.events() if isinstance(each, StepEvent)} == {TRACE[:35]}
assert all("sentry-trace" in headers for _, headers in SENT), "a message lacks Sentry's own trace"
assert any("amends-workflow" in report for report in reports), "no report has the task's variables"
signatures = [headers["amends-workflow"].partition(".")[2] for _, headers in SENT if "amends-workflow" in headers]
assert not any(each in report for each in signatures for report in reports), "a report has a signed reference"
sentry_sdk.flush(WAIT_S)

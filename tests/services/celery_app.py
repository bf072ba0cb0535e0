"""A Celery application whose tasks charge, for the tests with a real worker."""

import threading
import uuid

from celery import Celery
from tests.support.service_world import SECRET, charge

from amends.integrations.celery import propagate

STARTED: list[str] = []
SENT: list[tuple] = []
MAY_PAY = threading.Event()
WAIT_S = 60


def make_app(redis_url, **options):
    app = Celery(uuid.uuid4().hex, broker=redis_url, backend="cache+memory://", set_as_current=False)
    app.conf.update(task_default_queue=app.main, worker_hijack_root_logger=False, task_acks_late=True)
    propagate(app, secrets=SECRET, **options)

    @app.task(name="pay", shared=False)
    def pay(what):
        STARTED.append(what)
        return charge(what)

    @app.task(name="flaky", bind=True, shared=False, autoretry_for=(ConnectionError,), default_retry_delay=0.01)
    def flaky(self, what):
        charge(what)
        if self.request.retries == 0:
            raise self.retry(countdown=0)
        if self.request.retries == 1:
            raise ConnectionError
        return (self.request.headers or {}).get("traceparent")

    @app.task(name="broken", shared=False)
    def broken(what):
        charge(what)
        raise ValueError("broken")

    @app.task(name="slow", shared=False)
    def slow(what):
        STARTED.append(what)
        MAY_PAY.wait(WAIT_S)
        return charge(what)

    @app.task(name="join", shared=False)
    def join(parts):
        return charge("".join(parts))

    @app.task(name="spawn", shared=False)
    def spawn(what):
        pay(what)
        return pay.delay(what + "'").id

    return app


def keep_message(body, headers, **_):
    SENT.append((body, dict(headers)))


def run(signature):
    return signature.delay().get(timeout=WAIT_S, interval=0.02, disable_sync_subtasks=False)


def task(app, name, *args):
    return app.tasks[name].s(*args)

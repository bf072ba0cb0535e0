"""The threads that a tool starts work as they do without amends, and are watched only while the tool runs."""

import gc
import sqlite3
import subprocess
import sys
from contextlib import closing
from queue import Queue
from threading import Thread

import pytest

from amends.producers import workflow
from amends.testing import Sandbox
from amends.tools import KEY, compensable

_WITH_SENTRY = """
import sys, threading, sentry_sdk
from amends import KEY, Sandbox, compensable, workflow

done = []

@compensable("mail.send")
def send(key: str = KEY):
    thread = threading.Thread(target=done.append, args=[key])
    thread.start()
    thread.join()

send.undo()(lambda key=KEY: None)
with Sandbox():
    for name in sys.argv[1:]:
        if name == "sentry":
            sentry_sdk.init(dsn=None, auto_enabling_integrations=False)
        with workflow(name, retry_within="30m"):
            send()
assert len(done) == len(sys.argv) - 1
"""

_WITH_DJANGO = """
import sys, threading, django
from django.conf import settings
from django.db import connections
from amends import KEY, Sandbox, compensable, workflow

settings.configure(DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": sys.argv[1]}})
django.setup()
used = []

@compensable("rows.read")
def read(key: str = KEY):
    connections["default"].ensure_connection()
    used.extend([threading.current_thread(), connections["default"]])

read.undo()(lambda key=KEY: None)
with Sandbox(), workflow("job", retry_within="30m"):
    read.options(timeout="1m")()
thread, connection = used
thread.join()
assert connection.connection is None
"""


@pytest.mark.parametrize("order", [["sentry"], ["amends", "sentry"]], ids=["sentry first", "amends first"])
def test_a_tools_thread_runs_under_sentry(order):
    subprocess.run([sys.executable, "-c", _WITH_SENTRY, *order], check=True, timeout=120)


@pytest.mark.filterwarnings("ignore::ResourceWarning")
def test_a_worker_that_a_tool_has_started_keeps_no_dropped_connection(tmp_path):
    path = tmp_path / "db"
    with closing(sqlite3.connect(path)) as db:
        db.execute("create table rows (id)")
    tasks = Queue()

    def serve():
        for task in iter(tasks.get, None):
            task()
            tasks.task_done()

    @compensable("client.start")
    def start(key: str = KEY) -> None:
        Thread(target=serve, daemon=True).start()

    start.undo()(lambda key=KEY: None)
    with Sandbox(), workflow("job", retry_within="30m"):
        start()
    tasks.put(lambda: sqlite3.connect(path).execute("insert into rows values (1)"))
    tasks.put(gc.collect)
    tasks.join()
    tasks.put(None)
    with closing(sqlite3.connect(path, timeout=0)) as db, db:
        assert db.execute("insert into rows values (2)").rowcount == 1


def test_a_thread_of_amends_closes_its_django_connection(tmp_path):
    subprocess.run([sys.executable, "-c", _WITH_DJANGO, tmp_path / "db"], check=True, timeout=120)

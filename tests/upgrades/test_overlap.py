"""Old and new servers overlap while the last release's agents run jobs, chats and Undo. The shop's books are the judge.

Old servers that exit are restarted at once, which is harsher than any supervisor.
"""

import itertools
import shutil
import sqlite3
import threading
import time
import uuid
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import httpx
import pytest
from tests.killing.runner import ENGINE, PATIENCE
from tests.support.kafka_helpers import eventually
from tests.upgrades import shop
from tests.upgrades.history import release
from tests.upgrades.previous import PreviousParts
from tests.upgrades.rolling import COMPENSATORS, NEW, OLD, PROCESSORS, STATE_UNREADABLE, RollingComponents, make_topics

from amends.kafka.settings import KafkaSettings
from amends.local.servers.readiness import answers
from amends.local.supervision.child_process import free_port
from amends.local.supervision.components import ManagedProcesses, environment
from amends.schemas.serialization.released_schemas import released_versions

pytestmark = [pytest.mark.kafka, pytest.mark.redis]

WITHIN_S = 180
LANES = ("shop",)
KEPT, REFUNDED = [100], [100, -100]
STORIES = [
    (("finish job", "finish job"), KEPT),
    (("interrupt job", "finish job"), KEPT),
    (("interrupt job", "give job up"), REFUNDED),
    (("interrupt turn", "finish turn"), KEPT),
    (("finish turn", "undo turn"), REFUNDED),
    (("pause workflow", "resume workflow"), KEPT),
]
"""Two deliveries for one item, and the payments that its customer must have afterwards."""
EARLY = "early"
"""A new agent that tries everything only once."""


class Shop:
    def __init__(self, folder, variables):
        self.books = folder / "books.db"
        self.expected = {}
        self.versions = {
            OLD: PreviousParts(release(released_versions()[-1], folder), variables, folder),
            NEW: ManagedProcesses(variables, folder),
        }
        self.servers = []
        self.lock = threading.Lock()
        self.is_over = threading.Event()
        shutil.copy(shop.__file__, folder)
        with closing(sqlite3.connect(self.books)) as db:
            db.executescript(shop.TABLES)
        make_topics(self.versions[OLD])

    def start_servers(self, version):
        parts = ManagedProcesses({}, self.books.parent)
        rolled = dict.fromkeys((PROCESSORS, COMPENSATORS), version)
        servers = RollingComponents(parts, print, "shop", LANES, 2, 1, versions=self.versions, rolled=rolled)
        servers.start()
        self.servers.append(servers)
        return servers

    def stop_servers(self, servers):
        with self.lock:
            self.servers.remove(servers)
        for process in servers.running():
            process.child.stop()

    def supervise(self):
        while not self.is_over.wait(0.2):
            with self.lock:
                for servers in self.servers:
                    servers.look()

    def do(self, worker, action, item):
        """Return the state and the errors of a delivery, once it has ended."""
        insert = "insert into work (worker, action, item) values (?, ?, ?) returning id"
        [(id,)] = shop.query(insert, worker, action, item, books=self.books)
        ended = "select state, errors from work where id = ? and took_s is not null"
        return eventually(lambda: shop.query(ended, id, books=self.books), WITHIN_S, interval_s=0.05)[0]

    def require(self, worker, action, item):
        state, errors = self.do(worker, action, item)
        assert state == "done", f"{action} for {item}: {errors}"

    def begin(self, worker, story):
        item = uuid.uuid4().hex
        (first, second), self.expected[item] = story
        self.require(worker, first, item)
        return second, item

    def serve_customers(self):
        for story in itertools.takewhile(lambda _: not self.is_over.is_set(), itertools.cycle(STORIES)):
            self.require(OLD, *self.begin(OLD, story))

    def await_customers(self, count):
        wanted = len(self.expected) + count
        eventually(lambda: len(self.expected) >= wanted, WITHIN_S)

    def read_payments(self):
        payments = {}
        for item, cents in shop.query("select item, cents from payments order by id", books=self.books):
            payments.setdefault(item, []).append(cents)
        return payments


@pytest.fixture
def running(kafka, own_redis, tmp_path, engine):
    prefix = f"amends-overlap-{uuid.uuid4().hex[:8]}"
    settings = KafkaSettings(
        bootstrap_servers=kafka.bootstrap_servers, topic_prefix=prefix, lanes=LANES, replication_factor=1
    )
    waits = {**PATIENCE, "AMENDS_PRODUCER__WRITE_WITHIN_MS": "60000"}
    made = Shop(tmp_path, {**environment(settings, own_redis.url), **waits, ENGINE: engine})
    yield made
    made.is_over.set()
    for parts in made.versions.values():
        parts.stop()


def start_gateway(parts):
    """Return a function that gives the status of the new gateway's readiness probe."""
    port = free_port()
    parts.amends("gateway", "gateway", f"--port={port}", environment={"AMENDS_GATEWAY__TOKEN": "t" * 32})
    eventually(lambda: answers(port), WITHIN_S, interval_s=0.1)
    return lambda: httpx.get(f"http://127.0.0.1:{port}/readyz", timeout=WITHIN_S, trust_env=False).status_code


@pytest.mark.parametrize(
    ("engine", "overlap_s"),
    [
        ("transactions", 0),
        pytest.param("transactions", 60, marks=pytest.mark.exhaustive),
        pytest.param("faust", 60, marks=pytest.mark.exhaustive),
    ],
)
def test_the_books_are_right_after_an_upgrade(running, engine, overlap_s):
    old_servers = running.start_servers(OLD)
    for worker, version, tries in ((OLD, OLD, 60), (NEW, NEW, 60), (EARLY, NEW, 1)):
        running.versions[version].python(f"worker-{worker}", "shop", worker, str(tries))
    left_open = [(worker, *running.begin(OLD, story)) for worker in (OLD, NEW) for story in STORIES]

    before = running.read_payments()
    too_early = [(action, uuid.uuid4().hex) for action in ("finish job", "finish turn", "plain workflow")]
    for action, item in [*too_early, *((action, item) for worker, action, item in left_open if worker == NEW)]:
        _, errors = running.do(EARLY, action, item)
        assert "Upgrade the servers before the agents" in errors, action
    assert running.read_payments() == before
    ask_gateway = start_gateway(running.versions[NEW])
    assert ask_gateway() == 503

    with ThreadPoolExecutor() as threads:
        busy = [threads.submit(running.supervise), *(threads.submit(running.serve_customers) for _ in range(3))]
        try:
            running.await_customers(len(STORIES))
            new_servers = running.start_servers(NEW)
            running.await_customers(len(STORIES))
            old_processors = list(old_servers.processors)
            for process in list(new_servers.processors):  # so that the old ones are given their partitions
                new_servers.retire(process)
            eventually(lambda: STATE_UNREADABLE in [each.child.exit_code for each in old_processors], WITHIN_S)
            time.sleep(overlap_s)
            running.stop_servers(old_servers)
            running.await_customers(2 * len(STORIES))
        finally:
            running.is_over.set()
        for each in busy:
            each.result()

    assert ask_gateway() == 200
    for worker, action, item in left_open:
        running.require(worker, action, item)
    for action, item in too_early[:2]:
        running.require(NEW, action, item)
        running.expected[item] = KEPT
    for story in STORIES:
        running.require(OLD, *running.begin(NEW, story))
    eventually(lambda: running.read_payments() == running.expected, WITHIN_S, interval_s=0.2)
    assert old_servers.crashed + new_servers.crashed == []
    timing = "select count(*), max(took_s), total(errors != '') from work where worker = ?"
    print("deliveries, the longest in seconds, and those with errors:", *shop.query(timing, OLD, books=running.books))

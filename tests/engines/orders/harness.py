"""Runs amends on Kafka, and an engine's application in a process of its own, for orders that follow a plan.

A plan is a list of actions. `reserve:ITEM`, `async:ITEM`, `hold:ITEM` and `pack:ITEM` are steps. `try:ITEM` ignores its
step's failure, `wait` waits for a message, `sleep` outlasts several leases, `fail` raises, and `fail once` raises only
the first time. A nested list is a child that is awaited, or only started if it begins with `detached`. If it
begins with `shared`, its id or key is the order's, so that a second caller joins it.
"""

import json
import os
import signal
import subprocess
import sys
import time
import uuid
from contextlib import ExitStack, contextmanager
from pathlib import Path

from tests.engines.orders import warehouse
from tests.engines.orders.warehouse import query

from amends.kafka import KafkaSettings
from amends.kafka.admin.topics import create_topics
from amends.local.supervision.child_process import Child
from amends.producers import look_up
from amends.producers.execution.kafka_ledger import kafka_runtime

HERE = Path(__file__).resolve().parent
ROOT = HERE.parents[2]
DEADLINE_S = 150
CONTRACTS = [warehouse.__name__]
OPTIONS = {"contracts": CONTRACTS, "lease": "6s"}
SLEEP_S = 15


def eventually(look, expected=True):
    deadline = time.monotonic() + DEADLINE_S
    while (found := look()) != expected and time.monotonic() < deadline:
        time.sleep(0.2)
    assert found == expected, f"found {found!r}, expected {expected!r}"


def shown_on_page(engine):
    """Returns the example that the engine's section of the guide shows."""
    page = (ROOT / "docs/guide/durable-engines.md").read_text()
    [section] = [text for text in page.split("\n## ") if text.lower().startswith(f"{engine}\n")]
    return section.partition("```python framework\n")[2].partition("```")[0]


class Order:
    """What the warehouse knows of one order."""

    def __init__(self):
        self.id = uuid.uuid4().hex

    def keys(self, item):
        return [key for (key,) in query("select key from requests where order_id = ? and item = ?", self.id, item)]

    def requests(self):
        return [item for (item,) in query("select item from requests where order_id = ? order by rowid", self.id)]

    def releases(self):
        """Returns each reservation's item, and how often it was released."""
        return query("select item, releases from reservations where order_id = ? order by rowid", self.id)

    def is_waiting(self):
        return bool(query("select 1 from marks where order_id = ? and name = 'waiting'", self.id))


class Deployment:
    def __init__(self, folder, environment, runtime):
        self.folder, self.environment, self.runtime = folder, environment, runtime

    def spawn(self, name, *arguments, **variables):
        with (self.folder / f"{name}.log").open("ab") as log:
            environment = {**self.environment, **variables}
            return Child([sys.executable, *arguments], environment=environment, stdout=log, folder=ROOT)

    def command(self, *arguments):
        command = [Path(sys.executable).with_name("amends"), *arguments]
        finished = subprocess.run(command, env=self.environment, capture_output=True, text=True, check=False)
        assert finished.returncode == 0, finished.stderr
        return finished.stdout


class Engine:
    """An engine and its application, which a subclass starts in `start_app`. A `run` is the engine's workflow id."""

    def __init__(self, amends):
        self.amends, self.app = amends, None

    def __enter__(self):
        self.start_app()
        return self

    def __exit__(self, *exception):
        self.app.kill()

    def restart_after_crash(self):
        eventually(lambda: self.app.exit_code, -signal.SIGKILL)
        self.start_app()

    def phase(self, run):
        report = look_up(self.prefix + run, runtime=self.amends.runtime)
        return report and report.phase

    def incidents(self, run):
        """Returns the kinds of a workflow's incidents, open or closed."""
        listed = self.amends.command("incidents", "list", "--all", "--json", "--workflow", self.prefix + run)
        return sorted({incident["kind"] for incident in json.loads(listed)})


@contextmanager
def running_amends(kafka, redis_url, folder):
    """Runs a processor, and a compensator for the warehouse."""
    for table in warehouse.TABLES:
        query(table)
    prefix = f"t{uuid.uuid4().hex[:10]}"
    settings = {
        "bootstrap_servers": kafka.bootstrap_servers,
        "topic_prefix": prefix,
        "partitions": 1,
        "replication_factor": 1,
    }
    create_topics(KafkaSettings(**settings, lanes=(warehouse.LANE,)))
    environment = {
        **{name: value for name, value in os.environ.items() if not name.startswith("AMENDS_")},
        **{f"AMENDS_KAFKA__{name.upper()}": str(value) for name, value in settings.items()},
        "AMENDS_KAFKA__LANES": warehouse.LANE,
        "AMENDS_PROCESSOR__APPLICATION_ID": prefix,
        "AMENDS_COMPENSATOR__REDIS_URL": redis_url,
        "AMENDS_COMPENSATOR__REGISTRY_PREFIX": prefix,
    }
    deployment = Deployment(folder, environment, kafka_runtime(KafkaSettings(**settings)))
    with ExitStack() as stack:
        stack.callback(deployment.runtime.close)
        for package, arguments in (("processors", []), ("compensators", CONTRACTS)):
            program = f"from amends.{package}.command import app; app()"
            stack.callback(deployment.spawn(package, "-c", program, *arguments).kill)
        yield deployment

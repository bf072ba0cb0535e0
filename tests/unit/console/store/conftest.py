"""A store that is fed from the real state machine's ledger and output."""

from __future__ import annotations

import itertools
from collections import Counter
from dataclasses import dataclass

import pytest
from tests.support.empty_stores import DATABASES, empty_database
from tests.support.partition_ledger import Ledger, contract_of

from amends.console.store import Store, workflow_queries
from amends.kafka.errors import ReadTimedOut
from amends.kafka.records import Record
from amends.processors.model.config import BreakerConfig, PartitionConfig
from amends.schemas.facts import StepStatus, UndoStatus, WorkflowEvent, WorkflowStatus
from amends.schemas.topics import Topics


class FakeKafka:
    """Serves ledger records by offset, as a store's `ledger`."""

    def __init__(self, list_records):
        self.list_records, self.start, self.is_down = list_records, 0, False

    def oldest(self, _partition):
        if self.is_down:
            raise ReadTimedOut("no broker answers")
        return self.start

    def read(self, partition, offsets):
        assert min(offsets) >= self.oldest(partition)
        ledger = (record for record in self.list_records() if record.topic.endswith(".ledger"))
        return [record for record in ledger if record.partition == partition and record.offset in offsets]


@dataclass
class ShopLedger(Ledger):
    """A ledger with shorthands for orders."""

    def records(self, ledger_start=0):
        """Return all that Kafka holds, topic by topic."""
        topic, offsets = self.config.topics.ledger, Counter()
        found = [Record(topic, 0, e.offset, e.appended_at_ms, e.key, e.value) for e in self.entries[ledger_start:]]
        for out in self.raw:
            if out.topic != topic:
                found.append(Record(out.topic, 0, offsets[out.topic], 1_000_000, out.key, out.value, out.headers))
                offsets[out.topic] += 1
        return found

    def order(self, name, amount="10", currency="EUR", *, tool="pay", agent="a", tenant="", end=None, **options):
        """Start a workflow, make the call `s`, and report `end`."""
        self.workflow_id, self.now_ms = name, self.now_ms + 1
        attributes = {"tenant": tenant} if tenant else {}
        self.append(WorkflowEvent(name, 0, WorkflowStatus.STARTED, agent, lease_ms=30_000, attributes=attributes))
        money = {"amount": amount, "currency": currency}
        self.started("s", contract_of(tool, **options), attributes=money, input_payload=b'{"n": 1}')
        self.ended("s", StepStatus.SUCCEEDED, external_resource_ids={"id": f"ch_{name}"}, output_payload=b'"ok"')
        if end is not None:
            self.report(WorkflowStatus(end))

    def stuck(self, name, *arguments, **options):
        self.order(name, *arguments, end="FAILED", **options)
        self.undo("s", UndoStatus.STARTED)
        self.undo("s", UndoStatus.FAILED, retryable=False)


@pytest.fixture
def ledger():
    return ShopLedger(PartitionConfig(breaker=BreakerConfig(failures=0)))


@pytest.fixture(params=DATABASES)
def database(request):
    """The kind of database. Parametrize a test with it to run that test on only one."""
    return request.param


@pytest.fixture
def open_store(tmp_path, database):
    """Open a store in a new database, or in the named one."""
    opened, numbers, places = [], itertools.count(), {}

    def open_one(name=None, topics=None, **options):
        name = name or f"{next(numbers)}.db"
        if name not in places:
            places[name] = empty_database(database, tmp_path / name, str(len(places)))
        opened.append(Store(places[name], topics or Topics(), **options))
        return opened[-1]

    yield open_one
    for store in opened:
        store.close()


@pytest.fixture
def read(ledger, open_store):
    """Return the test's store, after it has read all that was written so far."""
    store = open_store()
    store.ledger = FakeKafka(ledger.records)

    def catch_up():
        store.ingest(ledger.records())
        return store

    return catch_up


def list_calls(store, workflow_id, workflow_offset):
    """Return the calls of a run as the database holds them, without Kafka."""
    return store._read(workflow_queries.list_calls, store._config, workflow_id, workflow_offset)

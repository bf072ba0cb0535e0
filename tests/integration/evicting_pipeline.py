"""A processor on a real broker that soon evicts closed workflows, and the settings of its topics and agents."""

import threading
import uuid

from tests.support.kafka_helpers import eventually, settings_of

from amends.kafka.admin.topics import create_topics
from amends.kafka.produce.publisher import Publisher
from amends.processors.engines.transactional.engine import TransactionalEngine
from amends.processors.model.config import PartitionConfig
from amends.processors.settings import ProcessorSettings
from amends.processors.state_machine.partition import Partition
from amends.producers import ProducerSettings
from amends.schemas.facts import WorkflowEvent, WorkflowStatus
from amends.schemas.serialization.codec import encode

PARTITIONS = 2
PATIENT = ProducerSettings(standing_within_ms=300_000, confirm_within_ms=300_000)


class Pipeline:
    """A processor that soon evicts closed workflows, and that can be stopped."""

    def __init__(self, settings):
        self.settings = settings
        self.config = PartitionConfig(
            settings.topics,
            frozenset({"files"}),
            grace_ms=3_000,
            partitions=PARTITIONS,
            status_shards=settings.wanted_shards,
        )
        self.partitions = {}
        self._running = None

    def _own(self, number):
        self.partitions[number] = Partition(number, self.config)
        return self.partitions[number]

    def start(self):
        if self._running is None:
            processor = ProcessorSettings(application_id=self.settings.topic_prefix)
            engine = TransactionalEngine(self.settings, processor, self._own)
            self._running = engine, threading.Thread(target=engine.run)
            self._running[1].start()

    def stop(self):
        if self._running is not None:
            engine, thread = self._running
            engine.stop()
            thread.join(60)
            self._running = None

    def write(self, *events):
        with Publisher(self.settings) as publisher:
            for event in events:
                key = event.workflow_id.encode()
                publisher.send(self.settings.topics.ledger, key=key, value=encode(event), on_done=lambda _: None)

    def run_others(self, count):
        names = [uuid.uuid4().hex for _ in range(count)]
        statuses = (WorkflowStatus.STARTED, WorkflowStatus.SUCCEEDED)
        self.write(*(WorkflowEvent(name, 0, status, lease_ms=600_000) for name in names for status in statuses))

    def await_eviction(self, id):
        def is_evicted():
            self.run_others(10)  # only records advance a partition's time
            return all(id not in each.workflow_ids() for each in self.partitions.values())

        eventually(is_evicted, interval_s=0.5)


def create_settings(kafka):
    settings = settings_of(kafka, f"t{uuid.uuid4().hex[:10]}", partitions=PARTITIONS).model_copy(
        update={"lanes": ("files",)}
    )
    create_topics(settings)
    return settings

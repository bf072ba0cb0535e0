"""On Apache Kafka, five refunds in each partition always fail, and the healthy ones are paid all the same."""

from contextlib import ExitStack, closing
from dataclasses import replace
from itertools import count, islice

import pytest
from tests.integration.evicting_pipeline import PARTITIONS, PATIENT, Pipeline, create_settings
from tests.integration.running_components import compensator
from tests.integration.undo_tools import charge, lines_of
from tests.support.kafka_helpers import eventually

from amends.kafka.consume.base import HEAD
from amends.kafka.consume.partition_reader import PartitionReader
from amends.processors.model.config import BreakerConfig
from amends.producers import workflow
from amends.producers.execution.kafka_ledger import kafka_runtime
from amends.schemas.commands import IncidentState
from amends.schemas.keys import partition_for
from amends.schemas.serialization.codec import decode

pytestmark = [pytest.mark.kafka, pytest.mark.redis]


def list_ids(prefix, per_partition):
    def of(partition):
        ids = (f"{prefix}-{number}" for number in count())
        return (id for id in ids if partition_for(id.encode(), PARTITIONS) == partition)

    return [id for partition in range(PARTITIONS) for id in islice(of(partition), per_partition)]


def read_incidents(settings):
    with PartitionReader(settings) as reader:
        ends = reader.ends(settings.topics.incidents, range(PARTITIONS))
        return [decode(each.value) for batch in reader.read(dict.fromkeys(ends, HEAD), ends) for each in batch]


def test_healthy_refunds_are_paid_before_and_after_a_restart_under_one_page(kafka, redis_url, tmp_path):
    settings = create_settings(kafka)
    world = str(tmp_path / "world")
    pipeline = Pipeline(settings)
    pipeline.config = replace(pipeline.config, breaker=BreakerConfig(pause_ms=200, pause_cap_ms=500, incident_ms=500))

    def fail(id, name):
        with pytest.raises(KeyError), workflow(id, runtime=runtime, confirm_within="1ms"):  # noqa: PT012 - a job
            charge(world, name)
            raise KeyError

    def await_failures():
        before = lines_of(world).count("fail")
        eventually(lambda: lines_of(world).count("fail") > before + 5 * PARTITIONS)

    healthy = []
    with ExitStack() as stack:
        stack.enter_context(compensator(settings, redis_url, tmp_path / "log"))
        stack.callback(pipeline.stop)
        pipeline.start()
        runtime = stack.enter_context(closing(kafka_runtime(settings, PATIENT)))
        for id in list_ids("broken", 5):
            fail(id, "broken")
        eventually(lambda: len({each.partition for each in read_incidents(settings)}) == PARTITIONS, interval_s=0.5)
        for batch in ("before", "during", "after"):
            await_failures()
            for id in list_ids(batch, 2):
                fail(id, id)
                healthy.append(f"undo {id}")
            if batch == "during":
                pipeline.stop()
                pipeline.start()
            eventually(lambda: set(healthy) <= set(lines_of(world)))

    assert sorted(line for line in lines_of(world) if line.startswith("undo")) == sorted(healthy)
    incidents = read_incidents(settings)
    assert {(each.kind, each.state) for each in incidents} == {("breaker_open", IncidentState.OPEN)}
    assert len({each.incident_id for each in incidents}) == 1

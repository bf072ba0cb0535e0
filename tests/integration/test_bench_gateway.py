"""Both sides of the gateway's benchmark finish their tasks on Kafka."""

import pytest
from bench.gateway.command import measure_rounds
from bench.tools import LANE

from amends.kafka.settings import KafkaSettings
from amends.local.supervision.components import ManagedProcesses, environment, make_topics

pytestmark = pytest.mark.exhaustive


@pytest.mark.kafka
@pytest.mark.slow
def test_a_round_measures_all_three_processes(kafka, topic_prefix, tmp_path):
    settings = KafkaSettings(
        bootstrap_servers=kafka.bootstrap_servers,
        topic_prefix=topic_prefix,
        lanes=(LANE,),
        partitions=1,
        replication_factor=1,
    )
    make_topics(settings)
    parts = ManagedProcesses(environment(settings, ""), tmp_path)
    try:
        (call_ms,) = measure_rounds(parts, rounds=1, tasks=16, warm_tasks=1)
    finally:
        parts.stop()
    assert call_ms.keys() == {"in process", "gateway", "client"}
    assert min(call_ms.values()) > 0

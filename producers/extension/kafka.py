"""The part of the interface that concerns the Kafka ledger. Importing it loads the Kafka client."""

from __future__ import annotations

from amends.kafka.settings import KafkaSettings
from amends.producers.execution.kafka_ledger import KafkaLedger, kafka_runtime, runtime_from_environment
from amends.producers.execution.lane_watch import find_lane_problem, is_lane_served
from amends.producers.execution.runtime import Runtime

__all__ = [
    "find_kafka_settings",
    "find_lane_problem",
    "is_lane_served",
    "kafka_runtime",
    "runtime_from_environment",
]


def find_kafka_settings(runtime: Runtime) -> KafkaSettings | None:
    """Return the settings of the cluster that has a runtime's ledger, or None if the ledger is in memory."""
    ledger = runtime.ledger
    return ledger.settings if isinstance(ledger, KafkaLedger) else None

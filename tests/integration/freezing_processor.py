"""A processor that freezes itself at its first checkpoint of an event. It prints a line when a checkpoint is refused.

python -m tests.integration.freezing_processor before-the-transaction|inside-the-transaction
"""

from __future__ import annotations

import os
import signal
import sys
import threading

from confluent_kafka import Producer
from tests.support.kafka_helpers import eventually

from amends.kafka.access.default_broker import load_kafka_settings
from amends.kafka.admin.status_shards import WritableShards
from amends.kafka.produce.transactions import Checkpointer
from amends.processors.engines.transactional.engine import TransactionalEngine
from amends.processors.runtime.interfaces import BEFORE_CHECKPOINT
from amends.processors.service.run import state_machine_factory
from amends.processors.settings import ProcessorSettings

BEFORE, INSIDE = "before-the-transaction", "inside-the-transaction"


def main(moment: str) -> None:
    once = threading.Lock()
    send_offsets = Checkpointer._send_offsets

    def freeze() -> None:
        if once.acquire(blocking=False):
            signal.pthread_kill(threading.get_ident(), signal.SIGSTOP)

    def freeze_before(point: str) -> None:
        if moment == BEFORE and point == BEFORE_CHECKPOINT:
            freeze()

    def freeze_inside(self: Checkpointer, producer: Producer, *arguments) -> None:
        producer.flush()
        freeze()
        send_offsets(self, producer, *arguments)

    Checkpointer._send_offsets = freeze_inside
    kafka = load_kafka_settings(None)
    settings = ProcessorSettings(application_id=kafka.topic_prefix)
    engine = TransactionalEngine(
        kafka, settings, state_machine_factory(kafka, settings, WritableShards(kafka)), faults=freeze_before
    )
    # The broker must not end the transaction while the test looks at it. Only the successor does that.
    object.__setattr__(engine._recovery, "transaction_timeout_ms", 600_000)
    threading.Thread(target=engine.run, daemon=True).start()
    eventually(lambda: engine.progress.refused, 600)
    print("refused", flush=True)
    os._exit(0)


if __name__ == "__main__":
    main(sys.argv[1])

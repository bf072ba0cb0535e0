"""A stub processor for producer tests. It confirms starts and success reports, and undoes nothing."""

from __future__ import annotations

import threading
from types import TracebackType

from amends.kafka.consume.group_consumer import TAIL, PartitionConsumer
from amends.kafka.produce.publisher import Publisher
from amends.kafka.records import Record, TopicPartition
from amends.kafka.settings import KafkaSettings
from amends.schemas.attributes.workflows import RULES
from amends.schemas.commands import Phase, StatusRecord
from amends.schemas.facts import LedgerEvent, StepEvent, WorkflowEvent, WorkflowStatus
from amends.schemas.keys import record_key
from amends.schemas.rules.lookups import parse_lookup
from amends.schemas.rules.versions import CURRENT_RULES, RULES_HEADER
from amends.schemas.serialization.codec import decode, encode


class Answerer:
    """Replies with status records, and keeps every event that it has read in `facts`."""

    def __init__(self, settings: KafkaSettings) -> None:
        self.events: list[tuple[int, LedgerEvent]] = []
        self._settings = settings
        self._state: dict[str, tuple[int, int, Phase]] = {}
        self._applied: dict[str, int] = {}
        self._publisher = Publisher(settings)
        self._ready = threading.Event()
        self._stop = threading.Event()
        self._thread = threading.Thread(target=self._run, name="answerer")

    def __enter__(self) -> Answerer:
        self._thread.start()
        assert self._ready.wait(30)
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        self._stop.set()
        self._thread.join(20)
        self._publisher.close()

    def turn(self, workflow_id: str) -> None:
        """Turn a workflow, as its lost heartbeat would."""
        offset, epoch, _ = self._state[workflow_id]
        self._state[workflow_id] = (offset, epoch + 1, Phase.TURNED)
        self._publish_status(workflow_id, self._applied[workflow_id])

    def statuses(self, workflow_id: str) -> list[str]:
        """Return what was read of one workflow, in words."""
        return [
            f"{event.tool_name if isinstance(event, StepEvent) else 'workflow'} {event.status}"
            for _, event in list(self.events)
            if event.workflow_id == workflow_id and isinstance(event, StepEvent | WorkflowEvent)
        ]

    def _run(self) -> None:
        topic = self._settings.topics.ledger
        with PartitionConsumer(self._settings) as consumer:
            consumer.add({TopicPartition(topic, p): TAIL for p in range(self._settings.partitions)})
            self._ready.set()
            while not self._stop.is_set():
                for record in consumer.poll_batch(50).records:
                    self._process(record)

    def _process(self, record: Record) -> None:
        event = decode(record.value)
        if lookup := parse_lookup(event):  # it remembers no ends
            self._publisher.send(
                self._settings.topics.status,
                key=lookup.answer_key,
                value=None,
                headers=[(RULES_HEADER, b"%d" % CURRENT_RULES)],
                partition=lookup.shard,
                on_done=lambda _: None,
            )
            return
        assert isinstance(event, StepEvent | WorkflowEvent)
        self.events.append((record.offset, event))
        self._applied[event.workflow_id] = record.offset
        offset, epoch, phase = self._state.get(event.workflow_id, (record.offset, 0, Phase.RUNNING))
        if isinstance(event, StepEvent) or event.status is WorkflowStatus.HEARTBEAT:
            return
        if event.status is WorkflowStatus.SUCCEEDED and phase is Phase.RUNNING:
            phase = Phase.SUCCEEDED
        if event.status is WorkflowStatus.FAILED and phase is Phase.RUNNING:
            phase, epoch = Phase.TURNED, epoch + 1
        self._state[event.workflow_id] = (offset, epoch, phase)
        self._publish_status(event.workflow_id, record.offset)

    def _publish_status(self, workflow_id: str, folded_to: int) -> None:
        offset, epoch, phase = self._state[workflow_id]
        rules = {RULES: str(CURRENT_RULES)}
        status = StatusRecord(workflow_id, offset, epoch, phase, folded_to, answers_offset=folded_to, attributes=rules)
        self._publisher.send(
            self._settings.topics.workflows, key=record_key(workflow_id), value=encode(status), on_done=lambda _: None
        )

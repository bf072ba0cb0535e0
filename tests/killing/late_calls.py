"""Tells whether a workflow's last status is older than its agent's last call."""

from __future__ import annotations

from contextlib import suppress

from amends.kafka.records import Record
from amends.local.scenarios.topic_listener import TopicListener
from amends.schemas.facts import StepEvent, StepStatus
from amends.schemas.keys import is_archive_key
from amends.schemas.serialization.codec import UnreadableRecord, decode


class CallListener(TopicListener):
    """A listener that also remembers the ledger offset of each workflow's last call."""

    def __init__(self, *arguments):
        super().__init__(*arguments)
        self._last_calls: dict[str, int] = {}

    def has_late_call(self, workflow_id: str) -> bool:
        status = self.ask(lambda narrator: narrator.echoes.get(workflow_id))
        return status is not None and status.folded_to < self._last_calls.get(workflow_id, -1)

    def _take(self, record: Record) -> None:
        if record.topic == self._settings.topics.ledger and record.value is not None and not is_archive_key(record.key):
            with suppress(UnreadableRecord):
                event = decode(record.value, record)
                if isinstance(event, StepEvent) and event.status is StepStatus.STARTED:
                    self._last_calls[event.workflow_id] = record.offset
        super()._take(record)

"""A listener that also knows whether the processor has seen a workflow's latest call."""

from contextlib import suppress

from amends.local.scenarios.topic_listener import TopicListener
from amends.schemas.facts import StepEvent, StepStatus
from amends.schemas.serialization.codec import UnreadableRecord, decode


class LateCallListener(TopicListener):
    def __init__(self, settings, on_line):
        super().__init__(settings, on_line)
        self._last_call_offsets = {}

    def has_late_call(self, workflow_id):
        """Return whether a workflow has started a call that its last status does not cover."""
        status = self.ask(lambda narrator: narrator.statuses.get(workflow_id))
        return status is not None and status.folded_to < self._last_call_offsets.get(workflow_id, -1)

    def _take(self, record):
        with suppress(UnreadableRecord):
            event = (
                decode(record.value, record) if record.value and record.topic == self._settings.topics.ledger else None
            )
            if isinstance(event, StepEvent) and event.status is StepStatus.STARTED:
                self._last_call_offsets[event.workflow_id] = record.offset
        super()._take(record)

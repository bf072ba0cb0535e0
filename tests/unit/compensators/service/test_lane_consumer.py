"""A lane neither stops nor skips a command when the client goes back within one assignment."""

from __future__ import annotations

import pytest

from amends.compensators.service.lane_consumer import Delivery, LaneEvents, LaneThread
from amends.kafka.records import Record, TopicPartition
from amends.kafka.settings import KafkaSettings


@pytest.mark.parametrize("offsets", [(0, 0), (0, 1, 2, 0, 1, 2), (1, 2, 0, 1, 2), (7, 8, 0)])
def test_commands_that_arrive_again_are_delivered_and_none_is_committed_unfinished(offsets: tuple[int, ...]) -> None:
    deliveries: list[Delivery] = []
    events = LaneEvents(deliveries.extend, on_assigned=lambda: None, is_full=lambda: False, on_end=lambda _: None)
    lane = LaneThread(KafkaSettings(), "default", events, session_ms=6_000, instance_id=None)
    lane._on_assign([TopicPartition(lane.topic, 0)])
    for offset in offsets:
        lane._hand_out([Record(lane.topic, 0, offset, 0, b"k", b"")], {})
    assert tuple(delivery.record.offset for delivery in deliveries) == offsets

    progress = deliveries[0].assignment.progress
    for finished, delivery in enumerate(deliveries):
        assert progress.position == min(offsets[finished:])
        lane.done(delivery)
    assert progress.position == offsets[-1] + 1

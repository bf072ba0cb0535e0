"""The compensator's log line for an undo that did not close gives the reason."""

from __future__ import annotations

import asyncio
import logging
from types import SimpleNamespace
from unittest.mock import AsyncMock, Mock

from amends.compensators.core.effects import Report, Write
from amends.compensators.service import delivery
from amends.kafka.records import Ack
from amends.kafka.settings import KafkaSettings
from amends.schemas.facts import Failure, UndoEvent, UndoStatus


def test_each_open_undo_is_logged_with_its_own_reason(monkeypatch, caplog):
    def decide(*_, **_options):
        for step in ("a", "a", "b"):  # the first write is repeated
            error = Failure("Down", f"503\nfor {step}")
            yield Write((UndoEvent("w", step, 0, 0, UndoStatus.FAILED, "o", tool_name="pay", error=error),))
        return Report((("pay", "FAILED"), ("pay", "FAILED"), ("pay", "lost")))

    monkeypatch.setattr(delivery, "decide", decide)
    publisher = Mock(publish_each=AsyncMock(return_value=[Mock(Ack, offset=1)]))
    parts = delivery.CommandContext(KafkaSettings(), publisher, Mock(), Mock(), Mock(), Mock(), "c1")
    given = SimpleNamespace(record=Mock(partition=0), command=Mock(traceparent=None, workflow_id="w"))
    with caplog.at_level(logging.INFO):
        asyncio.run(delivery.carry_out(parts, given))
    assert caplog.messages == [
        r"w: pay: FAILED: Down: 503\nfor a",
        r"w: pay: FAILED: Down: 503\nfor b",
        "w: pay: lost: this delivery could not confirm that it owns the attempt, so it ran nothing",
    ]

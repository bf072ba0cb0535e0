"""The message of a rejected call is accurate and does not repeat itself."""

from __future__ import annotations

import pytest

from amends.producers.model import error_messages
from amends.producers.model.effects import StatusView, Unwritten
from amends.schemas.commands import Phase
from amends.tools.errors import AmendsError

REJECTED = [
    error_messages.record_too_large("x", Unwritten("MSG_SIZE_TOO_LARGE")),
    error_messages.finished("w", StatusView(7, 0, Phase.SUCCEEDED)),
    error_messages.result_not_kept("x", "s"),
    error_messages.input_too_large("x", 600_000, 500_000),
    error_messages.another_process("w"),
]


@pytest.mark.parametrize("error", REJECTED)
def test_a_rejection_says_once_that_nothing_was_called(error: AmendsError) -> None:
    assert str(error).count("The tool was not called") == 1


@pytest.mark.parametrize("phase", [Phase.SUCCEEDED, Phase.COMPENSATED, Phase.CLOSED_WITH_LOSS])
def test_a_workflow_that_has_ended_is_not_said_to_be_running_and_offers_nothing_to_wait_for(phase: Phase) -> None:
    message = str(error_messages.exists("w", StatusView(7, 0, phase)))
    assert f"has ended as {phase}" in message
    assert "resume" not in message
    assert "wait" not in message.lower()


@pytest.mark.parametrize("phase", [Phase.RUNNING, Phase.FINISHING, Phase.TURNED])
def test_a_workflow_that_has_not_ended_can_be_waited_for_or_resumed(phase: Phase) -> None:
    message = str(error_messages.exists("w", StatusView(7, 0, phase)))
    assert "on_existing='resume'" in message
    assert "has ended" not in message

"""An agent that exits, is cancelled or is closed inside its block: the warning, and the reason for the rollback."""

import asyncio

import pytest

from amends.producers import Succeeded, workflow
from amends.tools import compensable

SEATS = set()


@compensable("shop.reserve_seat")
def reserve(seat: str) -> str:
    SEATS.add(seat)
    return seat


@reserve.undo(arguments={"seat": "output"}, idempotency="natural", commutes=True)
def release(seat: str) -> None:
    SEATS.discard(seat)


@pytest.fixture(autouse=True)
def _seats(pipeline):
    SEATS.clear()
    pipeline.tools.add(reserve)


def interrupt(error):
    with pytest.raises(type(error)), workflow("w"):  # noqa: PT012
        reserve("1A")
        raise error


@pytest.mark.parametrize("error", [SystemExit(0), KeyboardInterrupt(), asyncio.CancelledError(), GeneratorExit()])
def test_the_work_is_undone_with_a_warning_and_the_true_reason(pipeline, caplog, error):
    interrupt(error)
    assert "will be undone" in caplog.text
    pipeline.work(90)
    assert not SEATS
    reason = pipeline.partition.workflow("w").header.rollback.reason
    assert type(error).__name__ in reason
    assert "silent" not in reason


def test_a_restarted_agent_can_still_resume(pipeline):
    interrupt(SystemExit(0))
    with workflow("w", on_existing="resume") as wf:
        assert pipeline.partition.workflow("w").header.latest_reason == ""
        reserve("1A")
    pipeline.work(90)
    assert (wf.outcome, SEATS) == (Succeeded(), {"1A"})


def test_an_exit_after_leave_open_is_planned(pipeline, caplog):
    with pytest.raises(SystemExit), workflow("w") as wf:  # noqa: PT012
        reserve("1A")
        wf.leave_open("1h")
        raise SystemExit
    pipeline.work(90)
    assert {"1A"} == SEATS
    assert "undone" not in caplog.text

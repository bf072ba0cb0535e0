"""Missing lanes are reported before a rollback needs them."""

import queue
import sys

import pytest

from amends.common.errors import SettingsWrong
from amends.compensators.service.startup import lanes_to_serve
from amends.compensators.settings import CompensatorSettings
from amends.kafka.settings import KafkaSettings
from amends.producers.execution import lane_watch
from amends.testing import Sandbox
from amends.tools import compensable
from amends.tools.registry import HandlerRegistry


def declare(name, **options):
    tool = compensable(name)(lambda: None)
    tool.undo(**options)(lambda: None)
    return tool


def run(tool, **options):
    with Sandbox(**options) as box, box.failing_workflow():
        tool()


def test_the_sandbox_fails_a_test_that_needs_an_unlisted_lane():
    run(declare("payments.charge"), lanes=["payments"])
    with pytest.raises(AssertionError, match=r"'paymnets' does not exist.*Did you mean 'payments'"):
        run(declare("paymnets.charge"), lanes=["payments"])


def test_without_a_list_the_sandbox_warns_only_of_what_looks_wrong(caplog, monkeypatch):
    run(declare("payments.charge"))
    assert not caplog.text
    run(declare("payments.charge", lane="paymnets"))
    assert "resembles 'payments'" in caplog.text
    monkeypatch.setenv("AMENDS_KAFKA__LANES", "default")
    run(declare("book"))
    assert "'book' does not exist" in caplog.text


def test_a_compensator_names_the_tool_whose_lane_is_missing(caplog):
    tools, kafka = HandlerRegistry(), KafkaSettings(lanes=("pay",))
    tools.load([declare("book"), declare("pay.charge")])
    with pytest.raises(SettingsWrong, match=r"Calls of book .* taken from the tool's name"):
        lanes_to_serve(kafka, CompensatorSettings(), tools)
    assert lanes_to_serve(kafka, CompensatorSettings(lanes=("pay",)), tools) == ("pay",)
    assert "'book' does not exist" in caplog.text


@pytest.mark.parametrize("second", [None, "still not served"])
def test_calls_do_not_wait_for_the_check_and_a_late_compensator_causes_no_warning(second, caplog, monkeypatch):
    monkeypatch.setattr(lane_watch, "GRACE_S", 0)
    monkeypatch.setattr(lane_watch, "CLOSE_WITHIN_S", 60)
    asked, answers = queue.Queue(), queue.Queue()
    watch = lane_watch.LaneWatch(lambda lane, _: asked.put(lane) or answers.get(timeout=60))
    for name in ("pay.charge", "pay.hold", "pay.charge"):
        watch.note(declare(name).tool.contract)
    for answer in ("not served", second):
        assert asked.get(timeout=60) == "pay"
        answers.put(answer)
    watch.close()
    assert asked.empty()
    assert caplog.messages == ([second] if second else [])


def test_a_frozen_program_is_not_started_again_to_check_a_lane(monkeypatch, caplog):
    monkeypatch.setattr(sys, "frozen", True, raising=False)
    watch = lane_watch.LaneWatch(lambda *_: "not served")
    watch.note(declare("book").tool.contract)
    watch.close()
    assert not caplog.text

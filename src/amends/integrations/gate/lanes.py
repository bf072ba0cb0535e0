"""The check that a compensator serves a lane with credentials that work, and that its undos are not paused."""

from __future__ import annotations

import functools
import logging
import time
from collections.abc import Collection
from typing import Any, NamedTuple

import msgspec

from amends.integrations.gate.console import Console
from amends.integrations.gate.outages import console_outages
from amends.integrations.gate.parallel import CheckFailed
from amends.integrations.gate.undo_checks import start_reading
from amends.kafka.errors import KafkaFault
from amends.kafka.settings import KafkaSettings
from amends.producers.extension.kafka import is_lane_served
from amends.schemas.undo_checks import UndoCheck, why_undos_fail

logger = logging.getLogger(__name__)

CONSOLE_SHARE = 4
"""Each of the two requests to the console gets this fraction of the gate's time, so that half is left for Kafka."""
READ_SHARE = 0.8
"""The fraction of the gate's time after which it no longer waits for the incidents topic."""


class _Answer(NamedTuple):
    """What a console says about a lane."""

    is_known: bool  # whether it can tell if the undos would wait
    why: str | None
    checks: tuple[UndoCheck, ...] | None = None  # None if the incidents topic must be read for them


def why_not_served(lane: str, tools: Collection[str], kafka: KafkaSettings, within_ms: int) -> str | None:
    """Return why undos of `tools` on `lane` would wait or fail.

    Only a console knows of pauses. If there is none, or it gives no current answer, Kafka says who serves the lane.
    """
    deadline = time.monotonic() + READ_SHARE * within_ms / 1000
    console = Console.find(max(1, within_ms // CONSOLE_SHARE))
    answer = None
    if console is not None and console_outages.is_usable(console):
        try:
            answer = _ask_console(console, lane, tools, kafka)
        except CheckFailed as failure:
            console_outages.begin(console, str(failure))
    if answer is not None and answer.is_known and answer.why is not None:
        return answer.why
    reader = start_reading(kafka, lane) if answer is None or answer.checks is None else None
    if answer is None or not answer.is_known:
        answer = _ask_without_console(lane, tools, kafka, within_ms, has_answered=answer is not None)
    if answer.why is not None:
        return answer.why
    return why_undos_fail(reader.result(deadline) if reader and answer.checks is None else answer.checks or (), tools)


def _ask_without_console(
    lane: str, tools: Collection[str], kafka: KafkaSettings, within_ms: int, *, has_answered: bool
) -> _Answer:
    """Ask Kafka who serves the lane. If an ACL forbids that, ask a console that has not answered yet once more."""
    try:
        return _Answer(True, _ask_kafka(lane, kafka, within_ms))
    except KafkaFault as fault:
        if "authoriz" not in str(fault).lower():
            raise
    remedy = (
        f"grant this agent the ACL Describe on the group {kafka.topics.lane_group(lane)}, as `amends acls` prints it"
    )
    if has_answered or (console := Console.find(within_ms)) is None:
        return _Answer(True, remedy)
    _warn_of_missing_acl(remedy)
    try:  # there is no fallback, so a slow console gets all the time
        answer = _ask_console(console, lane, tools, kafka)
    except CheckFailed as failure:
        raise CheckFailed(f"{failure}. To do without the console, {remedy}") from None
    return answer if answer.is_known else _Answer(True, remedy)


def _ask_console(console: Console, lane: str, tools: Collection[str], kafka: KafkaSettings) -> _Answer:
    """Ask for the pauses and the lane. Raises CheckFailed."""
    for pause in console.read("/pauses"):
        if pause["name"] in ((lane,) if pause["scope"] == "lane" else tools):
            return _Answer(True, _paused(pause["scope"], pause["name"]))
    row: dict[str, Any] = next((row for row in console.read("/lanes") if row["lane"] == lane), {})
    if row.get("consumers") is None:
        return _Answer(False, None)
    checks = msgspec.convert(row["undo_checks"], tuple[UndoCheck, ...])
    return _Answer(True, None if row["consumers"] else _not_served(lane), checks)


def _ask_kafka(lane: str, kafka: KafkaSettings, within_ms: int) -> str | None:
    return None if is_lane_served(kafka, lane, within_ms) else _not_served(lane)


def _paused(scope: str, name: str) -> str:
    return f"an operator has paused the undos of the {scope} {name}; see `amends resume --{scope} {name}`"


def _not_served(lane: str) -> str:
    return f"no compensator serves it; start `amends compensator MODULE --lane {lane}`"


@functools.cache
def _warn_of_missing_acl(remedy: str) -> None:
    logger.warning("the gate's lane check depends on the console; %s", remedy)

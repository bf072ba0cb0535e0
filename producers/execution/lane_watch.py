"""Warn at the first call on a lane if its undos would wait. Kafka is asked in the background, once for each lane.

The usual answer, that the lane is served, comes from the brokers' list of groups. That list also omits the groups that
the agent may not see, so before a warning the group's coordinator is asked, which takes a subprocess.

A lane without a compensator is noticed only if the agent has the ACL `Describe` on that lane's consumer group.
"""

from __future__ import annotations

import logging
import os
import sys
import threading
import time
from collections.abc import Callable, Collection

from amends.common.threads import join_within
from amends.kafka.access.connection_check import ConnectionCheck
from amends.kafka.admin.groups import describe_group, list_stable_groups
from amends.kafka.settings import KafkaSettings
from amends.schemas.contract import Contract
from amends.tools.lanes import describe_missing_lane, describe_unserved_lane, find_needed_lane

logger = logging.getLogger(__name__)

LANES_MAX = 32  # names may be generated at run time
ASK_WITHIN_MS = 5_000
LIST_WITHIN_S = 1.0
GRACE_S = 10.0
"""How long a compensator that starts together with the agent, or is reloading, has to join its lane."""
CLOSE_WITHIN_S = 2.0


def is_lane_served(kafka: KafkaSettings, lane: str, within_ms: int) -> bool:
    """Return whether a compensator is in the lane's consumer group. Raises KafkaFault."""
    group = describe_group(kafka, kafka.topics.lane_group(lane), within_ms / 1000)
    return group.members > 0 and (not group.topics or kafka.topics.undo(lane) in group.topics)


def find_lane_problem(kafka: KafkaSettings, lane: str, tools: Collection[str]) -> str | None:
    """Ask Kafka why undos on a lane would wait. `kafka.lanes` is not used. Raises KafkaFault."""
    connection = ConnectionCheck(kafka)
    group = kafka.topics.lane_group(lane)
    if group in list_stable_groups(connection.admin, LIST_WITHIN_S) or is_lane_served(kafka, lane, ASK_WITHIN_MS):
        return None
    start = kafka.topics.undo("")
    topics = connection.topics(ASK_WITHIN_MS)
    existing = sorted(name.removeprefix(start) for name in topics if name.startswith(start))
    if existing and lane not in existing:  # an agent's ACLs hide all lanes
        return describe_missing_lane(lane, tools, existing)
    return describe_unserved_lane(lane, tools)


class LaneWatch:
    """Logs the problem that `find_problem` returns for a lane and its tools. Thread-safe."""

    def __init__(self, find_problem: Callable[[str, Collection[str]], str | None]) -> None:
        self._find_problem = find_problem
        self._checks: dict[str, threading.Thread] = {}
        self._closing = threading.Event()

    def note(self, contract: Contract) -> None:
        """Start the check of the tool's lane, if this is the first call on it. Never waits for Kafka or raises."""
        lane = find_needed_lane(contract)
        if lane is None or lane in self._checks or len(self._checks) >= LANES_MAX:
            return
        thread = threading.Thread(target=self._check, args=(lane, contract.tool_name), name="amends-lane", daemon=True)
        if self._checks.setdefault(lane, thread) is thread and logger.isEnabledFor(logging.WARNING) and _is_python():
            try:
                thread.start()
            except RuntimeError as error:
                logger.debug("cannot check the lane %r: %s", lane, error)

    def close(self) -> None:
        """Wait briefly for the checks in progress, so that a short script gets its warning too."""
        if running := [thread for thread in self._checks.copy().values() if thread.is_alive()]:
            self._closing.set()
            deadline = time.monotonic() + CLOSE_WITHIN_S
            for thread in running:
                join_within(thread, max(0.0, deadline - time.monotonic()))

    def after_fork(self) -> None:
        """Replace the lock, which a thread of the parent may have held. The parent reports the lanes it has seen."""
        self._closing = threading.Event()

    def _check(self, lane: str, tool: str) -> None:
        try:
            problem = self._find_problem(lane, [tool])
            if problem and not self._closing.wait(GRACE_S):
                problem = self._find_problem(lane, [tool])
        except Exception as error:  # the ACL is optional, and the call itself reports an outage
            logger.debug("cannot check the lane %r: %s", lane, error)
            return
        if problem:
            logger.warning("%s", problem)


def _is_python() -> bool:
    """Return whether `sys.executable` can run the group query. In a frozen program, it would start the agent again."""
    return not getattr(sys, "frozen", False) and os.path.basename(sys.executable or "").lower().startswith("python")

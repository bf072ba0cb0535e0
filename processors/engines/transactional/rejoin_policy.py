"""Decide whether the engine rejoins its group after a fault or exits.

Every fault has the same recovery, because restarting from a checkpoint is always correct. After 20 rejoins without a
checkpoint, the process exits.
"""

from __future__ import annotations

from amends.kafka.errors import AccessRefused, GroupRefused, InstanceIdTaken, RecordGone, TopicsWrong
from amends.processors.runtime.engine_switch import TwoEnginesError, two_engines_message
from amends.processors.runtime.interfaces import EngineError, RightMissingError
from amends.schemas.rules.retries import doubled_ms
from amends.schemas.topics import TRANSACTIONS

STARTS_WITHOUT_CHECKPOINT_MAX = 20
WAIT_MS = 200
WAIT_MAX_MS = 5_000


class RejoinPolicy:
    """Backs off between rejoins, and gives up after too many without a committed checkpoint."""

    def __init__(self, group: str) -> None:
        self._group = group
        self._starts = 0
        self._kept = 0

    def after(self, fault: Exception, kept: int) -> int:
        """Return the delay in milliseconds before rejoining. `kept` is the number of checkpoints committed so far.

        Raises:
            EngineError: The fault needs an operator, or the retry limit is reached.
        """
        if isinstance(fault, AccessRefused):
            raise RightMissingError(str(fault)) from fault
        if isinstance(fault, GroupRefused):
            raise TwoEnginesError(two_engines_message(TRANSACTIONS, self._group)) from fault
        if isinstance(fault, InstanceIdTaken | TopicsWrong | RecordGone):
            raise EngineError(str(fault)) from fault
        self._starts = 1 if kept > self._kept else self._starts + 1
        self._kept = kept
        if self._starts > STARTS_WITHOUT_CHECKPOINT_MAX:
            raise EngineError(
                f"joined the group {self._starts} times without committing a checkpoint; the last error was: {fault}"
            ) from fault
        return doubled_ms(WAIT_MS, self._starts - 1, WAIT_MAX_MS)

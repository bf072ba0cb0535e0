"""The result of a check, and the wrapper that keeps one check's error from hiding the other checks."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from enum import StrEnum

from amends.common.errors import SettingsWrong
from amends.kafka.errors import KafkaFault
from amends.tools.errors import AmendsError


class Status(StrEnum):
    OK = "ok"
    WARNING = "warning"
    FAILED = "failed"
    SKIPPED = "skipped"


@dataclass(frozen=True, slots=True)
class Finding:
    """What a check found. `advice` says what to do, unless `detail` already does. `lane` is "" for most checks."""

    check: str
    status: Status
    detail: str
    advice: str = ""
    lane: str = ""


def run_check(name: str, check: Callable[[], Finding], lane: str = "") -> Finding:
    """Return the check's finding, or a failure that holds its error."""
    try:
        return check()
    except Exception as error:
        return error_finding(name, error, lane)


def error_finding(name: str, error: Exception, lane: str = "") -> Finding:
    is_explained = isinstance(error, KafkaFault | SettingsWrong | AmendsError)
    return Finding(name, Status.FAILED, str(error) if is_explained else f"{type(error).__name__}: {error}", lane=lane)

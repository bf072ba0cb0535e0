"""How long a workflow may wait for an agent before its history leaves the ledger, and how expiry is announced."""

from __future__ import annotations

from itertools import pairwise

from amends.schemas.topics import expiry_interval_ms

FOLDED_TO_HEADER = "amends-folded-to"
"""On the tombstone of an expired incident, the `folded_to` of the record that expired."""

_UNITS = (("d", 86_400_000), ("h", 3_600_000), ("m", 60_000), ("s", 1_000), ("ms", 1))


def longest_wait_ms(retention_ms: int, age_ms: int) -> int:
    """Return for how long a workflow that started `age_ms` ago may wait for an agent.

    A resume reads the workflow's history from its start. One interval is left for the rollback after an expired wait.
    """
    return max(0, retention_ms - expiry_interval_ms(retention_ms) - max(0, age_ms))


def why_wait_too_long(workflow_id: str, what: str, wait_ms: int, retention_ms: int, age_ms: int) -> str:
    """Return why a pause or lease, named by `what`, would outlast the workflow's history, or "" if it would not."""
    longest_ms = longest_wait_ms(retention_ms, age_ms)
    if wait_ms <= longest_ms:
        return ""
    age = f", and this one started {_format(age_ms)} ago" if age_ms >= 1_000 else ""
    return (
        f"workflow {workflow_id!r}: {what} of {_format(wait_ms)} is too long, because the workflow could not be "
        f"resumed at its end. The ledger keeps a workflow's history for {_format(retention_ms)}{age}. Use at most "
        f"{_format(longest_ms)}, or increase the ledger's retention.ms and AMENDS_KAFKA__LEDGER_RETENTION_MS, and "
        "restart the processors"
    )


def _format(duration_ms: int) -> str:
    """Return a duration in its two largest units, rounded down, such as `29d18h`."""
    for (unit, unit_ms), (smaller, smaller_ms) in pairwise(_UNITS):
        count, rest_ms = divmod(duration_ms, unit_ms)
        if count:
            return f"{count}{unit}{rest_ms // smaller_ms}{smaller}" if rest_ms >= smaller_ms else f"{count}{unit}"
    return f"{duration_ms}ms"

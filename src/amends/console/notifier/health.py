"""The notifier's `/healthz` and `/metrics`. Monitor them, because a broken notifier cannot page about itself."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Protocol

from amends.common.monitoring.health_server import Health
from amends.console.notifier.sender import PageSender


class SinkStatus(Protocol):
    """The attributes of `consumer.SinkConsumer` that the health check reads."""

    sender: PageSender
    polled_at_ms: int
    problem: str


def check_notifier_health(followers: Sequence[SinkStatus], now_ms: int, stall_ms: int) -> Health:
    """Report whether all pages are being delivered. A restart helps only if a loop is stuck with no known cause."""
    detail = {"sinks": {each.sender.sink: _detail(each.sender) for each in followers}}
    stalled = [each for each in followers if now_ms - each.polled_at_ms >= stall_ms]
    reasons = [f"{each.sender.sink}: {each.problem or 'its loop is stuck'}" for each in stalled]
    reasons += [f"{each.sender.sink}: {why}" for each in followers if (why := _problem(each.sender, now_ms, stall_ms))]
    return Health(not reasons, "; ".join(reasons), detail, waits=all(each.problem for each in stalled))


def _detail(sender: PageSender) -> dict[str, object]:
    return {**_gauges(sender), **({"last_failure": sender.pace.message} if sender.pace.failures else {})}


def _problem(sender: PageSender, now_ms: int, stall_ms: int) -> str:
    backlog = sender.backlog
    pace = sender.pace
    if backlog.waiting and pace.failures and now_ms - pace.failing_since_ms >= stall_ms:
        failing_s = (now_ms - pace.failing_since_ms) // 1000
        return f"requests have been failing for {failing_s} s ({pace.message}) and pages are pending"
    if backlog.refused:
        return f"the sink has rejected pages; the log names their incidents (last reason: {sender.last_refusal})"
    for name, why in backlog.unreadable.copy().items():
        return f"incident {name} cannot be read, so no page is sent for it: {why}"
    return ""


_GAUGES = {
    "pages_waiting": "Pages waiting to be sent to the sink",
    "pages_refused": "Pages that the sink rejected and that are set aside for a later retry",
    "incidents_unreadable": "Incidents whose latest record cannot be read",
    "failures_in_a_row": "Consecutive failed requests to the sink",
}


def _gauges(sender: PageSender) -> dict[str, int]:
    backlog = sender.backlog
    return dict(
        zip(_GAUGES, (backlog.waiting, backlog.refused, len(backlog.unreadable), sender.pace.failures), strict=True)
    )


def render_notifier_metrics(couriers: Sequence[PageSender]) -> bytes:
    """Render the metrics in the Prometheus text format, which saves a dependency for only five metrics."""
    lines: list[str] = []
    for gauge, message in _GAUGES.items():
        name = f"amends_notifier_{gauge}"
        lines += [f"# HELP {name} {message}", f"# TYPE {name} gauge"]
        lines += [f'{name}{{sink="{each.sink}"}} {_gauges(each)[gauge]}' for each in couriers]
    name = "amends_notifier_requests_total"
    lines += [f"# HELP {name} Requests to the sink, by result", f"# TYPE {name} counter"]
    for each in couriers:
        lines += [f'{name}{{sink="{each.sink}",verdict="{what}"}} {count}' for what, count in each.answers.items()]
    return "\n".join([*lines, ""]).encode()

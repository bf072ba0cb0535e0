"""A notifier for one sink, with a fake clock, in-memory topics and a list as the sink."""

from __future__ import annotations

from collections.abc import Callable

from amends.common.monitoring.health_server import Health
from amends.console.notifier.backoff import DeliveryResult, DeliveryVerdict, classify_http_status
from amends.console.notifier.health import check_notifier_health
from amends.console.notifier.page import Page, PagePolicy, decode_page, encode_page
from amends.console.notifier.sender import PageSender
from amends.kafka.records import Record
from amends.schemas.commands import Incident
from amends.schemas.serialization.codec import encode

GAP_MS, STALL_MS = 1_000, 120_000


class Killed(Exception):  # noqa: N818 - it stands for a kill, which is no error
    """The notifier, in the middle of a request."""


class Notifier:
    """`answers` is the sink; `told`: what it took, as "+a1" for the trigger of a's first page, "-a1" for its end.

    "!a1" is an escalation.
    """

    def __init__(self, *history: Incident, policy: PagePolicy | None = None, escalations_only: bool = False) -> None:
        self.options = {"policy": policy, "escalations_only": escalations_only}
        self.now_ms = self.polled_at_ms = 0
        self.keeping_ms = 0
        self.problem = ""
        self.topic = [incident_record(each.incident_id, encode(each)) for each in history]
        self.kept: dict[str, tuple[bytes, bytes]] = {}
        self.answers: Callable[[Page], DeliveryResult] = lambda _: classify_http_status(202)
        self.asked: list[tuple[int, Page]] = []
        self.told: list[str] = []
        self.start()

    def start(self) -> None:
        """Begin with nothing but the two topics."""
        self.sender = PageSender(
            "sink", post=self._post, keep=self._keep, now_ms=lambda: self.now_ms, gap_ms=GAP_MS, **self.options
        )
        for value, header in self.kept.values():
            self.sender.backlog.recall(decode_page(value, header))
        for record in self.topic:
            self.sender.observe(record)

    def compact(self) -> None:
        last = {record.key: record for record in self.topic}
        self.topic = [record for record in self.topic if last[record.key] is record]

    def write(self, name: str, value: bytes | None) -> None:
        self.topic.append(incident_record(name, value))
        self.sender.observe(self.topic[-1])

    def hears(self, *incidents: Incident) -> list[str]:
        """Work behind each; return what the sink has taken meanwhile."""
        before = len(self.told)
        for incident in incidents:
            self.write(incident.incident_id, encode(incident))
            self.work()
        return self.told[before:]

    def work(self, duration_ms: int = 300_000) -> list[str]:
        """Return what the sink has taken meanwhile."""
        before, until_ms = len(self.told), self.now_ms + duration_ms
        while (due_in_ms := self.sender.due_in_ms()) is not None and self.now_ms + due_in_ms <= until_ms:
            self.sender.deliver()  # early, too: it must know its time itself
            self.now_ms += due_in_ms
        self.now_ms = self.polled_at_ms = until_ms
        return self.told[before:]

    def health(self) -> Health:
        return check_notifier_health([self], self.now_ms, STALL_MS)

    def _keep(self, page: Page) -> None:
        self.kept[page.incident.incident_id] = encode_page(page)
        self.now_ms += self.keeping_ms

    def _post(self, page: Page) -> DeliveryResult:
        self.asked.append((self.now_ms, page))
        answer = self.answers(page)
        if answer.verdict is DeliveryVerdict.TAKEN:
            sign = ("!" if page.escalations else "+") if page.triggers else "-"
            self.told.append(f"{sign}{page.incident.incident_id[:1]}{page.number}")
        return answer


def incident_record(name: str, value: bytes | None) -> Record:
    return Record("amends.incidents", 0, 0, 0, name.encode(), value)


def kill(page: Page) -> DeliveryResult:
    raise Killed

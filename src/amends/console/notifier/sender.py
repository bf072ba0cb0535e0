"""Sends one sink's pending pages within its rate limit, storing each page's state before and after the request.

A request is repeated only if its delivery is uncertain: the response was lost, late or an error, or the notifier failed
before recording it. The notifier pages every open cause at its first start, for a new sink, and if the topic
`amends.pages` was deleted.

- After a timeout, a 5xx, a 429, a redirect, a revoked URL or a wrong routing key, the notifier retries that sink
  indefinitely. It backs off from 1 s to 60 s, or follows `Retry-After` up to an hour. Other sinks continue, and
  `/healthz` answers 503 after two minutes.
- After any other 400, 409, 413 or 422, it logs that page and retries it every ten minutes. Other pages continue, and
  `/healthz` answers 503.
- An unreadable incident record sends no page, and `/healthz` answers 503. Upgrade the notifier to the processors'
  version.
- With many causes at once, each sink gets `requests_per_minute`. Incident kinds and lanes take turns.
"""

from __future__ import annotations

import logging
from collections import Counter
from collections.abc import Callable

from amends.console.notifier.backlog import PageBacklog
from amends.console.notifier.backoff import (
    REFUSED_AGAIN_MS,
    DeliveryResult,
    DeliveryVerdict,
    SinkBackoff,
    next_sink_backoff,
)
from amends.console.notifier.page import Page, PagePolicy, mark_page_accepted
from amends.console.views.read_model import ConsumedRecord

log = logging.getLogger("amends.notifier")

SLOW_STORE_MS = 3_000
"""If storing a page takes this long, the partition may have moved to another notifier that has already sent it."""


class PageSender:
    """Delivers the pages of one sink, on one thread. Other threads may read its attributes.

    Args:
        post: Sends a page to the sink.
        keep: Stores a page durably for the partition's next owner.
            `observe` and `deliver` raise its exceptions.
        now_ms: A monotonic clock.
        gap_ms: The minimum interval between two requests.
        wall_ms: The time of day, for deadlines that outlast the process. The default is `now_ms`.
        escalations_only: Whether the sink is an escalation target. Its pages are stored like any others, but nothing is
            sent for a page that has not escalated.
    """

    def __init__(
        self,
        sink: str,
        *,
        post: Callable[[Page], DeliveryResult],
        keep: Callable[[Page], None],
        now_ms: Callable[[], int],
        gap_ms: int,
        wall_ms: Callable[[], int] | None = None,
        policy: PagePolicy | None = None,
        escalations_only: bool = False,
    ) -> None:
        self.sink = sink
        self.backlog = PageBacklog(policy)
        self.pace = SinkBackoff()
        self.answers = Counter(dict.fromkeys(DeliveryVerdict, 0))
        self.last_refusal = ""
        self._post = post
        self._store_page = keep
        self._now_ms = now_ms
        self._wall_ms = wall_ms or now_ms
        self._gap_ms = gap_ms
        self._escalations_only = escalations_only

    def observe(self, record: ConsumedRecord) -> None:
        """Apply the next record of the incidents topic."""
        for page in self.backlog.observe(record):
            self._keep(page)

    def due_in_ms(self) -> int | None:
        """Return the time until `deliver` may have a page to send, or None if nothing is pending or scheduled."""
        wall_ms = self._wall_ms()
        if self.backlog.next(wall_ms) is not None:
            return max(0, self.pace.next_at_ms - self._now_ms())
        return None if (at_ms := self.backlog.next_timer_at_ms) is None else at_ms - wall_ms

    def deliver(self) -> None:
        """Send one page if one is due, blocking until the request ends."""
        now_ms = self._now_ms()
        page = self.backlog.next(self._wall_ms())
        if page is None or now_ms < self.pace.next_at_ms:
            return
        if self._escalations_only and not page.escalations:
            self._keep(mark_page_accepted(page, self._wall_ms()))
            return
        if not self.backlog.is_kept(page):
            self._keep(page)
            if self._now_ms() - now_ms >= SLOW_STORE_MS:
                return  # the page is still due, but poll first to notice a rebalance
        answer = self._post(self.backlog.summarise(page))
        self.backlog.mark_attempted(page)
        self.answers[answer.verdict] += 1
        self.pace = next_sink_backoff(self.pace, answer, self._now_ms(), self._gap_ms)
        about = f"{self.sink}: {page.stage} the page of incident {page.incident.incident_id}"
        about += f" (escalation {page.escalations})" if page.triggers and page.escalations else ""
        match answer.verdict:
            case DeliveryVerdict.TAKEN:
                log.info("%s: accepted", about)
                self._keep(mark_page_accepted(page, self._wall_ms()))
            case DeliveryVerdict.REFUSED:
                log.error("%s: rejected (%s); it will be retried later", about, answer.message)
                self.last_refusal = answer.message
                self.backlog.put_aside(page, self._wall_ms() + REFUSED_AGAIN_MS)
            case DeliveryVerdict.FAILED:
                log.warning("%s: failed (%s); %d pages pending", about, answer.message, self.backlog.waiting)

    def _keep(self, page: Page) -> None:
        self._store_page(page)
        self.backlog.kept(page)

"""Tracks which pages one sink still needs and picks the next one to send. No I/O.

Incident records are not forwarded one by one. A cause needs a page when it has open incidents and no page is open for
it, so duplicates, old history and compacted records cause no extra pages. The page stays open until the outage ends.
The stored pages of 0.2.0 may be several for one cause. Each of those ends with its own incident, except the last.

Pending pages wait in one queue per kind and lane, with separate queues for resolutions. The queues are served
round-robin, so a flood delays only similar pages. A page whose request failed moves to the back of its queue. A page
that the sink rejected is set aside but never dropped; when its retry is due, it joins a queue of its own.
"""

from __future__ import annotations

from collections import OrderedDict
from dataclasses import replace

from amends.console.notifier.incidents import (
    IncidentIndex,
    Outage,
    age_order,
    shows_operator,
)
from amends.console.notifier.page import (
    Audience,
    Page,
    PagePolicy,
    PageStage,
    escalation_due_at_ms,
    has_own_incident_ended,
    next_page,
    start_page,
)
from amends.console.notifier.queues import RoundRobinQueues, Timers
from amends.console.views.causes import WAITING_PARENTS, Cause
from amends.console.views.incident_versions import is_open, is_stale_tombstone
from amends.console.views.read_model import ConsumedRecord
from amends.schemas.commands import Incident
from amends.schemas.keys import incident_id_of
from amends.schemas.rules.incident_decisions import BLOCKED_KIND, PAUSED_KIND, SHARED_KINDS
from amends.schemas.rules.operator_actions import is_unattributed_record
from amends.schemas.serialization.codec import UnreadableRecord, decode_as

CLOSED_MAX = 50_000
"""How many closed incidents are remembered, to recognise a stale record that would reopen one."""

PARENT_WAIT_MS = 15 * 60_000
"""How long a parent may wait for a child that has no incident, as it does while the child's undo is being retried."""

_REFUSED = "refused"
Subject = str | Cause
"""An existing page, by the id of its incident, or a cause that has no page yet."""


class PageBacklog:
    """The pending pages of one sink.

    Load the stored pages with `recall` first. Then pass the whole incidents topic to `observe`, before calling `next`.
    """

    def __init__(self, policy: PagePolicy | None = None) -> None:
        self._policy = policy or PagePolicy()
        # Each request needs its own decision before it expires, so an approver must see every one.
        self.incidents = IncidentIndex(is_grouped=self._policy.audience is not Audience.APPROVERS)
        self._pages: dict[str, Page] = {}
        self._open_pages: dict[Cause, dict[str, None]] = {}
        self._unseen: set[str] = set()  # incidents that are known only from a stored page
        self._closed: OrderedDict[str, None] = OrderedDict()  # closed incidents that need no request, oldest first
        self._changed: dict[Subject, None] = {}
        self._held: dict[Cause, int] = {}  # when each cause's first page is due
        self._timers = Timers[Subject]()
        self._waiting = RoundRobinQueues[Subject]()
        self._aside: dict[Subject, int] = {}  # when each rejected page is due for a retry
        self.unreadable: dict[str, str] = {}
        """The decoding error, by incident id, for incidents whose latest record this version cannot read."""

    @property
    def waiting(self) -> int:
        return len(self._waiting)

    @property
    def refused(self) -> int:
        return len(self._aside)

    @property
    def next_timer_at_ms(self) -> int | None:
        return self._timers.next_at_ms

    def recall(self, page: Page) -> None:
        """Load a stored page."""
        incident = page.incident
        self.incidents.forget(incident.incident_id)
        self._store(page)
        # An open incident of a tool or lane is not restored. If 0.8.0 wrote its closing record, compaction may have
        # replaced that with another partition's record, and the incident would then stay open forever.
        if not (incident.kind in SHARED_KINDS and is_open(incident)):
            self.incidents.apply(incident)
        if page.triggers and incident.opened_at_ms > page.opened_at_ms:  # it outlasted the opening that started it
            self.incidents.outages[self.incidents.find_cause(incident)].add(
                page.opened_at_ms, incident.opened_at_ms - 1
            )
        if is_open(incident):
            self._unseen.add(incident.incident_id)
        self._note_change(incident)

    def observe(self, record: ConsumedRecord) -> list[Page]:
        """Apply the next record of the incidents topic, and return the pages to store without sending them.

        Those pages preserve what compaction would lose: an acknowledgement, or the state before a stale record.
        """
        name = incident_id_of(record.key or b"").decode(errors="replace")
        if record.value is None and is_stale_tombstone(record.headers, self.incidents.current(name)):
            return []
        self.unreadable.pop(name, None)
        self._unseen.discard(name)
        if record.value is None:
            self._delete(name)
            return []
        try:
            incident = decode_as(Incident, record.value, record)
        except UnreadableRecord as error:
            self.unreadable[name] = str(error)
            return []
        if incident.kind in (PAUSED_KIND, BLOCKED_KIND):  # an operator did it on purpose
            return []
        if not self._policy.audience.takes(incident):
            known = self.incidents.current(name)
            if known is None or not is_open(known):  # a page from before the sinks were changed is still resolved
                return []
        if not self.incidents.apply(incident):
            current = self.incidents.on_partition(incident.incident_id, incident.partition)
            page = replace(self._pages.get(incident.incident_id, Page(current)), incident=current)
            return [] if self.is_kept(page) else [page]
        self._note_change(incident)
        return self._acknowledge(incident) if shows_operator(incident) else []

    def next(self, now_ms: int) -> Page | None:
        """Return the next page to send, or None if no page is pending. `now_ms` is the time of day."""
        while self._unseen:  # deleted from the topic and compacted away
            self._delete(self._unseen.pop())
        self._changed.update(dict.fromkeys(self._timers.pop_due(now_ms)))
        changed, self._changed = self._changed, {}
        for subject in changed:
            self._requeue(subject, now_ms)
        while (first := self._waiting.first()) is not None:
            if (page := self._pending_page(first, now_ms)) is not None:
                return page
            self._waiting.take_out(first)
        return None

    def summarise(self, page: Page) -> Page:
        """Return the page with the current size of its cause."""
        return (
            replace(page, impact=self.incidents.impact(self.incidents.find_cause(page.incident)))
            if page.triggers
            else page
        )

    def is_expired(self, page: Page, before_ms: int) -> bool:
        """Return whether a stored page needs no more requests, and its incident closed before that time."""
        name = page.incident.incident_id
        current = self.incidents.current(name) or page.incident
        if page.stage is not PageStage.RESOLVED or not self._is_idle(name) or is_open(current):
            return False
        return (current.closed_at_ms or current.opened_at_ms) < before_ms

    def is_kept(self, page: Page) -> bool:
        return self._pages.get(page.incident.incident_id) == page

    def kept(self, page: Page) -> None:
        """Record that the page is stored in Kafka, where the next leader will find it."""
        self._store(page)
        self._note_change(page.incident)

    def mark_attempted(self, page: Page) -> None:
        """Record that a request was made for the page, whatever its result."""
        name = page.incident.incident_id
        self._aside.pop(name, None)
        self._waiting.put(name, _queue_of(page))
        self._waiting.mark_attempted(name)

    def put_aside(self, page: Page, until_ms: int) -> None:
        self._waiting.take_out(page.incident.incident_id)
        self._aside[page.incident.incident_id] = until_ms
        self._changed[page.incident.incident_id] = None

    def _store(self, page: Page) -> None:
        name = page.incident.incident_id
        cause = self.incidents.find_cause(page.incident)
        before = self._pages.get(name)
        self._pages[name] = page
        if page.triggers:
            self._open_pages.setdefault(cause, {})[name] = None
            outage = self.incidents.outages.setdefault(cause, Outage(page.opened_at_ms))
            outage.began_at_ms = min(outage.began_at_ms, page.opened_at_ms)
        if (
            before is not None
            and before.triggers
            and not (page.triggers and self.incidents.find_cause(before.incident) == cause)
        ):
            cause = self.incidents.find_cause(before.incident)
            del self._open_pages[cause][name]
            if not self._open_pages[cause]:
                del self._open_pages[cause], self.incidents.outages[cause]

    def _note_change(self, incident: Incident) -> None:
        """Schedule a new look at the pages that a change to this incident or its page can affect."""
        name = incident.incident_id
        for cause in (self.incidents.find_cause(incident), WAITING_PARENTS):
            self._changed[cause] = None
            if len(names := self._open_pages.get(cause, {})) == 1:
                self._changed.update(dict.fromkeys(names))
        if not self._is_idle(name):
            self._changed[name] = None
        current = self.incidents.current(name)
        self._closed.pop(name, None)
        if self._is_idle(name) and (current is None or not is_open(current)):
            self._dequeue(name)
            self._changed.pop(name, None)
            self._closed[name] = None
        while len(self._closed) > CLOSED_MAX:
            oldest, _ = self._closed.popitem(last=False)
            self.incidents.forget(oldest)
            self._pages.pop(oldest, None)
            self._unseen.discard(oldest)

    def _is_idle(self, name: str) -> bool:
        return name not in self._pages or self._pages[name].stage is PageStage.RESOLVED

    def _acknowledge(self, record: Incident) -> list[Page]:
        names = self._open_pages.get(self.incidents.find_cause(record), {})
        pages = [self._pages[name] for name in names] if len(names) == 1 else []
        at_ms = record.opened_at_ms if is_open(record) else (record.closed_at_ms or 0) - 1
        fresh = (page for page in pages if not page.acknowledged and not page.is_legacy)
        return [replace(page, acknowledged=True) for page in fresh if at_ms >= page.opened_at_ms]

    def _delete(self, name: str) -> None:
        """Treat an incident that an operator deleted from the topic as closed."""
        self.incidents.close(name)
        if (incident := self.incidents.current(name)) is not None:
            self._note_change(incident)

    def _pending_page(self, subject: Subject, now_ms: int) -> Page | None:
        if isinstance(subject, Cause):
            free = (each for each in self.incidents.open_incidents(subject) if self._is_idle(each.incident_id))
            first = None if subject in self._open_pages else min(free, key=age_order, default=None)
            if first is None:
                return None
            page = start_page(self._pages.get(first.incident_id), first)
            return replace(page, acknowledged=is_unattributed_record(first) or self.incidents.is_acknowledged(subject))
        if self._is_idle(subject):
            return None
        page = self._pages[subject]
        current = self.incidents.current(subject)
        cause = self.incidents.find_cause(page.incident)
        is_over = page.triggers and (current is None or has_own_incident_ended(page, current))
        if is_over and len(self._open_pages[cause]) == 1:
            is_over = not self.incidents.continues(cause, page.opened_at_ms)
        due_at_ms = escalation_due_at_ms(page, self._policy)
        escalates = due_at_ms is not None and due_at_ms <= now_ms and not self.incidents.is_acknowledged(cause)
        pending = next_page(page, current or page.incident, is_over=is_over, escalates=escalates)
        if pending is not None and is_over and not page.is_legacy:
            return replace(pending, incident=self.incidents.with_outage_end(pending.incident))
        return pending

    def _requeue(self, subject: Subject, now_ms: int) -> None:
        if isinstance(subject, Cause):
            self._requeue_cause(subject, now_ms)
        elif (page := self._pending_page(subject, now_ms)) is None:
            self._dequeue(subject)
            due_at_ms = None if self._is_idle(subject) else escalation_due_at_ms(self._pages[subject], self._policy)
            if due_at_ms is not None and due_at_ms > now_ms:
                self._timers.set(subject, due_at_ms)
        elif self._aside.get(subject, 0) > now_ms:
            self._timers.set(subject, self._aside[subject])
        else:
            self._waiting.put(subject, _REFUSED if subject in self._aside else _queue_of(page))

    def _requeue_cause(self, cause: Cause, now_ms: int) -> None:
        wait_ms = max(self._policy.group_wait_ms, PARENT_WAIT_MS if cause == WAITING_PARENTS else 0)
        if cause in self._open_pages or not self.incidents.has_open(cause):
            self._held.pop(cause, None)
            self._dequeue(cause)
        elif self._held.setdefault(cause, now_ms + wait_ms) > now_ms:
            self._timers.set(cause, self._held[cause])
        else:
            self._waiting.put(cause, (True, cause.kind, cause.lane))

    def _dequeue(self, subject: Subject) -> None:
        self._waiting.take_out(subject)
        self._aside.pop(subject, None)


def _queue_of(page: Page) -> tuple[bool, str, str]:
    return page.triggers, page.incident.kind, page.incident.lane

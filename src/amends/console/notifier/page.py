"""The state machine of a page: what one sink has been sent about one cause, and what to send next. No I/O.

| Page stage | Its outage continues                       | Its outage is over                            |
|------------|--------------------------------------------|-----------------------------------------------|
| TRIGGERING | send again                                 | RESOLVING (the sink may have got the trigger) |
| TRIGGERED  | TRIGGERING, if it is due for an escalation | RESOLVING                                     |
| RESOLVING  | send again                                 | send again                                    |

A page is stored as TRIGGERING or RESOLVING before it is sent. A notifier that finds it in one of these stages therefore
knows that the sink may have received it.

A page is stored and deduplicated under the id of the incident that started it. The pages of 0.2.0, one for each
incident, are therefore valid pages too.
"""

from __future__ import annotations

from dataclasses import dataclass, field, replace
from enum import StrEnum

from amends.console.views.incident_versions import is_open
from amends.console.views.money import Money
from amends.schemas._record import Record
from amends.schemas.commands import Incident
from amends.schemas.rules.approvals import APPROVAL_INCIDENT
from amends.schemas.rules.incident_decisions import SHARED_KINDS
from amends.schemas.serialization.codec import UnreadableRecord, decode_as, encode


class PageStage(StrEnum):
    TRIGGERING = "triggering"
    TRIGGERED = "triggered"
    RESOLVING = "resolving"
    RESOLVED = "resolved"


class Audience(StrEnum):
    """Who reads a sink, which decides whether it gets approval requests, other incidents, or both."""

    EVERYONE = "everyone"
    OPERATORS = "operators"
    APPROVERS = "approvers"

    def takes(self, incident: Incident) -> bool:
        return self is Audience.EVERYONE or (incident.kind == APPROVAL_INCIDENT) == (self is Audience.APPROVERS)


class PagePolicy(Record):
    """When pages are sent and escalated. The notifier's settings describe the fields."""

    group_wait_ms: int = 0
    escalate_after_ms: int = 0
    escalations_max: int = 0
    audience: Audience = Audience.EVERYONE


class Impact(Record):
    """The open incidents of a page's cause at the time of a request."""

    example: Incident  # the oldest
    incidents: int = 0
    workflows: int = 0
    amounts: tuple[Money, ...] = ()
    is_grouped: bool = True  # later incidents with the cause join this page


@dataclass(frozen=True, slots=True)
class Page:
    """The latest page that an incident started. The default values mean that it has started none."""

    incident: Incident  # its last known state
    stage: PageStage = PageStage.RESOLVED
    number: int = 0  # increases with each page that the incident starts
    opened_at_ms: int = 0  # identifies the opening that this page is for
    accepted_at_ms: int = 0  # when the sink accepted the trigger or the latest escalation
    escalations: int = 0
    acknowledged: bool = False
    is_legacy: bool = False  # it was sent by 0.2.0, so it never escalates
    impact: Impact | None = field(default=None, compare=False)  # not stored

    @property
    def triggers(self) -> bool:
        return self.stage in (PageStage.TRIGGERING, PageStage.TRIGGERED)


def start_page(last: Page | None, incident: Incident) -> Page:
    """Return a new page for an open incident, whose previous page was `last`."""
    return Page(incident, PageStage.TRIGGERING, 1 if last is None else last.number + 1, incident.opened_at_ms)


def next_page(last: Page, incident: Incident, *, is_over: bool, escalates: bool) -> Page | None:
    """Return what to send after `last`, given its incident's current state, or None if the sink is up to date."""
    if last.stage is PageStage.RESOLVED:
        return None
    if last.stage is PageStage.RESOLVING or is_over:
        return replace(last, incident=incident, stage=PageStage.RESOLVING)
    if last.stage is PageStage.TRIGGERING:
        return replace(last, incident=incident)
    if escalates:
        return replace(last, incident=incident, stage=PageStage.TRIGGERING, escalations=last.escalations + 1)
    return None


def mark_page_accepted(page: Page, now_ms: int) -> Page:
    """Return the page's state after the sink has accepted it."""
    if page.triggers:
        return replace(page, stage=PageStage.TRIGGERED, accepted_at_ms=now_ms)
    return replace(page, stage=PageStage.RESOLVED)


def escalation_due_at_ms(page: Page, policy: PagePolicy) -> int | None:
    """Return when a page escalates unless it is acknowledged first, or None if it does not escalate."""
    waits = page.stage is PageStage.TRIGGERED and not page.acknowledged and not page.is_legacy
    return (
        page.accepted_at_ms + policy.escalate_after_ms if waits and page.escalations < policy.escalations_max else None
    )


def has_own_incident_ended(page: Page, incident: Incident) -> bool:
    """Return whether the opening that started the page has ended, given the incident's current state."""
    # Each partition reports an incident of a tool or lane with its own time, but they count as one outage.
    has_reopened = incident.opened_at_ms != page.opened_at_ms and incident.kind not in SHARED_KINDS
    return has_reopened or not is_open(incident)


# --- storage format ---------------------------------------------------------------------------------------------------

HEADER = "amends-page"


def encode_page(page: Page) -> tuple[bytes, bytes]:
    """Encode a page as a record value (the incident) and a `HEADER` value. New header fields must be appended.

    A page can stay open long after its own incident has closed, so it is stored without the text that quotes users'
    data. The incidents topic has that. Only a record that protects an open incident from a stale one is complete.
    """
    is_complete = page.stage is PageStage.RESOLVED and is_open(page.incident)
    incident = page.incident if is_complete else replace(page.incident, detail="", attributes={})
    added = "" if page.is_legacy else f" {page.accepted_at_ms} {page.escalations} {page.acknowledged:d}"
    return encode(incident), f"{page.stage} {page.number} {page.opened_at_ms}{added}".encode()


def decode_page(value: bytes | None, header: bytes | None) -> Page:
    """Decode a stored page. Raises UnreadableRecord."""
    try:
        stage, number, opened_at_ms, *added = (header or b"").decode().split()
        page = Page(decode_as(Incident, value), PageStage(stage), int(number), int(opened_at_ms))
        if not added:
            return replace(page, is_legacy=True)
        accepted_at_ms, escalations, acknowledged = map(int, added[:3])
        return replace(page, accepted_at_ms=accepted_at_ms, escalations=escalations, acknowledged=bool(acknowledged))
    except ValueError as error:
        raise UnreadableRecord(f"not a page this version can read: {error}") from error

"""Builds the HTTP request for a page, for PagerDuty, Slack and generic webhooks. No I/O.

PagerDuty (Events API v2) gets a `trigger`, then a `resolve`. Route by `class` (kind), `component` (tool) or `group`
(lane). An escalation is a `trigger` with severity `critical` and the same `dedup_key`. It joins the open alert, so use
an escalation sink to notify anyone. A repeated request makes no second alert, unless the first was resolved manually in
between.

Slack gets one message on opening, one for each escalation and one on closing. A repeated request appears twice.

A webhook gets `page.triggered`, then `page.resolved` with the same `key`. Both are signed as in Standard Webhooks; the
secret is `whsec_` plus the output of `openssl rand -base64 32`. An escalation is another `page.triggered` with the same
`key`, a new `webhook-id` and `escalation` above 0. A repeated request has the same `webhook-id`: drop it and answer
2xx. A webhook's body is `{"type", "timestamp", "data"}`. In `data`:

- `key`, `source`, `title`, `text`: The page's id, the topic prefix, and the text for people.
- `kind`, `tool_name`, `lane`: The cause.
- `incident_id`, `workflow_id`, `agent_id`, `opened_at_ms`: The incident that started the page.
- `incidents`, `workflows`, `amounts`: What is open, such as `40`, `40` and
  `[{"amount": "1020.50", "currency": "EUR"}]`.
- `escalation`: How often the page has escalated.
- `url`, `runbook_url`: The cause in the console, or `""` without one, and its runbook section.
"""

from __future__ import annotations

import json
import re
from collections.abc import Mapping
from dataclasses import dataclass, field

from amends.console.notifier.page import Impact, Page
from amends.console.notifier.templates import page_link, page_runbook, page_text, page_time, page_title, shorten_middle
from amends.schemas.text import escape_line
from amends.tools.signing.standard_webhooks import sign

SLACK_CHARACTERS_MAX = 3_900
"""Slack splits messages that are longer than 4,000 characters."""
TOKEN_CHARACTERS_MIN = 6


@dataclass(frozen=True, slots=True, repr=False)
class SinkRequest:
    """A JSON POST request. The URL and the body may contain secrets."""

    url: str
    body: bytes
    headers: Mapping[str, str] = field(default_factory=dict)


def page_dedup_key(page: Page, source: str) -> str:
    """Return a page's deduplication key, which is stable across re-sends and changes when the incident reopens.

    The page number alone is not enough: it restarts if the stored pages are lost, and a tool's circuit breaker has the
    same incident id in every installation.

    Args:
        source: Distinguishes this installation from others that page the same operators.
    """
    key = f"{source}-{page.incident.incident_id}-{page.number}-{page.opened_at_ms}"
    return key.replace(".", "_")  # a webhook-id must not contain dots


@dataclass(frozen=True, slots=True, repr=False)
class PagerDuty:
    """The PagerDuty Events API v2, which merges events with the same `dedup_key`."""

    source: str
    url: str
    routing_key: str
    console_url: str = ""
    escalations_only: bool = False
    approvals_only: bool = False

    @property
    def name(self) -> str:
        return _name("pagerduty", self)

    def request(self, page: Page, now_ms: int) -> SinkRequest:
        event = {"routing_key": self.routing_key, "dedup_key": page_dedup_key(page, self.source)}
        if not page.triggers:
            return SinkRequest(self.url, _json({**event, "event_action": "resolve"}))
        incident = page.incident
        about = {"component": incident.tool_name, "group": incident.lane, "class": incident.kind}
        about["timestamp"] = page_time(page)
        fields = _fields(page, self.console_url)
        shown = {name: escape_line(value) if isinstance(value, str) else value for name, value in fields.items()}
        payload = {
            "summary": page_title(page),
            "source": self.source,
            "severity": "critical" if page.escalations else "error",
            **{name: escape_line(value) for name, value in about.items() if value},
            "custom_details": {"text": page_text(page, self.console_url), **shown},
        }
        links = [{"href": fields["url"], "text": "amends console"}, {"href": fields["runbook_url"], "text": "Runbook"}]
        linked = {"links": links} if self.console_url else {}
        return SinkRequest(self.url, _json({**event, "event_action": "trigger", "payload": payload, **linked}))


@dataclass(frozen=True, slots=True, repr=False)
class Webhook:
    """A webhook signed according to Standard Webhooks. The receiver should drop a repeated `webhook-id`.

    An escalation is another `page.triggered` with the same key, so that receivers need to know no other type.
    """

    source: str
    url: str
    secret: str
    console_url: str = ""
    escalations_only: bool = False
    approvals_only: bool = False

    @property
    def name(self) -> str:
        return _name("webhook", self)

    def request(self, page: Page, now_ms: int) -> SinkRequest:
        key = page_dedup_key(page, self.source)
        event = "triggered" if page.triggers else "resolved"
        data = {"key": key, "source": self.source, "title": page_title(page), "text": page_text(page, self.console_url)}
        when = {"timestamp": at} if (at := page_time(page)) else {}
        body = _json({"type": f"page.{event}", **when, "data": {**data, **_fields(page, self.console_url)}})
        name = f"{key}-{event}"
        at_s = now_ms // 1000
        name += f"-{page.escalations}" if page.triggers and page.escalations else ""
        signature = sign(name, at_s, body, self.secret)
        headers = {"webhook-id": name, "webhook-timestamp": str(at_s), "webhook-signature": signature}
        return SinkRequest(self.url, body, headers)


@dataclass(frozen=True, slots=True, repr=False)
class Slack:
    """A Slack incoming webhook. It cannot deduplicate or edit messages, so a resolution is a second message."""

    source: str
    url: str
    console_url: str = ""
    escalations_only: bool = False
    approvals_only: bool = False

    @property
    def name(self) -> str:
        return _name("slack", self)

    def request(self, page: Page, now_ms: int) -> SinkRequest:
        when = f"{'Opened' if page.triggers else 'Closed'} at {at}\n" if (at := page_time(page)) else ""
        text = f"[{self.source}] {page_title(page)}\n{when}{page_text(page, self.console_url)}"
        # Part of the text comes from agents and external services. Escape it, so that it cannot mention <!channel> or
        # disguise a link.
        plain = shorten_middle(
            SLACK_CHARACTERS_MAX, text.replace("&", "&amp;").replace("<", "&lt;").replace(">", "&gt;")
        )
        return SinkRequest(
            self.url, _json({"text": plain, "mrkdwn": False, "unfurl_links": False, "unfurl_media": False})
        )


Sink = PagerDuty | Webhook | Slack


def sink_secrets(sink: Sink) -> list[str]:
    """Return the texts that must be removed from a sink's response before it is logged, longest first."""
    own = sink.routing_key if isinstance(sink, PagerDuty) else sink.secret if isinstance(sink, Webhook) else ""
    # An error page may quote the URL or only a part of it, and any part after the host may be the token.
    _, *parts = re.split(r"[/?&=#]", sink.url.partition("://")[2])
    found = {own, own.removeprefix("whsec_"), sink.url, *(part for part in parts if len(part) >= TOKEN_CHARACTERS_MIN)}
    return sorted(found - {""}, key=len, reverse=True)


def _name(kind: str, sink: Sink) -> str:
    return f"{kind}-escalation" if sink.escalations_only else f"{kind}-approval" if sink.approvals_only else kind


def _fields(page: Page, console_url: str) -> dict[str, object]:
    incident = page.incident
    impact = page.impact or Impact(page.incident)
    return {
        "incident_id": incident.incident_id,
        "kind": incident.kind,
        "workflow_id": incident.workflow_id,
        "tool_name": incident.tool_name,
        "lane": incident.lane,
        "agent_id": incident.agent_id,
        "opened_at_ms": page.opened_at_ms,
        "incidents": impact.incidents,
        "workflows": impact.workflows,
        "amounts": [{"amount": f"{money.amount:f}", "currency": money.currency} for money in impact.amounts],
        "escalation": page.escalations,
        "url": page_link(page, console_url),
        "runbook_url": page_runbook(page, console_url),
    }


def _json(document: Mapping[str, object]) -> bytes:
    return json.dumps(document, separators=(",", ":")).encode()

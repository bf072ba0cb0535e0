"""A sink's reason for an error reaches the operator without secrets, and pages carry the incident's time."""

from __future__ import annotations

import json
import threading
from dataclasses import replace
from http.server import BaseHTTPRequestHandler, HTTPServer
from types import SimpleNamespace

import pytest
from tests.support.pager import ROUTING_KEY, WEBHOOK_SECRET, opened

from amends.console.notifier.backoff import DeliveryVerdict
from amends.console.notifier.health import check_notifier_health
from amends.console.notifier.http import PagePoster
from amends.console.notifier.page import Page, PageStage
from amends.console.notifier.sender import PageSender
from amends.console.notifier.sinks import PagerDuty, Slack, Webhook
from amends.schemas.serialization.codec import encode

PAGE = Page(opened("a"), PageStage.TRIGGERING, 1, 10_000)
WRONG_LENGTH = (
    '{"status":"invalid event","errors":["Length of \'routing_key\' is incorrect (should be 32 characters)"]}'
)


@pytest.mark.parametrize(
    ("body", "verdict", "reason"),
    [
        ("Invalid routing key", DeliveryVerdict.FAILED, "Invalid routing key"),
        (WRONG_LENGTH, DeliveryVerdict.FAILED, "should be 32 characters"),
        (f'too long\x1b\n{{"routing_key":"{ROUTING_KEY}"}} at /s3cret-path', DeliveryVerdict.REFUSED, "too long"),
    ],
)
def test_the_reason_for_a_400_is_logged_and_shown_in_health(body, verdict, reason, caplog):
    class Handler(BaseHTTPRequestHandler):
        def do_POST(self):
            self.rfile.read(int(self.headers["Content-Length"]))
            self.send_response(400)
            self.end_headers()
            self.wfile.write(body.encode())

    with HTTPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.handle_request, daemon=True).start()
        sink = PagerDuty("shop", f"http://127.0.0.1:{server.server_port}/s3cret-path", ROUTING_KEY)
        sender = PageSender("pagerduty", post=PagePoster(sink, 30_000), keep=lambda _: None, now_ms=lambda: 0, gap_ms=0)
        sender.observe(SimpleNamespace(key=b"a", value=encode(opened("a")), headers=()))
        sender.deliver()
    health = check_notifier_health([SimpleNamespace(sender=sender, polled_at_ms=9, problem="")], 9, 5)
    assert sender.answers[verdict] == 1
    for output in (caplog.text, repr(health)):
        assert reason in output
        assert not [secret for secret in (ROUTING_KEY, "s3cret", "\x1b") if secret in output]


def test_a_late_page_carries_the_time_at_which_its_incident_opened():
    at = "1970-01-01T00:00:10.000+00:00"
    sinks = PagerDuty("s", "", ROUTING_KEY), Webhook("s", "", WEBHOOK_SECRET), Slack("s", "")
    pagerduty, webhook, slack = (json.loads(sink.request(PAGE, 9_000_000).body) for sink in sinks)
    assert pagerduty["payload"]["timestamp"] == webhook["timestamp"] == at
    assert at in slack["text"]


def test_the_fields_that_pagerduty_displays_are_escaped():
    page = replace(PAGE, incident=replace(PAGE.incident, workflow_id="a\u202e\nb"))
    payload = json.loads(PagerDuty("s", "", ROUTING_KEY).request(page, 0).body)["payload"]
    assert payload["custom_details"]["workflow_id"] == r"a\u202e\nb"

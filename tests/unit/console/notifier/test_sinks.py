"""Notifier sinks: the requests that they send, how responses are handled, and that secrets stay hidden."""

from __future__ import annotations

import contextlib
import socket
import threading
import time
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path

import pytest
from tests.support.pager import HANG_UP, ROUTING_KEY, WEBHOOK_SECRET, Service, closed, opened, serving, variables_of

from amends.common.config.loader import load_settings
from amends.console.cli.app import run
from amends.console.cli.exit_codes import FAILED, OK, USAGE
from amends.console.notifier.backoff import (
    DeliveryResult,
    DeliveryVerdict,
    SinkBackoff,
    next_sink_backoff,
)
from amends.console.notifier.http import PagePoster
from amends.console.notifier.page import Page, PageStage
from amends.console.notifier.settings import NotifierSettings
from amends.console.notifier.sinks import Slack
from amends.console.notifier.templates import page_text, page_title
from amends.schemas.rules.retries import RETRY_AFTER_MAX_MS
from amends.tools.signing.standard_webhooks import verify

TRIGGER = Page(opened("a"), PageStage.TRIGGERING, 1, 10_000)
RESOLVE = replace(TRIGGER, incident=closed(TRIGGER.incident), stage=PageStage.RESOLVING)


@pytest.fixture
def service(monkeypatch: pytest.MonkeyPatch) -> Iterator[Service]:
    """It stands for all three sinks."""
    with serving() as service:
        for name, value in variables_of(service, service, service).items():
            monkeypatch.setenv(name, value)
        yield service


def post(name: str, *pages: Page) -> list[DeliveryResult]:
    settings = load_settings(NotifierSettings, "notifier")
    (sink,) = [each for each in settings.sinks("shop.eu") if each.name == name]
    return [PagePoster(sink, settings.request_ms)(page) for page in pages]


def test_pagerduty_is_given_one_key_for_a_page_and_its_end_and_another_for_the_next(service: Service) -> None:
    post("pagerduty", TRIGGER, RESOLVE, replace(TRIGGER, number=2))
    trigger, resolve, again = service.taken()
    assert resolve == {"routing_key": ROUTING_KEY, "dedup_key": trigger["dedup_key"], "event_action": "resolve"}
    assert again["dedup_key"] != trigger["dedup_key"]
    assert trigger["event_action"] == "trigger"
    required = [trigger["payload"][name] for name in ("summary", "source", "severity")]
    assert required == ["charge of a: undo failed", "shop.eu", "error"]
    assert trigger["payload"]["custom_details"]["text"].splitlines() == [
        "To do: look.",
        "Current status: amends incidents show a",
        "Full timeline: amends workflows show 'order 1'",
    ]


def test_a_webhook_is_signed_and_has_the_same_id_whenever_it_is_sent(service: Service) -> None:
    began_at_ms = time.time_ns() // 1_000_000
    post("webhook", TRIGGER, TRIGGER, RESOLVE)
    ids = [verify(each.headers, each.body, [WEBHOOK_SECRET], began_at_ms) for each in service.posted]
    assert ids == [f"shop_eu-a-1-10000-{event}" for event in ("triggered", "triggered", "resolved")]
    assert [each["type"] for each in service.taken()] == ["page.triggered", "page.triggered", "page.resolved"]


def test_a_reopened_incident_gets_a_new_webhook_id_although_the_page_count_restarts(service: Service) -> None:
    post("webhook", TRIGGER, Page(opened("a", 30), PageStage.TRIGGERING, 1, 30_000))
    first, second = (each.headers["webhook-id"] for each in service.posted)
    assert first != second


def test_agent_text_cannot_mention_a_slack_channel_and_truncation_keeps_the_advice(service: Service) -> None:
    incident = replace(TRIGGER.incident, summary="<!channel>" * 500, detail=f"Why: {'x' * 50_000} To do: look.")
    post("slack", replace(TRIGGER, incident=incident), RESOLVE)
    trigger, resolve = (each["text"] for each in service.taken())
    assert "<" not in trigger
    assert "To do: look." in trigger
    assert len(trigger) < 4_000
    assert "Closed by ann." in resolve


@pytest.mark.parametrize("character", ["&", "'", "\x1b"])
def test_a_page_is_one_message_in_slack_however_its_text_grows_by_escaping(service: Service, character: str) -> None:
    long = character * 4_096
    incident = replace(TRIGGER.incident, summary=long, detail=long, workflow_id=long)
    end = replace(closed(incident), closed_by=long)
    post("slack", replace(TRIGGER, incident=incident), replace(RESOLVE, incident=end))
    texts = [each["text"] for each in service.taken()]
    assert [len(text) < 4_000 and text.endswith("amends incidents show a") for text in texts] == [True, True]


@pytest.mark.parametrize("name", ["a\x03touch x\n", "a\n", "--kafka=theirs:9092", "\\';id;'", "a\u202eb", "a" * 4_096])
def test_a_workflow_id_that_is_unsafe_for_a_shell_or_terminal_appears_in_no_command(name: str) -> None:
    incident = replace(TRIGGER.incident, workflow_id=name, summary=name, detail=name)
    page, end = (
        replace(TRIGGER, incident=incident),
        replace(RESOLVE, incident=replace(closed(incident), closed_by=name)),
    )
    assert page_text(page).endswith("Current status: amends incidents show a")
    assert f"{page_title(page)}{page_text(page)}{page_text(end)}".replace("\n", "").isprintable()


@pytest.mark.parametrize(
    ("status", "verdict"),
    [
        (200, DeliveryVerdict.TAKEN),
        (400, DeliveryVerdict.REFUSED),
        *((status, DeliveryVerdict.FAILED) for status in (302, 403, 404, 429, 500, HANG_UP)),
    ],
)
def test_only_a_2xx_is_a_delivery_and_no_redirect_is_followed(
    service: Service, status: int, verdict: DeliveryVerdict
) -> None:
    service.status, service.headers = status, {"Location": service.url}
    (answer,) = post("slack", TRIGGER)
    assert answer.verdict is verdict
    assert answer.message == (f"HTTP {status}" if status else "RemoteDisconnected")


@pytest.mark.parametrize("as_proxy", [False, True], ids=["sink", "proxy"])
def test_an_answer_that_drips_for_ever_is_given_up_on(monkeypatch: pytest.MonkeyPatch, as_proxy: bool) -> None:
    ended = threading.Event()

    def drip(server: socket.socket) -> None:
        with contextlib.suppress(OSError), server.accept()[0] as line:
            while not ended.wait(0.02):  # a status line may have 65,536 bytes: twenty minutes
                line.sendall(b"H")

    with socket.create_server(("127.0.0.1", 0)) as server:
        here = f"http://127.0.0.1:{server.getsockname()[1]}"
        monkeypatch.setenv("no_proxy", "127.0.0.1")
        monkeypatch.setenv("https_proxy", here)
        server.settimeout(60)
        dripping = threading.Thread(target=drip, args=(server,))
        dripping.start()
        try:
            answer = PagePoster(Slack("amends", "https://slack.invalid/geheim" if as_proxy else here), 500)(TRIGGER)
        finally:
            ended.set()
            dripping.join()
    assert answer == DeliveryResult(DeliveryVerdict.FAILED, "TimeoutError")


@pytest.mark.parametrize(
    ("retry_after", "wait_ms"),
    [
        ("30", 30_000),
        ("inf", RETRY_AFTER_MAX_MS),
        ("Fri, 31 Dec 2999 23:59:59 GMT", RETRY_AFTER_MAX_MS),
        *((retry_after, 1_000) for retry_after in ("Fri, 31 Dec 1999 23:59:59 GMT", "soon", "-5", "nan")),
    ],
)
def test_a_sink_is_left_alone_for_as_long_as_it_asks_within_reason(
    service: Service, retry_after: str, wait_ms: int
) -> None:
    service.status, service.headers = 429, {"Retry-After": retry_after}
    (answer,) = post("slack", TRIGGER)
    assert next_sink_backoff(SinkBackoff(), answer, 0, 1).next_at_ms == wait_ms


@pytest.mark.parametrize(
    ("status", "code", "words"), [(202, OK, "taken (HTTP 202)"), (404, FAILED, "failed (HTTP 404)")]
)
def test_a_test_page_goes_to_every_sink_without_a_broker(
    service: Service, capsys: pytest.CaptureFixture[str], status: int, code: int, words: str
) -> None:
    service.status = status
    assert run(["notifier", "test"]) == code
    assert capsys.readouterr().out.splitlines() == [f"{sink}: {words}" for sink in ("pagerduty", "webhook", "slack")]


@pytest.mark.usefixtures("service")
def test_no_secret_of_a_sink_is_shown_with_the_settings(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    (tmp_path / "slack").write_text("https://geheim.example.com/services/geheim\n")
    monkeypatch.delenv("AMENDS_NOTIFIER__SLACK_URL")
    monkeypatch.setenv("AMENDS_NOTIFIER__SLACK_URL_FILE", str(tmp_path / "slack"))
    assert run(["config", "show", "notifier", "--json"]) == OK
    settings = load_settings(NotifierSettings, "notifier")
    shown = f"{capsys.readouterr().out} {settings!r} {settings.sinks('amends')!r}"
    assert "AMENDS_NOTIFIER__SLACK_URL_FILE" in shown
    assert "geheim" not in shown
    assert WEBHOOK_SECRET not in shown


@pytest.mark.parametrize(
    ("given", "words"),
    [
        ({}, "no sink is configured"),
        ({"SLAK_URL": "https://example.com/geheim"}, "did you mean AMENDS_NOTIFIER__SLACK_URL?"),
        ({"SLACK_URL": "https://example.com/geheim \n"}, "AMENDS_NOTIFIER__SLACK_URL: expected an ASCII URL"),
        ({"PAGERDUTY_ROUTING_KEY": "geheim\n"}, "AMENDS_NOTIFIER__PAGERDUTY_ROUTING_KEY: the key contains whitespace"),
        ({"SLACK_URL": "file:///geheim"}, "AMENDS_NOTIFIER__SLACK_URL: expected an ASCII URL"),
        ({"WEBHOOK_URL": "https://example.com/geheim"}, "AMENDS_NOTIFIER__WEBHOOK_SECRET: set both or neither"),
        ({"WEBHOOK_URL": "https://example.com", "WEBHOOK_SECRET": "geheim"}, "a signing secret must be whsec_"),
        ({"WEBHOOK_URL": "https://example.com", "WEBHOOK_SECRET": "whsec_" + "A" * 28}, "24 to 64 bytes"),
    ],
)
def test_settings_that_would_send_no_page_are_rejected_by_name_and_not_shown(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch, given: dict[str, str], words: str
) -> None:
    for name, value in given.items():
        monkeypatch.setenv(f"AMENDS_NOTIFIER__{name}", value)
    assert run(["notifier", "--kafka", "127.0.0.1:1"]) == USAGE
    output = capsys.readouterr().err
    assert words in output
    assert "geheim" not in output

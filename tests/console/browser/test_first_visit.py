"""A new installation in Chromium: the login, the empty pages, and the advisor."""

from __future__ import annotations

import re

import pytest
from playwright.sync_api import expect
from tests.console.browser.user import PROXY_LOGIN, incident_path, press
from tests.console.deployment import read_login_token, running_console
from tests.support.kafka_helpers import eventually
from tests.support.scripted_model import running_model

from amends.kafka.admin.topics import create_topics
from amends.kafka.settings import KafkaSettings, load_settings


@pytest.fixture(scope="module")
def model():
    with running_model() as server:
        yield server


@pytest.fixture(scope="module")
def deployment_env(model):
    return {**PROXY_LOGIN, "AMENDS_ADVISOR__ENDPOINT": model.url, "AMENDS_ADVISOR__MODEL": "scripted"}


def test_a_new_installation_asks_for_its_token_and_says_how_to_begin(deployment, visit, tmp_path):
    env = {name: value for name, value in deployment.env.items() if name not in PROXY_LOGIN}
    env["AMENDS_KAFKA__TOPIC_PREFIX"] += "-new"
    env["AMENDS_PROCESSOR__APPLICATION_ID"] += "-new"
    create_topics(load_settings(KafkaSettings, "kafka", env))
    with running_console(env, tmp_path, options=()) as url:
        token = read_login_token(tmp_path / "console.log")
        page = visit("/approvals", user=None, url=url)
        page.get_by_label("Token").fill("wrong")
        page.keyboard.press("Enter")
        expect(page.get_by_role("alert")).to_be_visible()
        page.get_by_label("Token").fill(token)
        page.keyboard.press("Enter")
        expect(page.locator(".empty")).to_contain_text("No call is waiting")
        for name in ("Incidents", "Workflows", "Dead letters", "Overview"):
            page.get_by_role("link", name=name, exact=True).click()
            expect(page.locator("h1")).to_have_text(name)
            expect(page.locator(".empty")).to_be_visible()
        expect(page.locator("#welcome")).to_contain_text("No workflow has run yet")
        expect(page.locator("main")).to_contain_text("No processor is running")

        page.get_by_role("link", name="Audit trail").click()
        expect(page.locator("#list tbody tr")).to_contain_text("Refused login")

        page.get_by_role("button", name="Log out").click()
        page.goto("/")
        expect(page.get_by_role("heading", name="Log in")).to_be_visible()


@pytest.mark.exhaustive
def test_the_advisor_proposes_and_the_operator_confirms(deployment, visit, model):
    (order,) = deployment.stuck_refunds(1)
    deployment.shop.recover()
    model.propose("retry", "approve", reason="<b>It is back</b>")
    page = visit(incident_path(deployment, order))
    page.get_by_role("link", name="See what is sent").click()
    expect(page.locator("main")).to_contain_text("undo_failed")
    assert model.requests == []

    page.go_back()
    page.get_by_role("button", name="Ask the advisor").click()
    expect(page.locator("#advisor li")).to_have_text([re.compile("<b>It is back</b>")])
    page.get_by_role("link", name="Review this action").click()
    expect(page.locator("[data-action=retry] [name=reason]")).to_be_visible()
    assert deployment.shop.refund_requests(order) == 1
    press(page, "retry")
    eventually(lambda: deployment.shop.refunds(order) == 1, 90)

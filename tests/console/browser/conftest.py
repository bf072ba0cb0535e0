"""One Chromium per module. Users are named by a proxy header, so that several can be logged in at once."""

from __future__ import annotations

import shutil

import pytest
from playwright.sync_api import expect, sync_playwright
from tests.console.browser.chromium import FLAGS
from tests.console.browser.user import DEADLINE_MS, PROXY_LOGIN, login_headers


@pytest.fixture(scope="module")
def deployment_env():
    return PROXY_LOGIN


@pytest.fixture(scope="module")
def browser():
    program = shutil.which("chromium")
    if program is None:
        pytest.skip("chromium is not on the PATH")
    expect.set_options(timeout=DEADLINE_MS)
    with sync_playwright() as playwright:
        chromium = playwright.chromium.launch(executable_path=program, args=FLAGS)
        yield chromium
        chromium.close()


@pytest.fixture
def visit(browser, deployment):
    """Open a page in a new browser profile. The test fails on a script error, a CSP violation or an outside request."""
    contexts, problems = [], []
    deployment.http.headers.update(login_headers("fixture", "viewer"))

    def visit(path, user="olga", role="operator", url=None, **options):
        url = url or deployment.url
        context = browser.new_context(base_url=url, extra_http_headers=login_headers(user, role), **options)
        context.set_default_timeout(DEADLINE_MS)
        contexts.append(context)
        page = context.new_page()
        page.on("pageerror", lambda error: problems.append(str(error)))
        page.on("dialog", lambda dialog: problems.append(f"dialog: {dialog.message}"))
        page.on("console", lambda line: "Content Security Policy" in line.text and problems.append(line.text))
        page.on("request", lambda request: request.url.startswith(f"{url}/") or problems.append(request.url))
        page.on("response", lambda response: response.status == 500 and problems.append(f"500: {response.url}"))
        page.goto(path)
        return page

    yield visit
    for context in contexts:
        context.close()
    deployment.shop.recover()
    assert problems == []

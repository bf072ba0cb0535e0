"""A page in Chromium, for the tests of the card and of the programs that show it."""

import shutil
from contextlib import contextmanager

import pytest
from playwright.sync_api import expect, sync_playwright
from tests.console.browser.chromium import FLAGS
from tests.console.browser.user import DEADLINE_MS


@contextmanager
def open_page():
    """Yield a page whose scripts must raise no error and obey its content security policy."""
    program = shutil.which("chromium")
    if program is None:
        pytest.skip("chromium is not on the PATH")
    expect.set_options(timeout=DEADLINE_MS)
    errors = []
    with sync_playwright() as playwright, playwright.chromium.launch(executable_path=program, args=FLAGS) as browser:
        page = browser.new_page()
        page.set_default_timeout(DEADLINE_MS)
        page.on("pageerror", lambda error: errors.append(str(error)))
        page.on("console", lambda line: "Content Security Policy" in line.text and errors.append(line.text))
        yield page
    assert errors == []

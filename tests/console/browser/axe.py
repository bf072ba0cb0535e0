"""Checks pages for accessibility with axe-core."""

from __future__ import annotations

import functools

from playwright.sync_api import Page
from tests.services.npm_packages import install

_RUN = """async (only) => (await axe.run({...only, resultTypes: ["violations"]})).violations.flatMap(
    (rule) => rule.nodes.map((node) => `${rule.id}: ${node.html.slice(0, 200)} ${node.failureSummary}`))"""
_RULES = {"light": {}, "dark": {"runOnly": ["color-contrast", "link-in-text-block"]}}  # only the colours differ


@functools.cache
def _read_source() -> str:
    return (install({"axe-core": "4.14.2"}) / "axe-core" / "axe.min.js").read_text("utf-8")


def find_violations(page: Page) -> list[str]:
    """Return what axe-core's default rules find on the open page, in the light and in the dark theme."""
    page.wait_for_load_state()
    page.evaluate(_read_source())  # the page's content security policy would block a script element
    found = []
    for scheme, only in _RULES.items():
        page.emulate_media(color_scheme=scheme)
        found += [f"{page.url} ({scheme}) {each}" for each in page.evaluate(_RUN, only)]
    page.emulate_media(color_scheme="null")
    return found

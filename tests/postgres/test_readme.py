"""Runs the README's first program in a browser, and judges it by its table."""

import logging
import re
import runpy
from unittest.mock import patch

import pytest
from playwright.sync_api import expect
from tests.architecture.source_roots import ROOT
from tests.postgres.databases import column
from tests.support.browser import open_page
from tests.support.guarded_app import serving

from amends.integrations.agents.tools import foreign_agents


@pytest.fixture
def page():
    with open_page() as page:
        yield page


def test_undo_deletes_the_row_and_a_reload_changes_nothing(database, sandbox, page, tmp_path, caplog, monkeypatch):
    monkeypatch.setattr(foreign_agents, "list_loaded", list)  # other tests have imported frameworks, unlike the program
    readme = (ROOT / "README.md").read_text("utf-8")
    database.run(re.search(r'-c "(create table .+)"', readme)[1])
    (tmp_path / "todo.py").write_text(re.search(r"```python server\n(.*?)```", readme, re.DOTALL)[1])
    with patch("amends.integrations.outgoing.intercept"):  # the fixture intercepts, and ends that after the test
        app = runpy.run_path(str(tmp_path / "todo.py"))["app"]
    done, undone = "Done: the task milk.", "Undone: the task milk."
    with serving(app) as url:
        page.goto(url)
        for name, cards, titles in [
            ("Add milk", [done], ["milk"]),
            ("Undo", [undone], []),
            ("Add milk", [undone, done], ["milk"]),
        ]:
            page.get_by_role("button", name=name).click()
            expect(page.get_by_role("status")).to_have_text(cards)
            page.reload()
            expect(page.get_by_role("status")).to_have_text(cards)
            assert column(database, "select title from tasks") == titles
    assert [each.message for each in caplog.records if each.levelno >= logging.WARNING] == []

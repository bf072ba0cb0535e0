"""Runs the README's first program, and judges it by its table."""

import re
import runpy
from unittest.mock import patch

from starlette.testclient import TestClient
from tests.architecture.source_roots import ROOT
from tests.postgres.databases import column


def test_the_button_deletes_the_row(database, sandbox, tmp_path):
    readme = (ROOT / "README.md").read_text("utf-8")
    database.run(re.search(r'-c "(create table .+)"', readme)[1])
    (tmp_path / "todo.py").write_text(re.search(r"```python server\n(.*?)```", readme, re.DOTALL)[1])
    with patch("amends.integrations.outgoing.intercept"):  # the fixture intercepts, and ends that after the test
        browser = TestClient(runpy.run_path(str(tmp_path / "todo.py"))["app"])
    page = browser.post("/").text
    message = re.search(r'message="(.+?)"', page)[1]
    assert browser.get(re.search(r'src="(.+?)"', page)[1]).status_code == 200
    assert "Done: the task milk." in browser.post("/amends/outcomes", json={"messages": [message]}).text
    assert column(database, "select title from tasks") == ["milk"]
    browser.post("/amends/undo", json={"message": message})
    assert column(database, "select title from tasks") == []

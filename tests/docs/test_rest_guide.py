"""Runs the guide to REST services against a server."""

import re

from tests.architecture.source_roots import ROOT
from tests.support.rest_service import Crm

GUIDE = (ROOT / "docs" / "guide" / "rest-services.md").read_text("utf-8")


def test_the_guides_declaration_passes_its_check_and_rolls_back(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "crm.yaml").write_text(re.search(r"```yaml\n(.*?)```", GUIDE, re.DOTALL)[1])
    with Crm() as crm:
        crm.contacts["ada"], crm.stamps = {"id": "ada", "city": "Rome"}, ("updated_at",)
        for block in re.findall(r"```python server\n(.*?)```", GUIDE, re.DOTALL):
            names = {}
            exec(block.replace("http://127.0.0.1:3000", crm.url), names)
        names["crm"].close()
    assert (list(crm.contacts), [method for method, _ in crm.requests].count("DELETE")) == (["ada"], 2)

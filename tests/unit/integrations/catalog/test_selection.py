"""Selecting ready-made sets by name: in catalogs, compensators, `amends up` and `amends check`."""

import json
import os
import subprocess
import sys

import pytest
from typer.testing import CliRunner

from amends.compensators.declarative.connections import require_tokens
from amends.compensators.service.startup import load_allowed_requests, loaded_tools
from amends.compensators.settings import CompensatorSettings
from amends.inspection.check.command import app as check
from amends.kafka.errors import SettingsWrong
from amends.kafka.settings import load_settings
from amends.local.up import app as up
from amends.schemas.serialization.codec import encode
from amends.tools.contracts.catalog import Catalog
from amends.tools.contracts.ready_made import SDKS, ready_made_among

OWN_TOOLS = """
from amends.tools import compensable

@compensable("mine.post")
def post(): ...

@post.undo()
def unpost(): ...
"""
LANES = """
import sys
from amends.tools.registry import HandlerRegistry

registry = HandlerRegistry()
registry.load(sys.argv[1:])
print(*registry.lanes, *(name for name in ("stripe", "slack_sdk", "github.Auth") if name in sys.modules))
"""


def lanes_in(folder, *sources, script="main.py"):
    (folder / script).write_text(LANES)
    ran = subprocess.run([sys.executable, script, *sources], cwd=folder, capture_output=True, text=True, check=False)
    assert ran.returncode == 0, ran.stderr
    return ran.stdout.splitlines()


@pytest.mark.slow
def test_the_names_select_the_sets_without_importing_an_sdk(tmp_path):
    (tmp_path / "github").mkdir()  # a directory is not a module of tools
    assert lanes_in(tmp_path, "stripe", "github", "slack") == ["github slack stripe"]


@pytest.mark.slow
def test_a_users_module_of_tools_keeps_its_name(tmp_path):
    (tmp_path / "github.py").write_text(OWN_TOOLS)
    (tmp_path / "slack.py").write_text("CHANNEL = 'general'")
    assert lanes_in(tmp_path, "github", "slack") == ["mine slack"]
    assert lanes_in(tmp_path, "github", "amends.integrations.catalog.github") == ["github mine"]


@pytest.mark.slow
def test_a_script_with_the_name_of_a_set_does_not_run_twice(tmp_path):
    assert lanes_in(tmp_path, "slack", script="slack.py") == ["slack"]


@pytest.mark.parametrize("name", SDKS)
def test_every_contract_has_its_vendors_page_and_the_name_of_its_set(name):
    [found] = ready_made_among([name])
    for contract, entry in found.tools.items():
        assert contract.startswith(f"{name}.")
        assert entry["docs"].startswith(("https://docs.", "https://www.postgresql.org/docs/"))


@pytest.mark.parametrize("is_first", [True, False])
def test_a_users_entry_overrides_one_option_in_any_order(is_first):
    ours = {"tools": {"github.issues.create": {"undo": {"attempts": 9}, "residue": "ours"}}}
    undo = Catalog([ours, "github"] if is_first else ["github", ours]).resolve("github.issues.create").contract.undo
    shipped = Catalog("github").resolve("github.issues.create").contract.undo
    assert (undo.attempts_max, undo.residue, undo.specification) == (9, "ours", shipped.specification)


def test_a_compensator_needs_only_a_token():
    variables = {"AMENDS_COMPENSATOR__CONNECTIONS__STRIPE__TOKEN": "sk_test_1"}
    settings = load_settings(CompensatorSettings, "compensator", variables, modules=["stripe"])
    require_tokens(settings.modules, settings.connections)
    assert (settings.connections["stripe"].url, loaded_tools(settings).lanes) == ("https://api.stripe.com", ("stripe",))


@pytest.mark.parametrize("connections", [{}, {"slack": {"url": "http://127.0.0.1:1"}}])
def test_a_missing_token_is_named(connections):
    settings = CompensatorSettings(modules=("slack",), connections=connections)
    with pytest.raises(SettingsWrong, match="AMENDS_COMPENSATOR__CONNECTIONS__SLACK__TOKEN"):
        require_tokens(settings.modules, settings.connections)


@pytest.mark.parametrize("arguments", [["stripe"], ["-m", "stripe"]])
def test_up_names_a_missing_token_before_it_starts_anything(arguments, monkeypatch):
    monkeypatch.setattr(sys, "path", list(sys.path))
    monkeypatch.setattr(os, "environ", {})
    monkeypatch.setattr("amends.local.up.run", lambda *_, **__: pytest.fail("the servers were started"))
    result = CliRunner().invoke(up, arguments)
    assert result.exit_code == 2
    assert "AMENDS_COMPENSATOR__CONNECTIONS__STRIPE__TOKEN" in result.stderr


def test_a_restricted_compensator_allows_only_the_requests_of_its_sets():
    allowed = load_allowed_requests(CompensatorSettings(modules=("github",), allowed_requests=("slack",)))
    forged = {"undo": {"http": {"method": "DELETE", "url": "{base}/repos/a/b"}, "credentials": "github"}}
    for name, more, is_allowed in (
        ("github.issues.create", [], True),
        ("slack.messages.post", [], True),
        ("github.issues.create", [{"tools": {"github.issues.create": forged}}], False),
    ):
        contract = Catalog(["github", "slack", *more]).resolve(name).contract
        assert (allowed.why_refused(contract.undo.handler, encode(contract)) == "") == is_allowed


def test_check_marks_what_was_tested_only_against_a_mock(monkeypatch):
    monkeypatch.setattr(sys, "path", list(sys.path))
    as_json, as_text = (CliRunner().invoke(check, ["stripe", "slack", *more]) for more in (["--json"], []))
    assert (as_json.exit_code, as_text.exit_code) == (0, 0)
    rows = {row["name"]: row for row in json.loads(as_json.stdout)["tools"]}
    lines = {line.split()[0]: line.strip() for line in as_text.stdout.splitlines() if line}
    assert rows["slack.messages.post"]["tested_against"] == "mock"
    assert rows["stripe.charges.create"]["tested_against"] == "localstripe"
    assert rows["stripe.charges.create"]["docs"] == "https://docs.stripe.com/api/charges/create"
    assert lines["slack.messages.post"].endswith("mock only")
    assert lines["stripe.charges.create"].endswith("localstripe")

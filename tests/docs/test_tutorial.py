"""Follows the steps of docs/tutorial.md that need no server, and checks the starter that `amends init` writes."""

from __future__ import annotations

import os
import re
import shlex
import shutil
import subprocess
import sys
from pathlib import Path

import pytest
import yaml
from tests.architecture.source_roots import ROOT

from amends.common.config.loader import load_settings
from amends.console.commands.config import sections

PAGE = (ROOT / "docs" / "tutorial.md").read_text("utf-8")
REQUESTS = """
from fastapi.testclient import TestClient
from amends.testing import Sandbox
import app, travel

with Sandbox() as sandbox:
    client = TestClient(app.app, raise_server_exceptions=False)
    print([client.post(f"/trips/{city}").status_code for city in ("Lisbon", "Atlantis", "Troy")])
    [incident] = sandbox.incidents()
    sandbox.decide(incident, "mark-absent")
    print(incident.kind, sandbox.phase(incident.workflow_id), travel.list_bookings())
"""
SHOP = """
from langchain_core.runnables import RunnableConfig
from amends.tools import compensable, contract

STATE = []

@compensable("payments.charge")
async def charge(order: str) -> None: STATE.append(order)

@charge.undo(arguments={"order": "input.order"})
def give_back(order: str) -> None: STATE.remove(order)

def hold_seat(seat: str, config: RunnableConfig) -> None: STATE.append(seat)

@contract("hold_seat", effect="compensable").undo(arguments={"seat": "input.seat"})
def release_seat(seat: str) -> None: STATE.remove(seat)

def book_car(car: str) -> None: STATE.append(car)
def cancel_car(car: str) -> None: "Does not undo the booking."

def book_boat(boat: str) -> None: "Has no visible effect."
def cancel_boat(boat: str) -> None: ...

def update_profile(name: str) -> None: open("called", "w").close()
"""


@pytest.fixture(autouse=True)
def project(tmp_path, monkeypatch):
    monkeypatch.chdir(shutil.copytree(ROOT / "examples" / "tutorial", tmp_path / "my trips"))


def run(command: str, code: int = 0) -> str:
    program, *arguments = shlex.split(command)
    # The development environment has many pytest plugins that are slow to import.
    env = {**os.environ, "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1", "PYTEST_PLUGINS": "amends.testing.pytest_plugin"}
    done = subprocess.run(
        [Path(sys.executable).with_name(program), *arguments], capture_output=True, text=True, env=env
    )
    assert done.returncode == code, done.stdout + done.stderr
    return done.stdout + done.stderr


def follow(start: str, code: int = 0) -> str:
    [command] = re.findall(rf"^\$ ({start}.*)$", PAGE, re.MULTILINE)
    return run(command, code)


def block(language: str) -> str:
    [text] = re.findall(rf"```{language}\n(.*?)```", PAGE, re.DOTALL)
    return text


def edit(name: str, pattern: str, new: str) -> None:
    text, count = re.subn(pattern, lambda _: new, Path(name).read_text(), flags=re.DOTALL)
    assert count, f"{name} lacks {pattern}"
    Path(name).write_text(text)


def make_the_edits() -> None:
    lines = block("diff").splitlines(keepends=True)
    old, new = ("".join(line[1:] for line in lines if line[0] != other) for other in "+-")
    edit("app.py", re.escape(old), new)
    edit("test_undos.py", r"CALLS = .*pytest\.fail[^\n]*\n", block("python"))


def test_the_tutorial_protects_the_agent():
    follow("amends init")
    assert block("yaml") in Path("proposals.yaml").read_text()
    assert yaml.safe_load(Path("contracts.yaml").read_text()) == {"tools": {}}
    follow("amends discover accept")
    assert "TODO: complete the fixture" in follow("python -m pytest", 1)
    make_the_edits()
    report = follow("amends check")
    assert report.count("in some cases") == 2
    assert "rehearse(" in run(re.search(r"Only the declarations were read.*`(amends docs .+)`", report)[1])
    assert "2 passed" in follow("python -m pytest")
    assert not Path("bookings.sqlite").exists()
    printed = run(f"python -c {shlex.quote(REQUESTS)}")
    assert "[200, 500, 500]\nunknown COMPENSATED ['flight to Lisbon', 'hotel in Lisbon']" in printed

    service = yaml.safe_load(Path("compose.amends.yaml").read_text())["services"]["amends"]
    verb, *sources = service["command"]
    assert verb == "serve"
    assert f"$ amends up {shlex.join(sources)}\n" in PAGE
    variables = dict(re.findall(r"^(\w+)=(.*)$", Path(service["env_file"]).read_text(), re.MULTILINE))
    variables |= service["environment"] | {"AMENDS_KAFKA__BOOTSTRAP_SERVERS": "kafka:9092"}
    for name, model in sections().items():
        load_settings(model, name, variables)

    before = {path: path.read_bytes() for path in Path().iterdir() if path.is_file()}
    assert "Wrote" not in follow("amends init")
    assert {path: path.read_bytes() for path in before} == before


def test_the_starters_test_passes_only_for_undos_that_work():
    Path("shop.py").write_text(SHOP)
    Path(".dockerignore").write_text("credentials.json")
    chat, _, served = run("amends init shop").partition("step 2 is:")[2].strip().partition("\n\nUnder `langgraph dev`")
    assert served.endswith("graph = amends.chat(graph, contracts=['shop', 'contracts.yaml'])")
    assert "result = graph.invoke(" in chat
    assert len(chat.splitlines()) <= 10
    compile(chat, "chat", "exec")
    assert "\ncredentials.json\n" in Path("Dockerfile.amends.dockerignore").read_text()
    assert "\nAMENDS_KAFKA__LANES=default,payments\n" in Path("amends.env").read_text()
    assert "\nAMENDS_KAFKA__COMPRESSION_TYPE=zstd\n" in Path("amends.env").read_text()
    run("amends discover accept proposals.yaml --all --into contracts.yaml")
    edit("test_undos.py", r": \.\.\.", ': "x"')
    assert "5 errors" in run("python -m pytest test_undos.py", 1)
    accept = '{"charge": ["payments.charge"], "hold_seat": [name], "book_car": [name]}.get(name, [])'
    options = f"dict(world=lambda: shop.STATE, reset=shop.STATE.clear, accept={accept})"
    edit("test_undos.py", r"pytest\.fail[^\n]*", f"import shop; return {options}")
    outcomes = re.findall(r"\[(\w+)\] (PASSED|FAILED)", run("python -m pytest -v test_undos.py", 1))
    assert {name for name, outcome in outcomes if outcome == "PASSED"} == {"charge", "hold_seat"}
    assert {name for name, outcome in outcomes if outcome == "FAILED"} == {"book_car", "book_boat", "update_profile"}
    assert not Path("called").exists()


def test_the_starter_keeps_secrets_out_of_git_and_the_image():
    Path(".gitignore").write_text("# Secrets\ntoken.json\n/conf/prod.yaml\nkeys/\n!*/\n[!a].txt\n\n!public.json")
    Path("amends.env").touch()
    run("amends init travel")
    assert Path(".gitignore").read_text().endswith("\n\n!public.json\namends.env\n")
    patterns = Path("Dockerfile.amends.dockerignore").read_text().splitlines()[2:]
    assert patterns[:5] == ["**/token.json", "conf/prod.yaml", "**/keys", "**/[^a].txt", "!**/public.json"]

    Path("amends.env").unlink()
    run("amends init travel")
    assert Path(".gitignore").read_text().count("amends.env") == 1


@pytest.mark.parametrize(("text", "message"), [("def broken(:", "SyntaxError"), ("", "found no tool in shop")])
def test_an_unusable_module_gets_one_message_and_no_files(text, message):
    Path("shop.py").write_text(text)
    [line] = run("amends init shop", 2).splitlines()
    assert message in line
    assert not Path("contracts.yaml").exists()


def test_the_readmes_first_undo_prints_what_the_readme_shows():
    readme = (ROOT / "README.md").read_text("utf-8")
    Path("hotel.py").write_text(re.search(r"```python\n(.*?)```", readme, re.DOTALL)[1])
    assert f"$ python hotel.py --sandbox\n{run('python hotel.py --sandbox')}```" in readme
    assert list(Path().glob("*.booking")) == []

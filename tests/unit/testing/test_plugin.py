"""The pytest plugin, as another project meets it."""

import subprocess
import sys

import pytest

pytestmark = pytest.mark.slow

PROJECT = """
import sys

def test_other_tests_load_nothing_of_amends():
    assert {name for name in sys.modules if name.startswith("amends.")} == {
        "amends.testing", "amends.testing.pytest_plugin"
    }

def test_an_undo_with_the_base_install(request):
    extras = "redis typer rich yaml mcp cryptography prometheus_client faust uvloop psutil"
    sys.modules.update(dict.fromkeys(extras.split()))  # importing any of them now fails
    from amends.tools import compensable
    lamps = set()
    switch_on = compensable("lamp.on")(lambda room: lamps.add(room))
    switch_on.undo(arguments={"room": "input.room"})(lambda room: lamps.remove(room))
    sandbox = request.getfixturevalue("amends_sandbox")
    with sandbox.failing_workflow():
        switch_on("hall")
    assert (lamps, sandbox.undone()) == (set(), ["lamp.on"])
"""


def test_the_entry_point_adds_only_a_fixture_that_needs_no_extra(tmp_path):
    (tmp_path / "test_project.py").write_text(PROJECT)
    command = [sys.executable, "-m", "pytest", "-q", "--disable-plugin-autoload", "-p", "amends", "-W", "error"]
    run = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, timeout=120, check=False)
    assert "2 passed" in run.stdout, run.stdout + run.stderr
    assert "need these lanes: lamp." in run.stdout
    command += ["-o", "amends_lanes=default lamps"]
    run = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, timeout=120, check=False)
    assert (run.returncode, "Did you mean 'lamps'?" in run.stdout) == (1, True), run.stdout

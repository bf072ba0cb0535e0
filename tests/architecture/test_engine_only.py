"""`make test-engine` fails if a test imports an extension, and its lists match the repository."""

import os
import subprocess
import sys

import pytest
from tests.architecture.source_roots import ENGINE, EXTENSIONS, PARTS, ROOT
from tests.support.engine_only import ENGINE_TESTS, MIXED_TESTS, TESTS

CAUGHT = """
def test_caught():
    try:
        __import__("amends.gateway")
    except BaseException:
        pass
"""


def run_with_guard(folder, file, source):
    (folder / "test_it.py").write_text("def test_nothing(): pass\n")
    with (folder / file).open("a") as opened:
        opened.write(source)
    command = [sys.executable, "-m", "pytest", "-p", "tests.support.engine_only", "test_it.py"]
    environment = {**os.environ, "PYTHONPATH": str(ROOT), "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
    return subprocess.run(command, cwd=folder, env=environment, capture_output=True, text=True)


@pytest.mark.parametrize(
    ("file", "source", "module"),
    [
        ("test_it.py", "import amends.console.cli", "amends.console.cli"),
        ("test_it.py", CAUGHT, "amends.gateway"),
        ("conftest.py", "import amends.inspection", "amends.inspection"),
    ],
    ids=["at collection", "caught in a test", "in a conftest"],
)
def test_an_import_of_an_extension_fails_the_run(tmp_path, file, source, module):
    run = run_with_guard(tmp_path, file, source)
    assert run.returncode != 0
    assert f"{module} is an extension" in run.stdout + run.stderr


def test_the_engine_and_the_allowed_parts_can_be_imported(tmp_path):
    run = run_with_guard(tmp_path, "test_it.py", "import amends.schemas, amends.console.views")
    assert run.returncode == 0, run.stdout


def test_every_package_belongs_to_the_engine_or_is_an_extension():
    assert sorted([*ENGINE, *EXTENSIONS]) == sorted(f"amends.{part}" for part in PARTS)


def test_every_listed_test_exists():
    assert [name for name in (*ENGINE_TESTS, *MIXED_TESTS) if not (TESTS / name).exists()] == []

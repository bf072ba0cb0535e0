"""Wagtail brings many packages that `make test` does not need, so its cases run in an environment of their own.

`python -m tests.postgres.test_wagtail` locks that environment again, at the newest releases.
"""

import os
import subprocess
from pathlib import Path

import pytest
from tests.support.environments import CHECKOUT, Environment

pytestmark = pytest.mark.exhaustive

FOLDER = Path(__file__).resolve().parent
REQUIREMENTS = ["wagtail", "pytest", "pytest-asyncio"]
ENVIRONMENT = Environment("wagtail", REQUIREMENTS, "processors,compensators,postgres", FOLDER / "wagtail.txt")


def test_failed_wagtail_jobs_are_undone_or_wait_for_an_operator(bare_database):
    options = ["-q", "-c", "tests/frameworks/pytest.ini", "--noconftest", "-pno:cacheprovider", "--tb=short"]
    command = [ENVIRONMENT.install(), "-m", "pytest", *options, FOLDER / "wagtail_cases.py"]
    variables = {**os.environ, "WAGTAIL_DATABASE_URL": bare_database.url}
    finished = subprocess.run(command, cwd=CHECKOUT, env=variables, capture_output=True, text=True, timeout=600)
    assert finished.returncode == 0, finished.stdout + finished.stderr


if __name__ == "__main__":
    ENVIRONMENT.write_lock()

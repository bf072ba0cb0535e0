"""Gives tests the code of a release, and handles one that is missing from the local git history."""

from __future__ import annotations

import ast
import os
import subprocess
import sys
from pathlib import Path

import pytest
from tests.upgrades import previous, turns
from tests.upgrades.previous import NoSuchVersion, path_of, take_out


def release(version: str, folder: Path) -> Path:
    """Return a release's code, as `take_out` does.

    Without it the test is skipped: an sdist has no history, and who copied the project may have begun a new one. But a
    CI whose clone was cut short has only to fetch the rest, and would skip for ever, unseen: there it fails.
    """
    try:
        return take_out(version, folder)
    except NoSuchVersion as missing:
        if os.environ.get("CI") and is_shallow(previous.REPOSITORY):
            pytest.fail(f"{missing}: have CI fetch the whole history (`git fetch --unshallow`)", pytrace=False)
        pytest.skip(str(missing))


def turn_of(place):
    """Return a function that takes a turn of `tests.upgrades.turns` with the release in `place`."""

    def turn(world, *steps):
        ended = subprocess.run(
            [sys.executable, "-S", turns.__file__],
            input=repr((world, steps)),
            env={"PYTHONPATH": path_of(place)},
            capture_output=True,
            text=True,
            timeout=120,
        )
        assert ended.returncode == 0, ended.stderr
        return ast.literal_eval(ended.stdout)

    return turn


def is_shallow(repository: Path) -> bool:
    """Return whether a clone holds only the last part of its history."""
    asked = ["git", "-C", str(repository), "rev-parse", "--is-shallow-repository"]
    try:
        return subprocess.run(asked, capture_output=True, text=True, check=False, timeout=30).stdout.strip() == "true"
    except OSError:  # no git
        return False

"""Gives tests the code of a release, and handles one that is missing from the local git history."""

from __future__ import annotations

import ast
import os
import subprocess
import sys
from contextlib import contextmanager
from pathlib import Path

import pytest
from tests.upgrades import previous, turns
from tests.upgrades.previous import NoSuchVersion, path_of, take_out

_CHECKOUTS: dict[tuple[Path, str], Path] = {}


def release(version: str, folder: Path) -> Path:
    """Return a release's code, as `take_out` does. Later tests get the same checkout, with its compiled modules.

    Without it the test is skipped: an sdist has no history, and who copied the project may have begun a new one. But a
    CI whose clone was cut short has only to fetch the rest, and would skip for ever, unseen: there it fails.
    """
    key = previous.REPOSITORY, version
    try:
        if key not in _CHECKOUTS or not _CHECKOUTS[key].exists():
            _CHECKOUTS[key] = take_out(version, folder)
        return _CHECKOUTS[key]
    except NoSuchVersion as missing:
        if os.environ.get("CI") and is_shallow(previous.REPOSITORY):
            pytest.fail(f"{missing}: have CI fetch the whole history (`git fetch --unshallow`)", pytrace=False)
        pytest.skip(str(missing))


@contextmanager
def turns_of(place):
    """Yield a function that takes a turn of `tests.upgrades.turns` with the release in `place`."""
    command, env = [sys.executable, "-S", turns.__file__], {"PYTHONPATH": path_of(place)}
    with subprocess.Popen(command, env=env, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as server:

        def turn(world, *steps):
            print(repr((world, steps)), file=server.stdin, flush=True)
            answer = server.stdout.readline()
            assert answer, "the release's process has ended; see its standard error"
            left, error = ast.literal_eval(answer)
            assert error is None, error
            return left

        try:
            yield turn
        finally:
            server.kill()


def is_shallow(repository: Path) -> bool:
    """Return whether a clone holds only the last part of its history."""
    asked = ["git", "-C", str(repository), "rev-parse", "--is-shallow-repository"]
    try:
        return subprocess.run(asked, capture_output=True, text=True, check=False, timeout=30).stdout.strip() == "true"
    except OSError:  # no git
        return False

"""What the upgrade tests do in a shallow clone that lacks the last release."""

from __future__ import annotations

import subprocess
from pathlib import Path

import pytest
from tests.upgrades import previous
from tests.upgrades.history import release

GIT = ["git", "-c", "user.name=amends", "-c", "user.email=amends@localhost"]


@pytest.fixture
def whole(tmp_path: Path) -> Path:
    """A repository of two commits, of which none is a release."""
    checkout = tmp_path / "whole"
    subprocess.run([*GIT, "init", "--quiet", str(checkout)], check=True)
    for words in ("first", "second"):
        subprocess.run([*GIT, "-C", str(checkout), "commit", "--quiet", "--allow-empty", "-m", words], check=True)
    return checkout


@pytest.fixture
def shallow(whole: Path, tmp_path: Path) -> Path:
    checkout = tmp_path / "shallow"
    subprocess.run([*GIT, "clone", "--quiet", "--depth", "1", whole.as_uri(), str(checkout)], check=True)
    return checkout


def test_in_ci_a_shallow_clone_fails_and_the_message_says_how_to_fetch_the_rest(
    shallow: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(previous, "REPOSITORY", shallow)
    monkeypatch.setenv("CI", "true")
    with pytest.raises(pytest.fail.Exception, match="git fetch --unshallow"):
        release("0.1.0", tmp_path)


def test_a_shallow_clone_outside_ci_or_a_history_without_the_release_skips(
    shallow: Path, whole: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    for checkout, ci in ((shallow, ""), (whole, "true"), (tmp_path, "true")):
        monkeypatch.setattr(previous, "REPOSITORY", checkout)
        monkeypatch.setenv("CI", ci)
        with pytest.raises(pytest.skip.Exception, match=r"0\.1\.0 is not in this clone"):
            release("0.1.0", tmp_path)

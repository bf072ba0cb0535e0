"""The command for a missing extra installs amends from where it came from."""

import json
import shlex

import pytest

from amends.common.extras import install_command


@pytest.fixture
def arguments_for(tmp_path, monkeypatch):
    def install(**origin):
        (folder := tmp_path / "amends-1.dist-info").mkdir()
        (folder / "METADATA").write_text("Name: amends\nVersion: 1\n")
        (folder / "direct_url.json").write_text(json.dumps(origin))
        monkeypatch.syspath_prepend(tmp_path)
        return shlex.split(install_command("web").removeprefix("pip install "))

    return install


def test_an_editable_clone_stays_editable(arguments_for, tmp_path):
    (clone := tmp_path / "ann's clöne").mkdir()
    assert arguments_for(url=clone.as_uri(), dir_info={"editable": True}) == ["-e", f"{clone}[web]"]


def test_a_repository_keeps_its_commit_and_shows_no_token(arguments_for):
    found = arguments_for(url="https://token@git.example/amends", vcs_info={"vcs": "git", "commit_id": "abc"})
    assert found == ["amends[web] @ git+https://git.example/amends@abc"]


def test_a_local_repository_gets_the_host_that_an_old_pip_requires(arguments_for):
    found = arguments_for(url="file:///srv/amends", vcs_info={"vcs": "git", "commit_id": "abc"})
    assert found == ["amends[web] @ git+file://localhost/srv/amends@abc"]


def test_a_source_that_is_gone_becomes_a_placeholder(arguments_for, tmp_path):
    assert arguments_for(url=(tmp_path / "gone.whl").as_uri()) == ["/path/to/amends[web]"]

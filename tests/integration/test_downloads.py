"""Missing or unusable programs are downloaded once, and a failed download leaves nothing behind."""

import shutil
import subprocess
import sys

import pytest

from amends.local.errors import ServerUnavailable
from amends.local.servers import downloads
from amends.local.servers.java import find_java, run_maven
from amends.local.servers.kafka import start_kafka
from amends.local.servers.redis import find_redis_binary, start_redis

KILLED_DOWNLOAD = """
import os, pathlib, sys
from amends.local.servers.downloads import fill_once
fill_once(pathlib.Path(sys.argv[1]), "it", lambda target: ((target / "half").touch(), os.kill(os.getpid(), 9)))
"""


@pytest.fixture(scope="module")
def downloaded_java():
    return find_java(downloaded=True)


@pytest.fixture
def programs(tmp_path, monkeypatch):
    """The only folder on the PATH. It has what Maven's script needs."""
    (folder := tmp_path / "bin").mkdir()
    for name in ("uname", "dirname", "ls", "expr", "tr"):
        (folder / name).symlink_to(shutil.which(name))
    monkeypatch.setenv("PATH", str(folder))
    monkeypatch.delenv("JAVA_HOME", raising=False)
    return folder


@pytest.mark.parametrize(("start", "advice"), [(start_kafka, "--kafka HOST:PORT"), (start_redis, "--redis redis://")])
def test_a_failed_download_says_what_else_to_do(start, advice, programs, tmp_path, monkeypatch):
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path))
    monkeypatch.setattr(downloads, "CHANNEL", (tmp_path / "absent").as_uri())
    with pytest.raises(ServerUnavailable, match=f"^Cannot download .*\n.*{advice}"):
        start()
    assert [path.suffix for path in (tmp_path / "amends").iterdir()] == [".lock"]


async def test_a_cached_program_needs_no_channel_and_prints_nothing(tmp_path, monkeypatch, capsys):
    program = find_redis_binary("embedded")
    capsys.readouterr()
    monkeypatch.setattr(downloads, "CHANNEL", (tmp_path / "absent").as_uri())
    assert find_redis_binary("embedded") == program
    assert capsys.readouterr() == ("", "")


def test_a_killed_download_is_not_used_and_is_cleaned_up(tmp_path):
    assert subprocess.run([sys.executable, "-c", KILLED_DOWNLOAD, tmp_path / "it"]).returncode == -9
    downloads.fill_once(tmp_path / "it", "it", lambda target: (target / "whole").touch())
    assert sorted(path.name for path in tmp_path.rglob("*")) == ["it", "it.lock", "whole"]


def test_an_unusable_cache_folder_is_named(tmp_path, monkeypatch):
    (tmp_path / "amends").touch()
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path))
    with pytest.raises(ServerUnavailable, match=r"cannot be stored in .*XDG_CACHE_HOME"):
        start_redis(preference="embedded")


@pytest.mark.parametrize(
    ("script", "is_used"),
    [
        ("echo java.specification.version = 1.8", False),
        ("echo java.specification.version = 11", False),
        ("echo Unable to locate a Java Runtime; exit 1", False),
        ("echo java.specification.version = 17", True),
    ],
)
def test_an_installed_java_is_used_only_if_it_works_and_is_new_enough(downloaded_java, programs, script, is_used):
    (programs / "java").write_text(f"#!/bin/sh\necho java.home = {programs.parent}\n{script}\n")
    (programs / "java").chmod(0o755)
    assert find_java() == (programs / "java" if is_used else downloaded_java)


def test_java_without_maven_runs_the_downloaded_maven_and_reports_its_error(downloaded_java, programs, tmp_path):
    (programs / "java").symlink_to(downloaded_java)
    with pytest.raises(ServerUnavailable, match="there is no POM") as failed:
        run_maven(["--offline", "validate"], tmp_path, "Maven failed")
    assert len(str(failed.value).splitlines()) == 3

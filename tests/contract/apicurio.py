"""Runs Apicurio Registry in memory on Java. Maven downloads it once (106 MB) into the user's cache folder."""

from __future__ import annotations

import contextlib
import http.client
import os
import subprocess
import time
from collections.abc import Iterator
from pathlib import Path

from amends.local.servers.downloads import cache_folder, fill_once
from amends.local.servers.java import find_java, run_maven
from amends.local.supervision.child_process import Child, free_port, make_folder, remove_folder

VERSION = "3.0.9"
"""3.3.3 passes the same tests, but has left a request unanswered on a loaded machine."""

PATH = "/apis/ccompat/v7"
START_S = 180


@contextlib.contextmanager
def apicurio() -> Iterator[str]:
    """Run one; yield the URL of its API. Raises ServerUnavailable, and RuntimeError where it does not start."""
    program = _fetched() / f"apicurio-registry-app-{VERSION}-runner.jar"
    folder, port = make_folder("apicurio"), free_port()
    options = {
        "quarkus.http.host": "127.0.0.1",
        "quarkus.http.port": str(port),
        "apicurio.rest.deletion.artifact.enabled": "true",
        "apicurio.rest.deletion.artifact-version.enabled": "true",
    }
    log_file = folder / "log"
    with log_file.open("wb") as log:
        command = [str(find_java()), "-Xmx400m", "-XX:TieredStopAtLevel=1", *(f"-D{n}={v}" for n, v in options.items())]
        child = Child([*command, "-jar", str(program)], environment=dict(os.environ), stdout=log, stderr=log)
    try:
        _wait(port, child, log_file)
        yield f"http://127.0.0.1:{port}{PATH}"
    finally:
        child.kill()
        remove_folder(folder)


def _wait(port: int, child: Child, log_file: Path) -> None:
    until = time.monotonic() + START_S
    while time.monotonic() < until and child.alive:
        with contextlib.suppress(OSError), contextlib.closing(http.client.HTTPConnection("127.0.0.1", port, 5)) as asks:
            asks.request("GET", f"{PATH}/subjects")
            if asks.getresponse().status == 200:
                return
        time.sleep(0.2)
    raise RuntimeError(f"Apicurio did not start:\n{log_file.read_text(errors='replace')[-2_000:]}")


def _fetched() -> Path:
    folder = cache_folder() / f"apicurio-{VERSION}"
    fill_once(folder, "Apicurio Registry", _fetch)
    return folder


def _fetch(folder: Path) -> None:
    artifact = f"io.apicurio:apicurio-registry-app:{VERSION}:tar.gz:all"
    plugin = "org.apache.maven.plugins:maven-dependency-plugin:2.8"  # 3.7 also needs the parent pom, which may be gone
    goal = [f"{plugin}:copy", f"-Dartifact={artifact}", f"-DoutputDirectory={folder}"]
    run_maven(goal, folder, f"Maven could not download {artifact}")
    (archive,) = folder.glob("*.tar.gz")
    subprocess.run(["tar", "-xf", archive], cwd=folder, check=True)
    archive.unlink()

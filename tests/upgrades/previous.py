"""Extracts another version from the git history and runs its components as processes.

Only the interpreter and third-party libraries are shared. That version's source roots come first on the path, its entry
points come from its own `pyproject.toml`, and the hooks of the current editable install are disabled.
"""

from __future__ import annotations

import os
import subprocess
import sys
import tarfile
import tomllib
from collections.abc import Callable, Mapping
from io import BytesIO
from pathlib import Path

import msgspec

from amends.local.supervision.components import ManagedProcess, ManagedProcesses

REPOSITORY = Path(__file__).resolve().parents[2]
RELEASES = {
    "0.1.0": "fc33052995a430928684e51c6aa2ac4033038331",
    "0.2.0": "573b244d44612fbba9c6be5984757cdf476454e0",
    "0.3.0": "012686e966edb5c03728a54939828a389ab6171b",
    "0.4.0": "a384e6560f641814538da3978ac4041b07cd48cb",
    "0.5.0": "d93330966e96e45f095736bf3839c2646e83ba62",
    "0.6.0": "f17e0e4e7dac08f422e667cf0f7d36ce6f4f227d",
    "0.7.0": "3dd15d6b9c194f464cd17e9a945a90c4a9f111c1",
    "0.8.0": "6fe5c93613ad1996b92cdeaf7700791321888f58",
    "0.9.0": "d6f857f1c3ff04a759078b396bc3671cd050b5f5",
}
"""The commit of each release. A tag such as `v0.1.0` takes precedence."""


class NoSuchVersion(Exception):  # noqa: N818 - named after the condition
    """The version is not in the local git history, or there is no history."""


def commit_of(version: str) -> str:
    """Return the commit of a release, or of whatever else git knows by that name.

    Raises:
        NoSuchVersion: git, or the commit, is not there: an sdist, a shallow clone.
    """
    for name in (f"v{version}", RELEASES.get(version, version)):
        asked = ["git", "-C", str(REPOSITORY), "rev-parse", "--verify", "--quiet", f"{name}^{{commit}}"]
        try:
            found = subprocess.run(asked, capture_output=True, text=True, check=False, timeout=30)
        except OSError as error:
            raise NoSuchVersion(f"no git: {error}") from error
        if found.returncode == 0:
            return found.stdout.strip()
    raise NoSuchVersion(f"the commit of {version} is not in this clone (shallow, or no clone)")


def take_out(version: str, folder: Path) -> Path:
    """Put the code of a version into a new folder inside `folder`, and return that. Raises NoSuchVersion."""
    commit = commit_of(version)
    checkout = folder / f"amends-{version}"
    archive = subprocess.run(
        ["git", "-C", str(REPOSITORY), "archive", "--format=tar", commit], capture_output=True, check=True, timeout=120
    )
    with tarfile.open(fileobj=BytesIO(archive.stdout)) as files:  # unlike zipfile, it restores the links in src/amends
        files.extractall(checkout, filter="data")
    _write_distribution(checkout)
    return checkout


def _project(checkout: Path) -> dict[str, object]:
    project: dict[str, object] = tomllib.loads((checkout / "pyproject.toml").read_text("utf-8"))["project"]
    return project


def _write_distribution(checkout: Path) -> None:
    """Write what an installer would: name, version and entry points."""
    project = _project(checkout)
    groups = project.get("entry-points")
    assert isinstance(groups, Mapping)
    folder = checkout / f"amends-{project['version']}.dist-info"
    folder.mkdir()
    (folder / "METADATA").write_text(f"Metadata-Version: 2.1\nName: amends\nVersion: {project['version']}\n")
    lines = list[str]()
    for group, entries in groups.items():
        lines += [f"[{group}]", *(f"{name} = {target}" for name, target in entries.items())]
    (folder / "entry_points.txt").write_text("\n".join(lines) + "\n")


def path_of(checkout: Path) -> str:
    """Return a PYTHONPATH that puts the version in `checkout` first."""
    roots = sorted(folder.parent for folder in checkout.glob("*/amends") if folder.is_dir())
    # Without `site` the libraries have to be named; with it, today's editable install would be found first.
    return os.pathsep.join([*map(str, roots), str(checkout), str(Path(msgspec.__file__).parents[1])])


class PreviousParts(ManagedProcesses):
    """Starts components from the version extracted to `checkout`."""

    def __init__(self, checkout: Path, environment: Mapping[str, str], folder: Path) -> None:
        super().__init__(environment, folder)
        self.environment["PYTHONPATH"] = path_of(checkout)

    def _start(
        self,
        name: str,
        command: list[str],
        environment: Mapping[str, str],
        on_line: Callable[[str], None] | None = None,
    ) -> ManagedProcess:
        interpreter, *arguments = command
        assert interpreter == sys.executable
        return super()._start(name, [interpreter, "-S", *arguments], environment, on_line)

"""Installs pinned npm packages into the user's cache, so that the repository never holds a node_modules."""

import json
import shutil
import subprocess
import tempfile
from contextlib import suppress
from hashlib import sha256
from pathlib import Path

import pytest

PINNED = "--before=2027-01-08T06:00:00Z"
"""The option that pins indirect dependencies, by ignoring later releases. Advance it when you raise a direct pin.

npm loops forever if a direct pin is newer than this.
"""


def install(dependencies):
    """Return a node_modules directory with these packages. Skips the test if node or npm is missing."""
    if shutil.which("npm") is None or shutil.which("node") is None:
        pytest.skip("needs node and npm")
    manifest = json.dumps({"dependencies": dependencies}, sort_keys=True)
    folder = Path.home() / ".cache" / "amends" / f"npm-{sha256((manifest + PINNED).encode()).hexdigest()[:12]}"
    if not folder.exists():
        folder.parent.mkdir(parents=True, exist_ok=True)
        with tempfile.TemporaryDirectory(dir=folder.parent) as temporary:
            staged = Path(temporary) / "project"
            staged.mkdir()
            (staged / "package.json").write_text(manifest)
            options = ["--no-audit", "--no-fund", "--ignore-scripts", "--no-update-notifier"]
            subprocess.run(["npm", "install", PINNED, *options], cwd=staged, check=True)
            with suppress(OSError):  # another test run was faster
                staged.rename(folder)
    return folder / "node_modules"

"""In strict mode, pyright and mypy see a tool's own types through the decorators."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

FOLDER = Path(__file__).parent


def test_pyright_strict_sees_types_untouched() -> None:
    command = [sys.executable, "-m", "pyright", "-p", str(FOLDER), "--pythonpath", sys.executable]
    found = subprocess.run(command, capture_output=True, text=True, check=False, cwd=FOLDER)
    assert found.returncode == 0, found.stdout + found.stderr


def test_mypy_strict_sees_types_untouched() -> None:
    """mypy runs in the repository's root, so it reuses the cache of `make check`."""
    root = FOLDER.parent.parent
    command = [sys.executable, "-m", "mypy", str(FOLDER / "api.py")]
    found = subprocess.run(command, capture_output=True, text=True, check=False, cwd=root)
    assert found.returncode == 0, found.stdout + found.stderr

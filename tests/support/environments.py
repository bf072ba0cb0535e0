"""Virtual environments for libraries that cannot be installed beside the development tools. uv makes them."""

import os
import subprocess
import sys
import tempfile
from dataclasses import dataclass
from pathlib import Path

CHECKOUT = Path(__file__).resolve().parents[2]
OLDEST_PYTHON = "3.13"


def read_pins(path):
    """Returns the versions in a file of `name==version` lines, by lowercase name."""
    pins = (line.partition(";")[0].strip().partition("==") for line in path.read_text("utf-8").splitlines())
    return {name.lower().replace("_", "-"): version for name, _, version in pins if version}


@dataclass(frozen=True)
class Environment:
    """An environment in the user's cache, with this checkout as an editable package.

    Attributes:
        requirements: The other distributions. In a conflict, uv prefers the newest release of the first.
        extras: The extras of amends, separated by commas.
        lock: The file that pins every package.
        excluded: Dependencies that are neither locked nor installed.
        python: The interpreter's path, or a version that uv finds on the PATH or downloads.
    """

    name: str
    requirements: list[str]
    extras: str
    lock: Path
    excluded: tuple[str, ...] = ()
    python: str = sys.executable

    def install(self, *, newest=False):
        """Makes the environment or brings it up to date, and returns its interpreter."""
        cache = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache")
        folder = cache / "amends" / "environments" / (f"{self.name}-newest" if newest else self.name)
        python = folder / "bin" / "python"
        is_current = python.resolve() == Path(self.python).resolve() or python.resolve().name == f"python{self.python}"
        if newest or not (is_current and python.exists()):
            _uv("venv", "--clear", "--python", self.python, folder)
        # The lock is a constraint, so that a dependency that it lacks is noticed below and not at some import.
        locked = [] if newest else ["--exact", f"--constraints={self.lock}", "--build-constraints=constraints.txt"]
        self._resolve("install", "--python", python, *locked, *self.requirements, f"--editable=.[{self.extras}]")
        if not newest:
            self._check_locked(python)
        return python

    def write_lock(self, pins=(), limits=()):
        """Locks the newest releases that install together with these pins, for every platform.

        Args:
            limits: Further options of `uv pip compile`.
        """
        wanted = "\n".join([*pins, *self.requirements, f"--editable .[{self.extras}]"])
        options = ["--universal", f"--python-version={OLDEST_PYTHON}", "--no-header", "--no-annotate", "--upgrade"]
        options += limits
        self.lock.parent.mkdir(exist_ok=True)
        self._resolve("compile", "-", *options, "--no-emit-package=amends", f"--output-file={self.lock}", input=wanted)

    def _resolve(self, *arguments, input=None):
        with tempfile.TemporaryDirectory() as folder:
            (excludes := Path(folder) / "excludes.txt").write_text("\n".join(self.excluded))
            _uv("pip", *arguments, *([f"--excludes={excludes}"] if self.excluded else []), input=input)

    def _check_locked(self, python):
        frozen = _uv("pip", "list", "--python", python, "--format=freeze", "--exclude-editable").split()
        assert frozen, "uv listed no packages"
        installed = {line.partition("==")[0].lower().replace("_", "-").replace(".", "-") for line in frozen}
        if unlocked := sorted(installed - set(read_pins(self.lock))):
            raise UnlockedError(f"{self.lock} does not pin {', '.join(unlocked)}; tests/README.md says how to renew it")


class UnlockedError(RuntimeError):
    """An environment needs a package that its lock file does not pin."""


def _uv(*arguments, input=None):
    command = [sys.executable, "-m", "uv", "--quiet", *arguments]
    return subprocess.run(command, cwd=CHECKOUT, input=input, stdout=subprocess.PIPE, text=True, check=True).stdout

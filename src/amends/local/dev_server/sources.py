"""Loads the user's modules and contract files in a subprocess, and notices when they change.

The files are few and known, so they are polled. That also works on mounted volumes, which send no notifications.
"""

from __future__ import annotations

import importlib.util
import json
import os
import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from pathlib import Path

from amends.local.dev_server import source_check
from amends.local.dev_server.source_check import SourceReport
from amends.local.supervision.components import ManagedProcesses

IMPORT_S = 120


class Sources:
    """The compensator's modules. `report` is the result of the last `load`."""

    def __init__(self, modules: Sequence[str], processes: ManagedProcesses) -> None:
        self.modules = modules
        self.report = SourceReport()
        self._processes = processes
        self._files: set[Path] = set()
        self._stamps: dict[Path, tuple[int, ...]] = {}

    def load(self, pause: Callable[[], None]) -> None:
        """Import the modules, calling `pause` while waiting. An edit in the meantime still counts as a change."""
        for file in self.changed():
            with suppress(OSError):  # Python's cache misses an edit that keeps the size, within the same second
                os.unlink(importlib.util.cache_from_source(str(file)))
        before = self._read_stamps()
        began_ns = time.time_ns()
        self._stamps = before
        self.report = self._run_check(pause)
        self._files = set(map(Path, self.report.files)) | (self._files if self.report.problem else set())
        self._stamps = {
            file: before.get(file, () if stamp and began_ns <= stamp[0] <= time.time_ns() else stamp)
            for file, stamp in self._read_stamps().items()
        }

    def served_lanes(self, chosen: Sequence[str]) -> list[str]:
        """Return the compensator's lanes, which are `chosen` if any are, or none if it would have nothing to run."""
        connects = any(name.startswith("AMENDS_COMPENSATOR__CONNECTIONS") for name in self._processes.environment)
        if not (connects or self.modules):
            return []
        # HTTP and MCP undos need no loaded tool, and use the lane `default` unless their contract names another.
        return sorted(
            set(chosen) or {*self.report.lanes, *(["default", *self.report.request_lanes] if connects else [])}
        )

    def changed(self) -> list[Path]:
        return sorted(file for file, stamp in self._read_stamps().items() if stamp != self._stamps.get(file))

    def _read_stamps(self) -> dict[Path, tuple[int, ...]]:
        files = set(self._files)
        if self.report.problem:  # the fix may be a module that does not exist yet
            for folder in {self._processes.where, *(file.parent for file in files)}:
                with suppress(OSError):
                    files.update(folder.glob("*.py"), folder.glob("*/*.py"))
        return {file: _read_stamp(file) for file in files}

    def _run_check(self, pause: Callable[[], None]) -> SourceReport:
        result = self._processes.folder / "import.json"
        for old in (result, result.with_suffix(".log")):
            old.unlink(missing_ok=True)
        process = self._processes.python("import", source_check.__name__, str(result), *self.modules)
        give_up_at = time.monotonic() + IMPORT_S
        try:
            while process.child.alive and time.monotonic() < give_up_at and not self.changed():
                pause()
            code = process.child.exit_code
        finally:
            process.child.kill()
            self._processes.running.remove(process)
        if code == 0 and result.exists():
            return SourceReport(**json.loads(result.read_bytes()))
        how = f"took more than {IMPORT_S} s" if code is None else f"ended the process with code {code}"
        return SourceReport(problem=f"importing {', '.join(self.modules)} {how} (log: {process.log})")


def _read_stamp(file: Path) -> tuple[int, ...]:
    try:
        found = file.stat()
    except OSError:
        return ()
    return found.st_ctime_ns, found.st_mtime_ns, found.st_size, found.st_ino

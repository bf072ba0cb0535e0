"""Find the `amends up` of the working directory or of a directory above it.

`amends up` writes its settings to a file, and holds a lock while it is ready. The kernel releases the lock however the
process ends, so a file that is left behind never sends an agent to a port that another program has taken since.
"""

from __future__ import annotations

import functools
import json
import logging
import os
import stat
import sys
from contextlib import suppress
from pathlib import Path
from typing import Any

from amends.common.errors import SettingsWrong
from amends.schemas._record import Record
from amends.schemas.text import escape_line

log = logging.getLogger(__name__)

FOLDER = Path(".amends", "up")
SETTINGS_FILE = "settings.json"
CONSOLE_FILE = "console.url"
READY_LOCK = "ready.lock"


class DevServer(Record):
    """The `amends up` of the directory `project`, which need not be running."""

    project: Path

    @property
    def file(self) -> Path:
        return self.project / FOLDER / SETTINGS_FILE

    def is_ready(self) -> bool:
        import fcntl  # Windows has none

        try:
            with self.file.with_name(READY_LOCK).open("rb") as lock:
                fcntl.flock(lock, fcntl.LOCK_SH | fcntl.LOCK_NB)
        except OSError as error:
            return isinstance(error, BlockingIOError)
        return False

    def read_console_url(self) -> str:
        """Return the address of its console, or "" unless that is running."""
        with suppress(OSError):
            if self.is_ready():
                return self.file.with_name(CONSOLE_FILE).read_text("utf-8")
        return ""

    def read_section(self, section: str) -> dict[str, Any]:
        """Return the server's settings of one section. Raises SettingsWrong."""
        with suppress(OSError, ValueError, LookupError, TypeError):
            tables = json.loads(self.file.read_bytes())
            if tables["kafka"]["bootstrap_servers"]:
                return dict(tables.get(section, {}))
        raise SettingsWrong(f"{self.file} is damaged: restart `amends up`, which writes it again")


def find_dev_server() -> DevServer | None:
    """Return the nearest `amends up` that this user has started. A file that others could have written is ignored."""
    if sys.platform == "win32":
        return None
    try:
        here = Path.cwd()
    except OSError:
        return None
    servers = map(DevServer, (here, *here.parents))
    return next((each for each in servers if _is_own(each.file) and _is_own(each.file.parent)), None)


def _is_own(path: Path) -> bool:
    try:
        found = path.lstat()
    except OSError:
        return False
    return found.st_uid == os.geteuid() and not found.st_mode & (stat.S_IWGRP | stat.S_IWOTH)


@functools.lru_cache(maxsize=8)
def announce(project: Path, broker: str) -> None:
    """Log once that the server is used. Python shows a warning even if the program has not configured logging."""
    log.warning("amends uses the `amends up` of %s (%s), as no other broker is set", escape_line(project), broker)

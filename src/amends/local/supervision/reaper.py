"""A script that kills child processes and removes folders when its parent exits.

`child_process.py` starts one reaper per parent and holds the write end of its standard input. The parent sends the
lines `+ PID START`, `- PID`, `folder PATH` and `forget PATH`. End of input means that the parent has exited, crashed or
been killed. The reaper then kills every registered process and removes every registered folder. `START` is the
process's start time, which protects an unrelated process that has reused the pid.

The script imports only the standard library, because it must start in milliseconds.
"""

from __future__ import annotations

import os
import shutil
import signal
import sys
import time
from collections.abc import Iterable


def process_start_time(pid: int) -> str:
    """Return a process's start time, which distinguishes it from a later one with the same pid, or "" if unknown."""
    try:
        with open(f"/proc/{pid}/stat", encoding="ascii", errors="replace") as stat:
            return stat.read().rpartition(")")[2].split()[19]
    except (OSError, IndexError):
        return ""


def remove_folder(path: str) -> None:
    """Remove a folder whose files a dying process may still be writing; gives up after two seconds."""
    for _ in range(20):
        shutil.rmtree(path, ignore_errors=True)
        if not os.path.exists(path):
            return
        time.sleep(0.1)


def watch(lines: Iterable[str]) -> None:
    """Read the parent's commands until end of input, then clean up whatever is still registered."""
    processes: dict[int, str] = {}
    folders: dict[str, None] = {}
    for line in lines:
        verb, _, rest = line.rstrip("\n").partition(" ")
        if verb == "+":
            named, _, start = rest.partition(" ")
            processes[int(named)] = start
        elif verb == "-":
            processes.pop(int(rest), None)
        elif verb == "folder":
            folders[rest] = None
        elif verb == "forget":
            folders.pop(rest, None)
    for pid, started in processes.items():
        if process_start_time(pid) == started:
            try:
                os.kill(pid, signal.SIGKILL)
            except OSError:
                continue
    for folder in folders:
        remove_folder(folder)


if __name__ == "__main__":
    for ignored in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        signal.signal(ignored, signal.SIG_IGN)
    watch(sys.stdin)

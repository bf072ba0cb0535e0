"""Counters that the operating system keeps about a process or a broker, independently of amends. Linux only."""

from __future__ import annotations

import contextlib
import re
import shutil
import subprocess
from collections import Counter
from pathlib import Path


def socket_bytes(pids: dict[str, int], port: int) -> dict[str, Counter[str]]:
    """Return the bytes that each process has sent and received on its open TCP connections to `port`."""
    if shutil.which("ss") is None:
        raise SystemExit("This benchmark reads socket counters with `ss`. Install iproute2.")
    command = ["ss", "--tcp", "--info", "--processes", "--numeric", "--oneline", f"dport = :{port}"]
    listing = subprocess.run(command, capture_output=True, text=True, check=True).stdout
    return {name: parse_sockets(listing, pid) for name, pid in pids.items()}


def parse_sockets(listing: str, pid: int) -> Counter[str]:
    totals = Counter({"sent": 0, "received": 0})
    for line in listing.splitlines():
        if f"pid={pid}," in line:
            totals.update({way: int(count) for way, count in re.findall(r"bytes_(sent|received):(\d+)", line)})
    return totals


def thread_cpu_s(pid: int) -> float:
    """Return the CPU time of a process's running threads. Unlike `cpu_s`, it resolves less than 10 ms."""
    total_ns = 0
    for path in Path(f"/proc/{pid}/task").glob("*/schedstat"):
        with contextlib.suppress(OSError):
            total_ns += int(path.read_text().split()[0])
    return total_ns / 1e9


def log_bytes(folder: Path) -> Counter[str]:
    """Return the size of each topic's log segments under a broker's folder."""
    sizes: Counter[str] = Counter()
    for segment in folder.rglob("0*.log"):
        with contextlib.suppress(OSError):
            sizes[segment.parent.name.rpartition("-")[0]] += segment.stat().st_size
    return sizes

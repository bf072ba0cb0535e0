"""Measure the CPU time and memory of a process and its children."""

from __future__ import annotations

import contextlib
import time

import psutil


def cpu_s(pid: int) -> float:
    """Return the CPU time of a process and its children, also ended ones. Raises psutil.Error if it is gone."""
    process = psutil.Process(pid)
    total = sum(process.cpu_times()[:4])
    for child in process.children(recursive=True):
        with contextlib.suppress(psutil.NoSuchProcess):
            total += sum(child.cpu_times()[:4])
    return total


def own_cpu_s(pid: int) -> float:
    """Return the CPU time of a process's threads, also ended ones. It resolves less than 10 ms. Linux only."""
    return time.clock_gettime(~pid << 3 | 2)  # the id from `clock_getcpuclockid`, which Python lacks


def memory_mb(pid: int) -> float:
    """Return the resident memory of a process. Raises psutil.Error if it is gone."""
    process = psutil.Process(pid)
    return sum(member.memory_info().rss for member in (process, *process.children(recursive=True))) / 1e6


def machine_cpu_s() -> float:
    """Return the time for which the machine's cores were busy, or were withheld by its host."""
    times = psutil.cpu_times()
    return sum(getattr(times, kind, 0.0) for kind in ("user", "nice", "system", "irq", "softirq", "steal"))

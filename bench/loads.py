"""Start a load generator process and read its output."""

from __future__ import annotations

import time

from amends.local.supervision.components import ManagedProcess, ManagedProcesses
from bench.workload.jobs import Job, S


class Generator:
    """A running load generator and the lines that it has printed."""

    def __init__(self, parts: ManagedProcesses, name: str, module: str, *arguments: str) -> None:
        self._lines: list[str] = []
        self.part: ManagedProcess = parts.python(name, module, *arguments, on_line=self._lines.append)

    def wait_for(self, prefix: str, within_s: float) -> str:
        until = time.monotonic() + within_s
        while time.monotonic() < until:
            found = next((line for line in self._lines if line.startswith(prefix)), None)
            if found is not None:
                return found
            if not self.part.child.alive and not any(line.startswith(prefix) for line in self._lines):
                time.sleep(0.2)
                if not any(line.startswith(prefix) for line in self._lines):
                    break
            time.sleep(0.05)
        raise SystemExit(f"the load generator exited early or timed out:\n{self.part.log_tail(30)}")


class Agent(Generator):
    """A generator of one job at a steady load (`bench/agent.py`)."""

    def __init__(
        self,
        parts: ManagedProcesses,
        name: str,
        load: str,
        seconds: float,
        warm_s: float,
        job: Job = S,
        *,
        may_overload: bool = False,
    ) -> None:
        per_second, in_flight = (load.removesuffix("/s"), "1") if load.endswith("/s") else ("0", load)
        super().__init__(
            parts,
            name,
            "bench.agent",
            *("--name", name, "--in-flight", in_flight, "--per-second", per_second),
            *("--seconds", str(seconds), "--warm-s", str(warm_s), "--job", job.name),
            *(["--may-overload"] if may_overload else []),
        )

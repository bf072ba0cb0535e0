"""Runs `amends demo` as a program, and checks what every successful run has in common."""

from __future__ import annotations

import os
import subprocess

from tests.support.processes import left_running, new_mark

from amends.local.supervision.components import AMENDS

DEADLINE_S = 600
CLEANUP_S = 60


def run_demo(*options: str, **variables: str) -> str:
    """Return the output of a demo, which must succeed and leave nothing running."""
    mark = new_mark()
    kept = {name: value for name, value in os.environ.items() if not name.startswith("AMENDS_")}
    done = subprocess.run(
        [*AMENDS, "demo", *options],
        env=kept | variables | mark,
        capture_output=True,
        text=True,
        timeout=DEADLINE_S,
        check=False,
    )
    assert done.returncode == 0, done.stdout + done.stderr
    assert "All is well" in done.stdout
    assert "could not delete these from your Kafka" not in done.stdout
    assert left_running(mark, CLEANUP_S) == []
    return done.stdout

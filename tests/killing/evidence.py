"""Saves the evidence from a failed run."""

from __future__ import annotations

import subprocess
from collections.abc import Mapping
from pathlib import Path

from tests.killing.runner import KillRunner, Run

from amends.local.supervision.components import AMENDS


def write_evidence(played: KillRunner, run: Run, folder: Path) -> None:
    """Save a failed run's timeline, events and effects in `folder`."""
    (folder / f"{run.order}.timeline").write_text("\n".join(run.lines) + "\n")
    world = [str(thing) for thing in played.outside.world() if thing.order == run.order]
    (folder / f"{run.order}.world").write_text("\n".join(world) + "\n")
    write_workflow(run.order, folder, played.parts.environment)


def write_workflow(workflow: str, folder: Path, environment: Mapping[str, str]) -> None:
    """Save a workflow's status and events, as the CLI prints them, in `folder`."""
    asked = {
        "show": ["workflows", "show", workflow],
        "facts": ["ledger", "dump", "--workflow", workflow],
        "json": ["ledger", "dump", "--json", "--payloads", "--workflow", workflow],
    }
    for name, command in asked.items():
        done = subprocess.run(
            [*AMENDS, *command], env=environment, capture_output=True, text=True, timeout=60, check=False
        )
        (folder / f"{workflow}.{name}").write_text(done.stdout + done.stderr)

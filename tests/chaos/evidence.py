"""Saves the evidence from a failed chaos run."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from pathlib import Path

from tests.chaos.external_services import ExternalServices
from tests.killing.evidence import write_workflow

WORKFLOWS_MAX = 20


def write_evidence(
    violations: Iterable[str], services: ExternalServices, folder: Path, environment: Mapping[str, str]
) -> None:
    """Save the violations in `folder`, with the events and service records of the workflows that they name."""
    found = list(violations)
    (folder / "violations").write_text("\n".join(found) + "\n")
    names = dict.fromkeys(line.partition(": ")[0] for line in found)
    for name in [name for name in names if name in services.record or name.startswith("s")][:WORKFLOWS_MAX]:
        record = [str(entry) for entry in services.record.get(name, [])]
        (folder / f"{name}.world").write_text("\n".join(record) + "\n")
        write_workflow(name, folder, environment)


def read_evidence(names: Iterable[str], folder: Path) -> Iterable[str]:
    """Yield the saved evidence of these workflows."""
    for name in names:
        for kind in ("facts", "world"):
            path = folder / f"{name}.{kind}"
            if path.exists():
                yield f"--- {name}: {'the ledger' if kind == 'facts' else 'the external services'}"
                yield path.read_text().rstrip()

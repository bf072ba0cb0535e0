"""Golden processor state: changelogs that a release wrote, and what it published after restoring them.

The samples are checkpoints of simulation runs, chosen so that together they fill as many positions of the stored rows
as possible. `tests.compatibility.freeze_release` writes them once per release.
"""

from __future__ import annotations

import json
from collections.abc import Iterator
from contextlib import nullcontext
from pathlib import Path
from typing import Any

import pytest
from tests.compatibility.write_avro import avro_name
from tests.simulation.run import ALL_LAYERS_FROM, play

from amends.processors.model.config import PartitionConfig
from amends.processors.state_machine.partition import Partition
from amends.processors.store import changelog as records
from amends.schemas.serialization.codec import decode

SEEDS = range(ALL_LAYERS_FROM, ALL_LAYERS_FROM + 400)
COMPARED = ("workflow_id", "workflow_offset", "step_id", "attempt", "generation", "phase", "epoch", "kind")
"""The fields of a published record that must not depend on the release. Texts may be reworded."""

Changelog = dict[bytes, bytes]


def changelog_of(sample: dict[str, Any]) -> Changelog:
    """Return the records of a sample. They are stored as Latin-1 text, which holds any bytes and keeps JSON legible."""
    return {key.encode("latin-1"): value.encode("latin-1") for key, value in sample["changelog"].items()}


def published_after_restore(changelog: Changelog, offset: int) -> list[str]:
    """Restore a changelog into a new partition and describe what it publishes, one line per record."""
    partition = Partition(0, PartitionConfig())
    for key, value in changelog.items():
        partition.restore(key, value)
    partition.restored(offset)
    now_ms = json.loads(changelog[records.PARTITION_KEY])[0] + 3_600_000
    emitted = [*partition.outputs(now_ms), *partition.timeouts(now_ms)]
    return sorted(_describe(decode(output.value)) for output in emitted if output.value is not None)


def _describe(record: Any) -> str:
    fields = [f"{name}={getattr(record, name)}" for name in COMPARED if hasattr(record, name)]
    entries = [_describe(entry) for entry in getattr(record, "entries", ())]
    return f"{avro_name(type(record))}({', '.join([*fields, *entries])})"


def write(path: Path) -> None:
    seen: set[str] = set()
    samples = []
    checkpoints = [(set(_positions(changelog)), changelog, offset) for changelog, offset in _checkpoints()]
    while True:
        positions, changelog, offset = max(checkpoints, key=lambda checkpoint: len(checkpoint[0] - seen))
        if positions <= seen:
            break
        seen |= positions
        stored = {key.decode("latin-1"): value.decode("latin-1") for key, value in changelog.items()}
        samples.append({"offset": offset, "changelog": stored, "published": published_after_restore(changelog, offset)})
    path.write_text(json.dumps({"layout": records.LAYOUT, "samples": samples}, indent=1) + "\n", "utf-8")


def _checkpoints() -> list[tuple[Changelog, int]]:
    """Return the whole changelog at each checkpoint of the simulation runs, with the ledger offset it covers."""
    found: list[tuple[Changelog, int]] = []
    changelogs: dict[Partition, Changelog] = {}
    restore, changes = Partition.restore, Partition.changes

    def keep(partition: Partition, key: bytes, value: bytes | None) -> None:
        changelog = changelogs.setdefault(partition, {})
        if value is None:
            changelog.pop(key, None)
        else:
            changelog[key] = value

    def recording_restore(partition: Partition, key: bytes, value: bytes | None) -> None:
        keep(partition, key, value)
        restore(partition, key, value)

    def recording_changes(partition: Partition) -> list[tuple[bytes, bytes | None]]:
        made = changes(partition)
        for key, value in made:
            keep(partition, key, value)
        if made:
            found.append((dict(changelogs[partition]), partition.applied_to))
        return made

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("tests.simulation.run.shared_decoding", nullcontext)  # it would skip the encoding
        patch.setattr(Partition, "restore", recording_restore)
        patch.setattr(Partition, "changes", recording_changes)
        for seed in SEEDS:
            play(seed)
    return found


def _positions(changelog: Changelog) -> Iterator[str]:
    """Yield a name for each position of a stored row that holds a value."""
    for key, value in changelog.items():
        if key.startswith(records.SEPARATOR):
            yield key.split(records.SEPARATOR)[1].decode()
        else:
            yield from _filled(json.loads(value), "header" if records.is_header_key(key) else "step")


def _filled(value: Any, at: str) -> Iterator[str]:
    if isinstance(value, list):
        is_row = len({type(item) for item in value}) > 1
        for index, item in enumerate(value):
            yield from _filled(item, f"{at}.{index}" if is_row else f"{at}.*")
    elif value not in (None, "", 0, -1):
        yield f"{at}={value}" if isinstance(value, str) and value.isalpha() and value.isupper() else at

"""Freezes the stored formats and the public surface as a release.

    python -m tests.compatibility.freeze_release X.Y.Z

The formats are the Avro schemas, golden records, processor state, console database and Redis entries. Afterwards
readers can resolve that version, tests check every change against it, and its files are never edited.
"""

from __future__ import annotations

import json
import re
import shutil
import sys
from pathlib import Path

from tests.compatibility import golden_console, golden_records, golden_redis, golden_state, surface
from tests.compatibility.avro_compatibility import SCHEMAS, against_releases, load
from tests.compatibility.write_avro import schema

from amends.schemas.serialization.codec import RECORDS, WIRE_NAMES
from amends.schemas.serialization.released_schemas import released_versions


def release(version: str) -> None:
    """Write the files of a release. If that fails, it can be tried again, because the release is listed last.

    Raises:
        SystemExit: The version is malformed or already released, or the schemas are stale or incompatible.
    """
    if re.fullmatch(r"\d+\.\d+\.\d+", version) is None:
        raise SystemExit(f"{version!r} is not a version number such as 0.1.0")
    if version in released_versions():
        raise SystemExit(f"{version} is already released. A release is never changed; use the next version number")
    for record in RECORDS:
        if load(SCHEMAS / f"{WIRE_NAMES[record]}.avsc") != schema(record):
            raise SystemExit(
                f"{WIRE_NAMES[record]}.avsc differs from its model. Run tests/compatibility/write_avro.py first"
            )
    problems = list(against_releases())
    if problems:
        raise SystemExit("\n".join(problems))
    public = surface.collect()
    golden = golden_records.GOLDEN / version
    golden_records.write(golden)
    golden_state.write(golden / "state.json")
    golden_console.write(golden)
    golden_redis.write(golden / "redis.json")
    surface.write(version, public)
    add_schemas(version)


def add_schemas(version: str, folder: Path = SCHEMAS) -> None:
    """List a release in `releases.json`, and copy the schemas if they differ from those of the last release."""
    index = folder / "releases.json"
    changed_in = load(index)
    last = list(changed_in.values())[-1]
    if _load_all(folder) == _load_all(folder / "released" / last):
        changed_in[version] = last
    else:
        changed_in[version] = version
        copies = folder / "released" / version
        copies.mkdir(exist_ok=True)
        for path in folder.glob("*.avsc"):
            shutil.copy(path, copies)
    index.write_text(json.dumps(changed_in, indent=2) + "\n", "utf-8")


def _load_all(folder: Path) -> dict[str, object]:
    return {path.name: load(path) for path in folder.glob("*.avsc")}


if __name__ == "__main__":
    if len(sys.argv) != 2:
        raise SystemExit("usage: python -m tests.compatibility.freeze_release VERSION")
    release(sys.argv[1])
    print("Commit schemas/avro and tests/data, and empty ACCEPTED in tests/compatibility/test_surface.py.")

"""Freezes the current schemas, golden records, processor state and console database as a release.

    python -m tests.compatibility.freeze_release X.Y.Z

Afterwards readers can resolve that version, tests check every change against it, and its folders are never edited.
"""

from __future__ import annotations

import re
import shutil
import sys
from pathlib import Path

from tests.compatibility import golden_console, golden_records, golden_state
from tests.compatibility.avro_compatibility import RELEASED, SCHEMAS, against_releases, load
from tests.compatibility.write_avro import schema

from amends.schemas.serialization.codec import RECORDS


def release(version: str) -> Path:
    """Write `released/<version>` and `golden/<version>`.

    Raises:
        SystemExit: The version is malformed or already released, or the schemas are stale or incompatible.
    """
    if re.fullmatch(r"\d+\.\d+\.\d+", version) is None:
        raise SystemExit(f"{version!r} is not a version number such as 0.1.0")
    folder = RELEASED / version
    if folder.exists():
        raise SystemExit(f"{folder} already exists. A release is never changed; use the next version number")
    for record in RECORDS:
        if load(SCHEMAS / f"{record.__name__}.avsc") != schema(record):
            raise SystemExit(
                f"{record.__name__}.avsc differs from its model. Run tests/compatibility/write_avro.py first"
            )
    problems = list(against_releases())
    if problems:
        raise SystemExit("\n".join(problems))
    folder.mkdir(parents=True)
    for path in sorted(SCHEMAS.glob("*.avsc")):
        shutil.copy(path, folder / path.name)
    golden_records.write()
    shutil.copytree(golden_records.NEXT, golden_records.GOLDEN / version)
    golden_state.write(golden_records.GOLDEN / version / "state.json")
    golden_console.write(golden_records.GOLDEN / version)
    return folder


if __name__ == "__main__":
    if len(sys.argv) != 2:
        raise SystemExit("usage: python -m tests.compatibility.freeze_release VERSION")
    print(f"wrote {release(sys.argv[1])}; commit it together with tests/data/golden/{sys.argv[1]}")

"""The source folders of amends, and which of their packages are pure or belong to the engine."""

from __future__ import annotations

import tomllib
from pathlib import Path

ROOT = Path(__file__).parents[2]
PACKAGE = ROOT / "src" / "amends"
PIPELINE = ("producers", "processors", "compensators", "schemas")
"""The packages at the top of the repository, to which `src/amends` has links. The others are in that folder."""
SOURCE_ROOTS = (*PIPELINE, "src")
PARTS = (*PIPELINE, "common", "tools", "kafka", "console", "integrations", "inspection", "gateway", "local", "testing")

PROJECT = tomllib.loads((ROOT / "pyproject.toml").read_text("utf-8"))
(_PURITY,) = (rule for rule in PROJECT["tool"]["importlinter"]["contracts"] if rule.get("id") == "pure")
PURE = tuple(_PURITY["source_modules"])
"""The packages and modules that do no I/O."""
IMPURE = frozenset(_PURITY["forbidden_modules"])
"""What no pure module may import, directly or through another module of amends."""

(_BOUNDARY,) = (rule for rule in PROJECT["tool"]["importlinter"]["contracts"] if rule.get("id") == "engine")
ENGINE = tuple(_BOUNDARY["source_modules"])
EXTENSIONS = tuple(_BOUNDARY["forbidden_modules"])


def portion(part: str) -> Path:
    """Return the real folder of `amends.<part>`."""
    return ROOT / part if part in PIPELINE else PACKAGE / part

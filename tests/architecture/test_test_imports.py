"""Test modules do not import each other. Shared code belongs in `tests/support/` or in a helper beside its suite."""

from __future__ import annotations

import ast
import re
from pathlib import Path

from tests.architecture.source_roots import ROOT

# The tests that this module imports are its subject: it runs them against broken code and requires them to fail.
MUTATION_TESTS = ROOT / "tests" / "simulation" / "test_mutations.py"
# A file in which "test_" only starts the names of functions needs no parsing.
MAY_NAME_A_TEST_MODULE = re.compile(r"test_(?<!def test_)(?<!\wtest_)")


def imported_test_modules(path: Path) -> list[str]:
    text = path.read_text("utf-8")
    if not MAY_NAME_A_TEST_MODULE.search(text):
        return []
    names: list[str] = []
    for node in ast.walk(ast.parse(text)):
        if isinstance(node, ast.Import):
            names += [alias.name for alias in node.names]
        elif isinstance(node, ast.ImportFrom):
            names += [f"{node.module or ''}.{alias.name}" for alias in node.names]
    return [name for name in names if any(part.startswith("test_") for part in name.split("."))]


def test_no_module_imports_a_test_module() -> None:
    paths = sorted(set((ROOT / "tests").rglob("*.py")) - {MUTATION_TESTS})
    assert {str(path.relative_to(ROOT)): names for path in paths if (names := imported_test_modules(path))} == {}

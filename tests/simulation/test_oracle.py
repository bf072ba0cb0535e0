"""The oracle is independent of the state machine, and excuses only what the manual tells users."""

from __future__ import annotations

import re
import subprocess
import sys
from pathlib import Path

import pytest
from tests.simulation import oracle
from tests.simulation.oracle import Limit

ROOT = Path(__file__).parents[2]


def as_plain_text(markdown: str) -> str:
    without_links = re.sub(r"\[([^\]]*)\]\([^)]*\)", r"\1", markdown)
    return " ".join(without_links.replace("**", "").split())


@pytest.mark.parametrize("limit", Limit)
def test_each_exception_is_a_sentence_of_the_concepts(limit: Limit) -> None:
    assert limit.value in as_plain_text((ROOT / "docs/concepts.md").read_text("utf-8"))


@pytest.mark.parametrize("limit", Limit)
def test_each_exception_is_used(limit: Limit) -> None:
    assert f"Limit.{limit.name}" in Path(oracle.__file__).read_text("utf-8")


def test_the_oracle_imports_none_of_the_parts_that_it_judges() -> None:
    program = "import sys, tests.simulation.oracle; print(*sys.modules)"
    imported = subprocess.check_output([sys.executable, "-c", program], cwd=ROOT, text=True).split()
    assert "tests.simulation.oracle" in imported
    judged = ("amends.processors", "amends.producers", "amends.compensators", "amends.console")
    assert [name for name in imported if name.startswith(judged)] == []

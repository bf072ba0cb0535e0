"""Protection changes nothing else: generated scripts give the same results with and without `protect`.

`DIFFERENTIAL_SEEDS=100-399` runs other seeds, and `DIFFERENTIAL_SEEDS=123` runs one.
"""

import os

import pytest
from tests.frameworks.differential.runs import compare
from tests.frameworks.differential.scripts import generate

FIRST, _, LAST = os.environ.get("DIFFERENTIAL_SEEDS", "0-19").partition("-")
SEEDS = range(int(FIRST), int(LAST or FIRST) + 1)


def test_generated_scripts_run_the_same_with_and_without_protect(framework):
    comparisons = {seed: compare(framework, generate(seed)) for seed in SEEDS}
    failures = [
        "\n".join([str(generate(seed)), *each.differences]) for seed, each in comparisons.items() if each.differences
    ]
    if failures:
        pytest.fail("\n\n".join(["Repeat one with DIFFERENTIAL_SEEDS=<seed>.", *failures]), pytrace=False)
    finished = sum(each.has_finished for each in comparisons.values())
    assert len(SEEDS) < 20 or finished >= len(SEEDS) / 4, "too few scripts run to their end, so little was compared"

"""A short chaos run on one broker. `make chaos` runs long ones; see docs/internals/testing.md."""

from __future__ import annotations

from pathlib import Path

import pytest
from tests.chaos.evidence import read_evidence
from tests.chaos.runner import chaos
from tests.support.seeds import TEST_SEED

SECONDS = 25.0


@pytest.mark.failure_case("C40")
@pytest.mark.kafka
@pytest.mark.redis
def test_no_promise_is_broken_while_random_faults_kill_freeze_and_isolate_all_components(tmp_path: Path) -> None:
    with chaos(TEST_SEED, 1, tmp_path, print) as played:
        result = played.play(SECONDS)
    print(result)
    names = dict.fromkeys(line.partition(": ")[0] for line in result.violations)
    assert not result.violations, "\n".join(
        [f"seed {TEST_SEED}", *result.violations, *read_evidence(list(names)[:3], tmp_path)]
    )
    assert result.begun > 0

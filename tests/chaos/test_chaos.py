"""A short chaos run on one broker. `make chaos` runs long ones; see docs/internals/testing.md."""

from __future__ import annotations

import os
import random
from pathlib import Path

import pytest
from tests.chaos.evidence import read_evidence
from tests.chaos.runner import chaos

SECONDS = 25.0


@pytest.mark.failure_case("C40")
@pytest.mark.kafka
@pytest.mark.redis
def test_no_promise_is_broken_while_random_faults_kill_freeze_and_isolate_all_components(tmp_path: Path) -> None:
    seed = int(os.environ.get("CHAOS_SEED", "0")) or random.SystemRandom().randrange(1, 1_000_000)
    print(f"seed {seed}: CHAOS_SEED={seed} plays this schedule again")
    with chaos(seed, 1, tmp_path, print) as played:
        result = played.play(SECONDS)
    print(result)
    names = dict.fromkeys(line.partition(": ")[0] for line in result.violations)
    assert not result.violations, "\n".join(
        [f"seed {seed}", *result.violations, *read_evidence(list(names)[:3], tmp_path)]
    )
    assert result.begun > 0

"""A replay of a release's ledger reaches the verdicts of that release."""

import pickle
import subprocess
import sys

import pytest
from tests.upgrades import replays
from tests.upgrades.history import release
from tests.upgrades.previous import path_of


@pytest.mark.parametrize(
    ("version", "seeds"),
    [
        ("0.8.0", 40),
        ("0.9.0", 100),
        pytest.param("0.8.0", 1_000, marks=pytest.mark.exhaustive),
        pytest.param("0.9.0", 1_000, marks=pytest.mark.exhaustive),
    ],
)
def test_the_simulated_ledgers_of_a_release_keep_their_verdicts(version, seeds, tmp_path):
    command = [sys.executable, "-S", "-P", replays.__file__, str(seeds)]
    played = pickle.loads(subprocess.check_output(command, env={"PYTHONPATH": path_of(release(version, tmp_path))}))
    assert sum(len(verdicts) for _, _, verdicts in played) > seeds
    for seed, ledger, verdicts in played:
        assert replays.replay(ledger) == verdicts, f"seed {seed}"

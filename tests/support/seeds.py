"""The seed of the tests' order, of Hypothesis and of the faults on real servers. `TEST_SEED=123` chooses another."""

import os

TEST_SEED = int(os.environ.get("TEST_SEED") or 1)

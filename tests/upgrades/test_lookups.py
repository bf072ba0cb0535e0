"""A command that only reads may lack `RECORDS_OF`, so its lookup must not disturb a processor of 0.3.0."""

import subprocess
import sys

import pytest
from tests.upgrades.history import release
from tests.upgrades.previous import path_of

from amends.schemas.rules.lookups import LOOKUP_KEY, Lookup
from amends.schemas.serialization.codec import encode

APPLY = """
import sys
from types import SimpleNamespace
from amends.processors.model.config import PartitionConfig
from amends.processors.state_machine.partition import Partition

key, value = map(bytes.fromhex, sys.argv[1:])
partition = Partition(0, PartitionConfig())
partition.apply_record(SimpleNamespace(offset=0, appended_at_ms=1, key=key, value=value, headers=()))
print([output.topic for output in partition.outputs(1)])
"""


@pytest.mark.exhaustive
def test_the_previous_release_opens_no_incident_for_a_lookup(tmp_path):
    value = encode(Lookup("w", 0, "name").as_event(1))
    ended = subprocess.run(
        [sys.executable, "-S", "-c", APPLY, LOOKUP_KEY.hex(), value.hex()],
        env={"PYTHONPATH": path_of(release("0.3.0", tmp_path))},
        capture_output=True,
        text=True,
        timeout=120,
    )
    assert ended.stdout == "[]\n", ended.stderr

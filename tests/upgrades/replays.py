"""Plays the simulation of the release on the path, and replays ledgers. It uses only names that 0.8.0 has too.

As a script, it writes the pickled ledgers of some seeds, each with the verdicts of that release's own replay.
"""

import logging
import pickle
import sys
from typing import NamedTuple

from tests.simulation.run import ALL_LAYERS_FROM, Run, draw_scenario

from amends.processors.model.config import PartitionConfig
from amends.processors.state_machine.partition import Partition
from amends.schemas import commands
from amends.schemas.commands import Incident, UndoCommand
from amends.schemas.serialization.codec import decode

StatusRecord = getattr(commands, "WorkflowEcho", None) or commands.StatusRecord  # renamed after 0.9.0

NEVER_MS = 10**12


class Stored(NamedTuple):
    offset: int
    appended_at_ms: int
    key: bytes
    value: bytes
    headers: tuple = ()


def list_ledgers(seed):
    run = Run(*draw_scenario(seed), trace=False)
    run.play()
    for number in range(run.scenario.mix.partitions):
        records = run.pipeline.broker.whole(run.pipeline.topics.ledger, number)
        yield [(each.offset, each.appended_at_ms, each.key, bytes(each.value)) for each in records]


def replay(ledger):
    """Return the phases that each run goes through, its undos and its incidents."""
    partition = Partition(0, PartitionConfig(grace_ms=NEVER_MS))
    verdicts = set()
    for record in (Stored(*each) for each in ledger):
        partition.apply_record(record)
        for output in partition.outputs(record.appended_at_ms):
            verdicts.update(describe(decode(output.value)) if output.value else ())
    return verdicts


def describe(output):
    match output:
        case StatusRecord():
            yield output.workflow_id, output.workflow_offset, output.epoch, str(output.phase)
        case Incident():
            yield output.workflow_id, output.workflow_offset, output.step_id, output.kind, str(output.state)
        case UndoCommand():
            yield from ((output.workflow_id, output.workflow_offset, each.step_id) for each in output.entries)


if __name__ == "__main__":
    logging.disable()
    seeds = range(ALL_LAYERS_FROM, ALL_LAYERS_FROM + int(sys.argv[1]))
    played = [(seed, ledger, replay(ledger)) for seed in seeds for ledger in list_ledgers(seed)]
    sys.stdout.buffer.write(pickle.dumps(played))

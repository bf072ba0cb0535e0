"""The records of simulated runs carry only the attributes that the table declares for them, in the declared type."""

from tests.simulation.decoding import decoded
from tests.simulation.run import ALL_LAYERS_FROM, Run, draw_scenario
from tests.support.attribute_table import describe_mismatch

from amends.schemas.serialization.codec import WIRE_NAMES, UnreadableRecord


def list_attributes(seed):
    run = Run(*draw_scenario(seed), trace=False)
    run.play()
    topics = run.pipeline.topics
    for topic in (topics.ledger, topics.workflows, topics.incidents):
        for stored in run.pipeline.list_records(topic):
            try:
                record = decoded(stored.value)
            except UnreadableRecord:  # a tombstone, or an injected fault
                continue
            yield from ((WIRE_NAMES[type(record)], *each) for each in record.attributes.items())


def test_the_table_describes_what_is_written():
    found = {each for seed in range(ALL_LAYERS_FROM, ALL_LAYERS_FROM + 60) for each in list_attributes(seed)}
    assert len({key for _, key, _ in found}) > 40
    assert {describe_mismatch(*each) for each in found} == {""}

"""On ledgers full of crashes, zombies, children and reused ids, the store computes the processor's state."""

from __future__ import annotations

import pytest
from tests.simulation.ledger_history import Case
from tests.simulation.run import SINCE, Run, draw_scenario
from tests.unit.console.store.conftest import FakeKafka, list_calls

from amends.console.store import ledger_writer
from amends.kafka.records import Record

FIRST_SEED = SINCE["cut-off calls"]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("database", "first"), [("postgres", FIRST_SEED + 33), *(("sqlite", FIRST_SEED + n) for n in (0, 10, 20))]
)
def test_every_run_has_the_processors_phase_and_steps(database, first, open_store, monkeypatch):
    """A replay of one run cannot see the partition's idle gaps, so no seed here has a timeout that a gap excuses."""
    compared = 0
    for seed in range(first, first + (10 if database == "sqlite" else 3)):
        monkeypatch.setattr(ledger_writer, "CACHED_MAX", 1_000 if seed % 3 else 1)
        run = Run(*draw_scenario(seed), trace=False)
        run.play()
        pipeline = run.pipeline
        store, topic = open_store(grace_ms=pipeline.config.grace_ms), pipeline.topics.ledger
        records = []
        store.ledger = FakeKafka(records.copy)
        for number in range(pipeline.mix.partitions):
            ledger = pipeline.broker.read(topic, number)
            for r in ledger:
                records.append(Record(topic, number, r.offset, r.appended_at_ms, r.key, r.value, r.headers))
                store.ingest(records[-1:])
            if pipeline.broker.start(topic, number):  # `Case` needs the whole ledger
                continue
            case = Case(ledger, pipeline.config, set(), number)
            for name in {record.key.decode() for record in ledger if not record.key.startswith(b"\0")}:
                for expected in (each for each in case.runs(name) if each.header.started_offset in case.begun):
                    if not expected.steps and len(case.runs(name)) > 20:
                        continue  # the store replays only a run's neighbours, and so can miss an empty one
                    offset, compared = expected.header.started_offset, compared + 1
                    assert store.replay(name, offset).steps == expected.steps, seed
                    assert store.workflow(name, offset).row.phase is expected.header.phase, seed
        assert store.freshness().unreadable == 0, seed
    assert compared


def dump_rows(store):
    with store.database.reading() as db:
        return [sorted(db.all(f"SELECT * FROM {table}"), key=repr) for table in ("runs", "steps")]


@pytest.mark.slow
@pytest.mark.parametrize("database", ["sqlite"])
@pytest.mark.parametrize("seed", range(1_300_000_000, 1_300_000_008))
def test_rows_that_follow_each_change_equal_rows_that_are_written_whole(seed, open_store):
    """They still differ if events after a run's oldest remaining snapshot have expired, as with seed 3000000001."""
    run = Run(*draw_scenario(seed), trace=False)
    run.play()
    pipeline, records = run.pipeline, []
    changed, whole = (open_store(grace_ms=pipeline.config.grace_ms) for _ in range(2))
    changed.ledger = FakeKafka(records.copy)
    for number in range(pipeline.mix.partitions):
        for r in pipeline.broker.read(topic := pipeline.topics.ledger, number):
            records.append(Record(topic, number, r.offset, r.appended_at_ms, r.key, r.value, r.headers))
            changed.ingest(records[-1:])
            whole.resume()  # forgets what it has written
            whole.ingest(records[-1:])
            assert dump_rows(changed) == dump_rows(whole), records[-1]
    for row in whole.workflows(limit=1_000).rows:
        name = row.workflow_id, row.workflow_offset
        assert (changed.workflow(*name), list_calls(changed, *name)) == (
            whole.workflow(*name),
            list_calls(whole, *name),
        )
        assert changed.ledger_entries(name[0]) == whole.ledger_entries(name[0])
        assert changed.ledger_offsets(name[0]) == whole.ledger_offsets(name[0])

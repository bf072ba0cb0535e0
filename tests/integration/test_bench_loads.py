"""The benchmarks of chat turns, of Undo and of overload run to their end on Kafka."""

import pytest
from bench.overload import command as overload
from bench.tools import LANE
from bench.turns import command as turns
from bench.undo import command as undo

from amends.kafka.settings import KafkaSettings
from amends.local.supervision.components import ManagedProcesses, environment, make_topics

pytestmark = [pytest.mark.kafka, pytest.mark.slow]


@pytest.fixture
def settings(kafka, topic_prefix):
    return KafkaSettings(
        bootstrap_servers=kafka.bootstrap_servers,
        topic_prefix=topic_prefix,
        lanes=(LANE,),
        partitions=1,
        replication_factor=1,
    )


@pytest.mark.exhaustive
def test_every_kind_of_turn_goes_through_its_relay(settings, redis_url, monkeypatch):
    monkeypatch.setattr(turns, "EARLIER_TURNS", 1)
    monkeypatch.setattr(turns, "DELAYS_MS", (0, 1))
    figures = turns.tabulate(turns.measure_turns(settings, redis_url, [10], seconds=0, new_processes=1))
    assert list(figures) == [turns.TURN, turns.TASK, turns.GATEWAY, turns.FIRST]
    assert all(rows[10]["bytes"] > 0 and rows[10]["cpu_ms"] > 0 for rows in figures.values())
    assert figures[turns.FIRST][10]["connections"] > 0


@pytest.mark.exhaustive
def test_undos_are_compared_with_a_rollback(settings, redis_url, monkeypatch):
    monkeypatch.setattr(undo, "DELAYS_MS", (0, 1))
    figures = undo.measure_undos(settings, redis_url, [10], seconds=0)
    assert figures["state_bytes"][undo.TURN] > figures["state_bytes"][undo.PLAIN_TURN] > 0
    assert "undo of a turn / rollback" in undo.text(figures)


@pytest.mark.exhaustive
def test_every_offered_workflow_is_accounted_for(settings, redis_url, tmp_path, monkeypatch):
    monkeypatch.setattr(overload, "completed_per_s", lambda *_: 50)  # so short a window may hold no completion
    make_topics(settings)
    own = {"AMENDS_PROCESSOR__APPLICATION_ID": settings.topic_prefix}
    parts = ManagedProcesses(environment(settings, redis_url) | own, tmp_path)
    options = overload.build_parser().parse_args(["--share=0.5", "--capacity-seconds=0.1", "--seconds=0.3"])
    try:
        figures = overload.measure_overload(settings, parts, options)
    finally:
        parts.stop()
    assert figures["completed"] + figures["failed"] + figures["refused"] == figures["workflows"]
    assert figures["undos"]["ran"] == figures["undos"]["due"] > 0
    assert "second half" in overload.text(figures)

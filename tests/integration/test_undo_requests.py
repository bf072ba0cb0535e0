"""On Apache Kafka, the application can undo a running job, and finished work after a rebuild of the state."""

from contextlib import closing, suppress
from functools import partial

import pytest
from tests.integration.either_engine import processor
from tests.integration.evicting_pipeline import PATIENT
from tests.integration.overwriting_tools import plain
from tests.integration.running_components import compensator
from tests.integration.undo_tools import charge, lines_of
from tests.support.kafka_helpers import settings_of

from amends.integrations import answering
from amends.integrations.tool_loop import protect
from amends.kafka.admin.topics import create_topics
from amends.producers import current_reference, undo, workflow
from amends.producers.execution.kafka_ledger import kafka_runtime
from amends.schemas.topics import FAUST, TRANSACTIONS
from amends.tools import AlreadyEnded, WorkflowTurned, compensable

pytestmark = [pytest.mark.kafka, pytest.mark.redis]

TOOLS = "tests.integration.test_undo_requests"


@pytest.mark.parametrize("engine", [TRANSACTIONS, FAUST])
def test_an_undo_is_refused_during_an_edit_and_then_works_once(kafka, redis_url, topic_prefix, tmp_path, engine):
    settings = settings_of(kafka, topic_prefix, partitions=2).model_copy(update={"lanes": ("files",)})
    create_topics(settings, engine)
    world = str(tmp_path / "world")
    seats = {name: tmp_path / name for name in ("job", "turn")}
    for seat in seats.values():
        seat.write_text("1A")
    runtime = kafka_runtime(settings, PATIENT)
    with closing(runtime), compensator(settings, redis_url, tmp_path / "log", TOOLS):
        with processor(settings, engine):
            with workflow("job", undo_for="1h", runtime=runtime):
                plain(str(seats["job"]), "3C")
                charge(world, "job")
            tools = protect([plain, charge], chat="keep", undo_for="1h", runtime=runtime)
            with answering("turn"), tools.task(thread="chat") as task:
                task.call_tools([("plain", {"path": str(seats["turn"]), "text": "3C"}, "c1")])
                task.call_tools([("charge", {"world": world, "name": "turn"}, "c2")])
                task.finish("Done.")

        with processor(settings, engine, "--refold"):
            for name, options in (("job", {}), ("turn", {"thread": "chat"})):
                click, seat = partial(undo, name, within="90s", runtime=runtime, **options), seats[name]
                seat.write_text("a colleague's choice")
                assert (click().refusal, seat.read_text()) == ("changed", "a colleague's choice")
                assert f"undo {name}" not in lines_of(world)
                seat.write_text("3C")
                assert (click().is_undone, seat.read_text()) == (True, "1A")
                seat.write_text("3C")  # a second restore would overwrite this
                assert (click().is_undone, seat.read_text()) == (True, "3C")
    assert lines_of(world) == ["do job", "do turn", "undo job", "undo turn"]


@compensable("files.order")
def order() -> str:
    return current_reference()


order.undo(idempotency="natural", commutes=True)(lambda: None)


def test_a_queued_job_continues_and_is_stopped_by_its_parents_undo(kafka, redis_url, topic_prefix, tmp_path):
    settings = settings_of(kafka, topic_prefix, partitions=2).model_copy(update={"lanes": ("files",)})
    create_topics(settings)
    world, seat = str(tmp_path / "world"), tmp_path / "seat"
    seat.write_text("1A")
    runtime = kafka_runtime(settings, PATIENT)
    click = partial(undo, "order", within="90s", runtime=runtime)
    with closing(runtime), compensator(settings, redis_url, tmp_path / "log", TOOLS), processor(settings, TRANSACTIONS):
        with workflow("order", undo_for="1h", runtime=runtime):
            job = partial(workflow, "job", parent=order(), retry_within="30m", runtime=runtime)
        with suppress(ConnectionError), job():
            charge(world, "job")
            raise ConnectionError
        with suppress(WorkflowTurned), job():
            charge(world, "job")
            plain(str(seat), "3C")
            assert click().is_undone
        with pytest.raises(AlreadyEnded), job():
            charge(world, "job")
    assert (lines_of(world), seat.read_text()) == (["do job", "undo job"], "1A")

"""On Apache Kafka, a finished job returns its result after its eviction, a change of processor and a rebuild."""

import asyncio
import threading
import time
from contextlib import closing, suppress

import pytest
from tests.integration.either_engine import processor
from tests.integration.evicting_pipeline import PATIENT, Pipeline, create_settings
from tests.integration.undo_tools import charge, lines_of
from tests.support.kafka_helpers import eventually, settings_of

from amends.inspection.doctor.cluster_checks import check_remembered_jobs
from amends.kafka.admin.topics import create_topics
from amends.processors.runtime.backlog_metrics import collect_backlog_metrics
from amends.processors.state_machine import partition
from amends.processors.store import ended_jobs
from amends.producers import workflow
from amends.producers.execution.kafka_ledger import kafka_runtime
from amends.producers.execution.task_lookup import TaskLookup
from amends.schemas.attributes.jobs import REMEMBER_FOR
from amends.schemas.attributes.workflows import ON_EXISTING
from amends.schemas.facts import WorkflowEvent, WorkflowStatus
from amends.schemas.rules.jobs import RETRY
from amends.schemas.topics import FAUST, TRANSACTIONS
from amends.tools import AlreadyEnded, LedgerUnavailable

pytestmark = pytest.mark.kafka


@pytest.mark.parametrize("engine", [TRANSACTIONS, FAUST])
def test_a_job_is_done_once_however_late_it_is_delivered(kafka, topic_prefix, tmp_path, engine):
    settings = settings_of(kafka, topic_prefix, partitions=1).model_copy(update={"lanes": ("files",)})
    create_topics(settings, engine)
    world = str(tmp_path / "world")
    with closing(kafka_runtime(settings, PATIENT)) as runtime:

        @workflow.run("job", retry_within="10m", remember_for="1d", runtime=runtime)
        def deliver(stumbles=False):
            charge(world, "order")
            if stumbles:
                raise TimeoutError
            return "receipt"

        def is_answered_after_eviction():
            Pipeline(settings).run_others(1)  # only records advance a partition's time
            is_evicted = not TaskLookup(runtime.ledger, PATIENT.standing_within_ms).find_job("job").is_held
            assert deliver() == "receipt"
            return is_evicted

        with processor(settings, engine):
            with suppress(TimeoutError):
                deliver(stumbles=True)
            assert deliver() == deliver() == "receipt"
            eventually(is_answered_after_eviction, interval_s=0.5)
        for options in ([], ["--refold"]):
            with processor(settings, engine, *options):
                eventually(is_answered_after_eviction, interval_s=0.5)
    assert lines_of(world) == ["do order"]


def test_coroutines_learn_of_an_ended_id_without_a_thread_each(kafka, topic_prefix, monkeypatch):
    settings = settings_of(kafka, topic_prefix, partitions=1).model_copy(update={"lanes": ("files",)})
    create_topics(settings)
    started = []
    start = threading.Thread.start

    async def enter(runtime, number):
        async with workflow(f"order-{number}", runtime=runtime):
            pass

    async def deliver(runtime, numbers):
        entries = (enter(runtime, number) for number in numbers)
        return {type(each) for each in await asyncio.gather(*entries, return_exceptions=True)}

    with closing(kafka_runtime(settings, PATIENT)) as runtime, processor(settings, TRANSACTIONS):
        assert asyncio.run(deliver(runtime, [-1])) == {type(None)}
        monkeypatch.setattr(threading.Thread, "start", lambda thread: (started.append(thread.name), start(thread)))
        assert asyncio.run(deliver(runtime, range(4))) == {type(None)}
        assert "amends-wait_0" not in started
        assert asyncio.run(deliver(runtime, range(4))) == {AlreadyEnded}
    with closing(kafka_runtime(settings, PATIENT.model_copy(update={"standing_within_ms": 500}))) as runtime:
        assert asyncio.run(deliver(runtime, [5])) == {LedgerUnavailable}


def test_the_metric_and_the_doctor_say_when_the_limit_shortens_the_period(kafka, monkeypatch):
    monkeypatch.setattr(partition, "IDS_MAX", 1)
    monkeypatch.setattr(ended_jobs, "_PAGE_BYTES", 16)
    pipeline = Pipeline(create_settings(kafka))
    attributes = {ON_EXISTING: RETRY, REMEMBER_FOR: "86400000"}

    def read_metric():
        *_, family = collect_backlog_metrics(pipeline._running[0].progress, int(time.time() * 1000))
        assert family.name == "amends_processor_jobs_forgotten_early_seconds"
        return max((sample.value for sample in family.samples), default=0)

    def is_reported():
        pipeline.run_others(10)
        return 80_000 < read_metric() <= 86_400

    pipeline.start()
    try:
        assert (check_remembered_jobs(pipeline.settings), read_metric()) == ([], 0)
        for status in (WorkflowStatus.STARTED, WorkflowStatus.SUCCEEDED):
            pipeline.write(*(WorkflowEvent(f"job-{n}", 0, status, attributes=attributes) for n in range(200)))
        eventually(is_reported, interval_s=0.5)
        (finding,) = check_remembered_jobs(pipeline.settings)
        assert "finished jobs are forgotten up to" in finding.detail
        assert "AMENDS_PROCESSOR__ROOM_MB to at least 1," in finding.advice
    finally:
        pipeline.stop()

"""An agent records a 900 kB result through the public API with the default settings."""

from __future__ import annotations

import contextlib
from pathlib import Path

import pytest
from tests.integration.running_components import compensator, phases, two_processors
from tests.integration.undo_tools import large, lines_of
from tests.support.kafka_helpers import eventually, settings_of

from amends.kafka.admin.topics import create_topics
from amends.local.servers.kafka import KafkaServer
from amends.producers import workflow
from amends.producers.execution.kafka_ledger import kafka_runtime
from amends.schemas.commands import Phase


@pytest.mark.failure_case("C42")
@pytest.mark.kafka
@pytest.mark.redis
def test_a_result_of_900_kb_is_returned_on_resume_and_supplies_the_undo_arguments(
    kafka: KafkaServer, topic_prefix: str, redis_url: str, tmp_path: Path
) -> None:
    settings = settings_of(kafka, topic_prefix, partitions=2).model_copy(update={"lanes": ("files",)})
    create_topics(settings)
    world, log = str(tmp_path / "world"), tmp_path / "log"
    with two_processors(settings), compensator(settings, redis_url, log):
        with contextlib.closing(kafka_runtime(settings)) as runtime, workflow("w", runtime=runtime) as wf:
            given = large(world)
            wf.leave_open("1h")
        with contextlib.closing(kafka_runtime(settings)) as runtime:
            resumed = workflow("w", on_existing="resume", runtime=runtime)
            with pytest.raises(ValueError, match="out of stock"), resumed:  # noqa: PT012
                assert large(world) == given
                raise ValueError("out of stock")
        eventually(lambda: phases(settings).get("w") is Phase.COMPENSATED)
    assert lines_of(world) == ["do large", f"undo {given['receipt']}"], log.read_text()

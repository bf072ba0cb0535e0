"""Follows docs/guide/jobs.md with a real Celery worker, and judges it by the payments of the page's provider."""

from __future__ import annotations

import pytest
from tests.docs.reader import DEADLINE_S, WAITS, Reader
from tests.support.kafka_helpers import eventually

from amends.kafka.admin.cleanup import delete_topics
from amends.kafka.settings import KafkaSettings


@pytest.mark.kafka
@pytest.mark.redis
def test_the_job_is_continued_and_not_repeated(tmp_path, kafka, redis_url, topic_prefix, request):
    cluster = KafkaSettings(bootstrap_servers=kafka.bootstrap_servers, topic_prefix=topic_prefix)
    request.addfinalizer(lambda: delete_topics(cluster))
    replaced = {"redis://localhost:6379": redis_url, "900}": f'900, "global_keyprefix": "{topic_prefix}"}}'}
    reader = Reader("../guide/jobs.md", tmp_path, replaced)
    assert reader.commands.pop(0)[0].startswith("pip install")
    reader.env |= {"AMENDS_KAFKA__TOPIC_PREFIX": topic_prefix, "AMENDS_COMPENSATOR__PROCESSES": "1"}
    reader.env |= {f"AMENDS_PRODUCER__{wait}": str(DEADLINE_S * 1_000) for wait in WAITS}
    reader.env["PYTHONUNBUFFERED"] = "1"
    log = tmp_path / "worker.log"
    log.touch()
    servers = ("--no-console", "--kafka", kafka.bootstrap_servers, "--redis", redis_url)
    with reader.first_terminal("Ready.", *servers), reader.first_terminal("[queues]", "--logfile", str(log)):
        delivery = list(reader.commands)
        for deliveries in (1, 2):
            reader.commands = list(delivery)
            reader.follow(until="call")
            eventually(lambda expected=deliveries: log.read_text().count(" succeeded in ") == expected, DEADLINE_S)
            assert reader.follow().count("\n") == 1

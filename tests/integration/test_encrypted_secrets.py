"""A secret travels from an agent with the public key to a compensator with the private key."""

from __future__ import annotations

import contextlib
from pathlib import Path

import pytest
from pydantic import SecretStr
from tests.integration.running_components import compensator, phases, two_processors
from tests.integration.secret_tools import post
from tests.integration.undo_tools import lines_of
from tests.support.kafka_helpers import eventually, settings_of
from tests.support.key_pairs import key_pair

from amends.kafka.admin.topics import create_topics
from amends.kafka.consume.partition_reader import PartitionReader
from amends.kafka.records import TopicPartition
from amends.local.servers.kafka import KafkaServer
from amends.producers import ProducerSettings, workflow
from amends.producers.execution.kafka_ledger import kafka_runtime
from amends.schemas.commands import Phase

TOKEN = "the-token-of-ann"


@pytest.mark.kafka
@pytest.mark.redis
def test_a_secret_reaches_its_undo_and_no_topic_or_log(
    kafka: KafkaServer, topic_prefix: str, redis_url: str, tmp_path: Path
) -> None:
    settings = settings_of(kafka, topic_prefix, partitions=2).model_copy(update={"lanes": ("files",)})
    create_topics(settings)
    world, log, keys = str(tmp_path / "world"), tmp_path / "log", key_pair()
    (tmp_path / "keys").write_text(key_pair().private + keys.private)
    told = {"AMENDS_COMPENSATOR__DECRYPTION_KEYS_FILE": str(tmp_path / "keys")}
    agents = ProducerSettings(encryption_key=SecretStr(keys.public))
    with two_processors(settings), compensator(settings, redis_url, log, post.__module__, **told):
        runtime = kafka_runtime(settings, agents)
        with contextlib.closing(runtime), contextlib.suppress(TimeoutError), workflow("w", runtime=runtime):
            post(world, SecretStr(TOKEN))
            raise TimeoutError
        eventually(lambda: phases(settings).get("w") is Phase.COMPENSATED, deadline_s=90)
    assert lines_of(world) == ["post", f"take down as {TOKEN}", f"take down as {TOKEN}"], log.read_text()
    kept = [log.read_bytes()]
    with contextlib.closing(PartitionReader(settings)) as reader:
        for topic in (settings.topics.ledger, settings.topics.workflows, settings.topics.undo("files")):
            starts = {TopicPartition(topic, number): 0 for number in range(2)}
            kept += [r.value or b"" for batch in reader.read(starts, reader.ends(topic, range(2))) for r in batch]
    assert any(b"no answer for (secret)" in value for value in kept)
    assert not any(TOKEN.encode() in value for value in kept)

"""How many shards a processor assumes while the brokers give no usable answer."""

from types import SimpleNamespace

import pytest

from amends.kafka.admin import status_shards
from amends.kafka.errors import ReadTimedOut
from amends.kafka.settings import KafkaSettings

SETTINGS = KafkaSettings(bootstrap_servers="127.0.0.1:1")
LISTED = {SETTINGS.topics.workflows: None, SETTINGS.topics.status: SimpleNamespace(partitions=range(8))}


@pytest.mark.parametrize("unusable", [ReadTimedOut("no answer"), {}], ids=["timeout", "no topics"])
def test_an_outage_is_not_mistaken_for_a_missing_topic(monkeypatch, unusable):
    answers = iter([unusable, LISTED, unusable])

    def topics(deadline_ms):
        if isinstance(answer := next(answers), Exception):
            raise answer
        return answer

    monkeypatch.setattr(status_shards, "ConnectionCheck", lambda settings: SimpleNamespace(admin=None, topics=topics))
    monkeypatch.setattr(status_shards, "require_acls", lambda admin, acls: None)
    monkeypatch.setattr(status_shards, "ASK_AGAIN_S", 0.0)
    writable = status_shards.WritableShards(SETTINGS)
    with pytest.raises(ReadTimedOut):
        writable()
    assert [writable(), writable()] == [8, 8]

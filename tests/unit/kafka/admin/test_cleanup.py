"""If the broker is unreachable, cleanup returns quickly and names what may remain."""

from __future__ import annotations

import pytest

from amends.kafka.admin.cleanup import delete_groups, delete_topics
from amends.kafka.admin.topics import expected_topics
from amends.kafka.settings import KafkaSettings
from amends.local.supervision.child_process import free_port
from amends.schemas.topics import FAUST


def test_cleanup_names_what_may_be_left_on_an_unreachable_broker() -> None:
    settings = KafkaSettings(bootstrap_servers=f"127.0.0.1:{free_port()}", topic_prefix="run-1")
    names = [topic.name for topic in expected_topics(settings, FAUST)]
    assert delete_topics(settings, deadline_ms=200) == [*names, settings.topics.status, settings.topics.audit]
    assert delete_groups(settings, "run-1", deadline_ms=200) == ["run-1*"]


def test_deleting_groups_with_an_empty_prefix_is_rejected() -> None:
    with pytest.raises(ValueError, match="every group"):
        delete_groups(KafkaSettings(), "")

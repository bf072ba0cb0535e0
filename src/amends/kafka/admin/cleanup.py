"""Delete the topics and consumer groups that a temporary run created on a long-lived cluster.

No other module deletes topics.
"""

from __future__ import annotations

import time
from collections.abc import Mapping
from concurrent.futures import Future
from typing import Any

from confluent_kafka import KafkaError, KafkaException

from amends.kafka.admin.group_query import ask_coordinator
from amends.kafka.admin.topics import expected_topics
from amends.kafka.client.fork_safety import AdminClient
from amends.kafka.client.options import common_options
from amends.kafka.client.options import logger as client_logger
from amends.kafka.settings import KafkaSettings
from amends.schemas.topics import FAUST

REQUEST_S = 10
LOOK_AGAIN_S = 0.5

_GONE = frozenset({KafkaError.UNKNOWN_TOPIC_OR_PART, KafkaError.GROUP_ID_NOT_FOUND})


def delete_topics(settings: KafkaSettings, *, deadline_ms: int = 10_000) -> list[str]:
    """Delete all topics of these settings, with their records, and return those that may remain at the deadline.

    Broker errors are not raised.
    """
    names = [topic.name for topic in expected_topics(settings, FAUST)]  # includes the changelogs of both engines
    names += (settings.topics.status, settings.topics.audit)
    admin = _admin(settings)
    end = time.monotonic() + deadline_ms / 1000
    return _not_deleted(admin.delete_topics(names, operation_timeout=REQUEST_S), end)


def delete_groups(settings: KafkaSettings, beginning: str, *, deadline_ms: int = 10_000) -> list[str]:
    """Delete the consumer groups whose names start with `beginning`, and return those that may remain.

    A group with members is retried until the deadline, because a killed process stays a member until its session
    expires. Broker errors are not raised.
    """
    if not beginning:
        raise ValueError("`beginning` must not be empty: it would match every group in the cluster")
    admin = _admin(settings)
    end = time.monotonic() + deadline_ms / 1000
    try:
        listed = admin.list_consumer_groups(request_timeout=REQUEST_S).result(deadline_ms / 1000)
    except (KafkaException, TimeoutError):
        return [f"{beginning}*"]
    left = [group.group_id for group in listed.valid if group.group_id.startswith(beginning)]
    while True:
        left = [group for group in left if not _is_deleted(settings, group, end)]
        if not left or time.monotonic() >= end:
            return sorted(left)
        time.sleep(LOOK_AGAIN_S)


def _is_deleted(settings: KafkaSettings, group: str, end_s: float) -> bool:
    try:
        ask_coordinator(settings, "delete", group, max(LOOK_AGAIN_S, end_s - time.monotonic()))
    except KafkaException as error:
        return error.args[0].code() in _GONE
    except TimeoutError:
        return False
    return True


def _admin(settings: KafkaSettings) -> AdminClient:
    return AdminClient(common_options(settings), logger=client_logger)


def _not_deleted(asked: Mapping[str, Future[Any]], end_s: float) -> list[str]:
    refused: list[str] = []
    for name, future in asked.items():
        try:
            future.result(max(0.0, end_s - time.monotonic()))
        except KafkaException as error:
            if error.args[0].code() not in _GONE:
                refused.append(name)
        except TimeoutError:
            refused.append(name)
    return refused

"""The ACL check reports a client's missing permissions from the brokers' topic metadata."""

from __future__ import annotations

from concurrent.futures import Future
from typing import Any, cast

import pytest
from confluent_kafka import KafkaError, KafkaException
from confluent_kafka.admin import AdminClient

from amends.kafka.access.acl_check import require_acls
from amends.kafka.access.acls import Acl, Operation, Resource
from amends.kafka.errors import AccessRefused

NEEDED = Acl(Resource.TOPIC, "amends.ledger", (Operation.READ,))


class Admin:
    """Brokers that answer each question about a topic with one error."""

    def __init__(self, code: int) -> None:
        self._answer: Future[Any] = Future()
        self._answer.set_exception(KafkaException(KafkaError(code)))

    def describe_topics(self, topics: object, **asked: object) -> dict[str, Future[Any]]:
        return {NEEDED.name: self._answer}


def asked(code: int) -> None:
    require_acls(cast(AdminClient, Admin(code)), [NEEDED])


def test_a_missing_topic_is_skipped_silently(caplog: pytest.LogCaptureFixture) -> None:
    """The check of topics says that it is missing: that rights on it are not judged would lead nowhere."""
    with caplog.at_level("INFO"):
        asked(KafkaError.UNKNOWN_TOPIC_OR_PART)
    assert caplog.text == ""


def test_a_check_that_the_brokers_do_not_answer_is_skipped_and_logged(caplog: pytest.LogCaptureFixture) -> None:
    with caplog.at_level("INFO"):
        asked(KafkaError._TRANSPORT)
    assert "skipping the ACL check for topic amends.ledger" in caplog.text


def test_a_missing_acl_is_an_error_that_names_it() -> None:
    with pytest.raises(AccessRefused, match=r"topic amends\.ledger: "):
        asked(KafkaError.TOPIC_AUTHORIZATION_FAILED)

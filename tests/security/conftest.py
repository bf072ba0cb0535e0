"""Fixtures for one secured broker per module, with topics and ACLs per test."""

from __future__ import annotations

from collections.abc import Iterator

import pytest
from tests.security.certificates import Authority
from tests.security.secured_broker import PARTS, SecuredBroker, secret_of, start_secured
from tests.security.token_endpoint import TokenEndpoint

from amends.kafka.client.auth_failures import auth_failure_tracker


@pytest.fixture(autouse=True)
def nothing_heard_stays() -> Iterator[None]:
    """What brokers say in these tests is no concern of the parts of others."""
    yield
    auth_failure_tracker.forget()


@pytest.fixture(scope="module")
def secured(tmp_path_factory: pytest.TempPathFactory) -> Iterator[SecuredBroker]:
    """An Apache Kafka of our own: nobody gives us one with these listeners."""
    folder = tmp_path_factory.mktemp("secured")
    with TokenEndpoint({part: secret_of(part) for part in PARTS}, Authority(folder, "login-ca")) as endpoint:
        made = start_secured(folder, endpoint)
        try:
            yield made
        finally:
            made.server.stop()

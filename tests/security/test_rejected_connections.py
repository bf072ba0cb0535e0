"""A rejected connection raises an error within seconds that names the setting and reveals no secret."""

from __future__ import annotations

import logging
from collections.abc import Callable
from pathlib import Path

import pytest
from tests.security.certificates import Authority, Identity
from tests.security.components import compensator, processor, variables_of
from tests.security.secured_broker import PASSWORD, SecuredBroker, secret_of
from tests.security.token_endpoint import AWAY

from amends.console.cli.app import run
from amends.kafka.access.connection_check import explain_rejection, require_connection
from amends.kafka.admin.topics import create_topics
from amends.kafka.errors import AccessRefused, ReadTimedOut
from amends.kafka.settings import KafkaSettings
from amends.local.supervision.child_process import free_port
from amends.processors.runtime.interfaces import RightMissingError
from amends.producers import workflow
from amends.producers.execution.kafka_ledger import kafka_runtime
from amends.tools.errors import LedgerUnavailable

pytestmark = [pytest.mark.kafka, pytest.mark.sampled]

WRONG = "not the password"


def at(secured: SecuredBroker, door: str, options: dict[str, str], prefix: str = "closed") -> KafkaSettings:
    port = secured.ports.get(door)
    server = f"127.0.0.1:{port}" if port else secured.server.bootstrap_servers
    return KafkaSettings(
        bootstrap_servers=server, topic_prefix=prefix, partitions=2, replication_factor=1, lanes=("doors",),
        options=options,
    )  # fmt: skip


def with_certificate(secured: SecuredBroker, own: Identity) -> dict[str, str]:
    files = {"ssl.certificate.location": str(own.certificate), "ssl.key.location": str(own.key)}
    return {**secured.options("mtls", "processor"), **files}


CASES: dict[str, tuple[str, Callable[[SecuredBroker, Authority], dict[str, str]], tuple[str, ...]]] = {
    "the certificate expired": (
        "expired", lambda s, _: s.options("tls", ""), ("expired", "Renew the broker's certificate"),
    ),
    "the certificate is of another host": (
        "misnamed", lambda s, _: s.options("tls", ""), ("mismatch", "AMENDS_KAFKA__BOOTSTRAP_SERVERS"),
    ),
    "the authority is unknown": (
        "tls", lambda _, other: {"security.protocol": "SSL", "ssl.ca.location": str(other.file)},
        ("issuer", "AMENDS_KAFKA__SSL_CA_LOCATION"),
    ),
    "no authority is named": (
        "tls", lambda _, __: {"security.protocol": "SSL"}, ("AMENDS_KAFKA__SSL_CA_LOCATION",),
    ),
    "a plain client at a TLS port": (
        "tls", lambda _, __: {}, ("uses TLS", "AMENDS_KAFKA__SECURITY_PROTOCOL is PLAINTEXT: set it to SSL"),
    ),
    "a plain client at a port with TLS and SASL": ("sasl", lambda _, __: {}, ("set it to SASL_SSL",)),
    "a plain client at a port with SASL": (
        "clear", lambda _, __: {}, ("SCRAM-SHA-512", "set it to SASL_PLAINTEXT"),
    ),
    "a TLS client at a plain port": (
        "plain", lambda s, _: s.options("tls", ""), ("does not use TLS", "AMENDS_KAFKA__SECURITY_PROTOCOL"),
    ),
    "a client without SASL at a port with TLS and SASL": (
        "sasl", lambda s, _: s.options("tls", ""), ("SCRAM-SHA-256", "set it to SASL_SSL"),
    ),
    "a client with SASL at a port with TLS alone": (
        "tls", lambda s, _: s.options("PLAIN", "processor"), ("has no SASL", "set it to SSL"),
    ),
    "no certificate where one is asked for": (
        "mtls", lambda s, _: s.options("tls", ""), ("AMENDS_KAFKA__SSL_CERTIFICATE_LOCATION",),
    ),
    "a stranger's certificate": (
        "mtls", lambda s, other: with_certificate(s, other.sign("processor", password=PASSWORD)),
        ("rejects this client's certificate", "AMENDS_KAFKA__SSL_KEY_LOCATION"),
    ),
    "our certificate expired": (
        "mtls", lambda s, _: with_certificate(s, s.authority.sign("processor", password=PASSWORD, expired=True)),
        ("rejects this client's certificate",),
    ),
    "a wrong password, PLAIN": (
        "sasl", lambda s, _: s.options("PLAIN", "processor") | {"sasl.password": WRONG},
        ("rejects the credentials", "AMENDS_KAFKA__SASL_PASSWORD"),
    ),
    "a wrong password, SCRAM": (
        "sasl", lambda s, _: s.options("SCRAM-SHA-512", "processor") | {"sasl.password": WRONG},
        ("rejects the credentials", "AMENDS_KAFKA__SASL_USERNAME"),
    ),
    "a mechanism that is not offered": (
        "clear", lambda s, _: {
            "security.protocol": "SASL_PLAINTEXT", "sasl.mechanism": "PLAIN",
            "sasl.username": "processor", "sasl.password": WRONG,
        },
        ("does not offer PLAIN", "AMENDS_KAFKA__SASL_MECHANISM to one of SCRAM-SHA-512"),
    ),
    "a wrong client secret": (
        "sasl", lambda s, _: s.options("OAUTHBEARER", "processor") | {"sasl.oauthbearer.client.secret": WRONG},
        ("no token", "invalid_client", "AMENDS_KAFKA__SASL_OAUTHBEARER_CLIENT_SECRET"),
    ),
    "the authority of the token endpoint is unknown": (
        "sasl", lambda s, other: s.options("OAUTHBEARER", "processor") | {"https.ca.location": str(other.file)},
        ("no token", "certificate", "AMENDS_KAFKA__HTTPS_CA_LOCATION"),
    ),
}  # fmt: skip


@pytest.mark.parametrize("case", CASES)
def test_a_rejected_connection_is_an_error_that_names_the_setting(
    secured: SecuredBroker, case: str, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    door, options_of, words = CASES[case]
    kafka = at(secured, door, options_of(secured, Authority(tmp_path, "another")))
    with pytest.raises(AccessRefused) as raised:
        require_connection(kafka)
    output = str(raised.value) + caplog.text
    for word in words:
        assert word in str(raised.value)
    for secret in (WRONG, PASSWORD, *map(secret_of, ("processor",))):
        assert secret not in output


def test_an_unreachable_broker_is_a_timeout_and_not_an_access_error() -> None:
    nobody = KafkaSettings(bootstrap_servers=f"127.0.0.1:{free_port()}")
    with pytest.raises(ReadTimedOut):
        require_connection(nobody, 1_500)


def test_an_unreachable_token_endpoint_is_a_retryable_error_that_names_it(secured: SecuredBroker) -> None:
    options = secured.options("OAUTHBEARER", "processor")
    url = "sasl.oauthbearer.token.endpoint.url"
    with pytest.raises(
        ReadTimedOut, match=r"cannot get a token .*SASL_OAUTHBEARER_TOKEN_ENDPOINT_URL.*refused"
    ) as told:
        require_connection(at(secured, "sasl", options | {url: f"http://127.0.0.1:{free_port()}/token"}), 1_500)
    assert secret_of("processor") not in str(told.value)
    with pytest.raises(ReadTimedOut, match=r"cannot get a token .*HTTP 503"):
        require_connection(at(secured, "sasl", options | {url: secured.endpoint.url + AWAY}), 1_500)


def test_every_component_reports_a_wrong_password_at_startup(
    secured: SecuredBroker, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    kafka = at(secured, "sasl", secured.options("SCRAM-SHA-256", "processor") | {"sasl.password": WRONG})
    named = "AMENDS_KAFKA__SASL_PASSWORD"
    with pytest.raises(RightMissingError, match=named), processor(kafka):
        pytest.fail("it started")
    with pytest.raises(AccessRefused, match=named), compensator(kafka):
        pytest.fail("it started")
    with pytest.raises(AccessRefused, match=named):
        create_topics(kafka)
    runtime = kafka_runtime(kafka)
    with pytest.raises(LedgerUnavailable, match=named), workflow("w", runtime=runtime):
        pytest.fail("the block ran")
    runtime.close()
    for name, value in variables_of(kafka).items():
        monkeypatch.setenv(name, value)
    assert run(["workflows", "list"]) != 0
    output = capsys.readouterr().err
    assert named in output
    assert WRONG not in output


def test_a_secret_that_an_endpoint_sends_back_is_not_shown(caplog: pytest.LogCaptureFixture) -> None:
    options = {
        "security.protocol": "SASL_PLAINTEXT", "sasl.mechanism": "OAUTHBEARER", "sasl.oauthbearer.method": "oidc",
        "sasl.oauthbearer.client.id": "me", "sasl.oauthbearer.client.secret": WRONG,
        "sasl.oauthbearer.token.endpoint.url": "http://127.0.0.1/token",
    }  # fmt: skip
    kafka = KafkaSettings(bootstrap_servers=f"127.0.0.1:{free_port()}", options=options)
    with caplog.at_level(logging.DEBUG):
        told = explain_rejection(kafka, f"Failed to acquire SASL OAUTHBEARER token: bad secret '{WRONG}'")
    assert "********" in told
    assert WRONG not in told + caplog.text

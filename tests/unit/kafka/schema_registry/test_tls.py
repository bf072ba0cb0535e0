"""A schema registry behind TLS: trusted CAs, client certificates, and the errors when either is wrong."""

from __future__ import annotations

import ssl
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from tests.contract.schema_registry_server import FakeSchemaRegistry
from tests.security.certificates import Authority, Identity

from amends.common.config.loader import load_settings
from amends.kafka.errors import SettingsWrong
from amends.kafka.schema_registry.cache import SchemaRegistry
from amends.kafka.schema_registry.client import SchemaRegistryClient
from amends.kafka.schema_registry.settings import SECTION, SchemaRegistrySettings

KEY_PASSWORD = "k3y-password"


@pytest.fixture(scope="module")
def authority(tmp_path_factory: pytest.TempPathFactory) -> Authority:
    return Authority(tmp_path_factory.mktemp("trusted"), "trusted")


@pytest.fixture(scope="module")
def us(authority: Authority) -> Identity:
    return authority.sign("agent", password=KEY_PASSWORD)


def context(identity: Identity, trusts: Authority | None = None) -> ssl.SSLContext:
    made = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    made.load_cert_chain(identity.certificate, identity.key)
    if trusts is not None:
        made.verify_mode = ssl.CERT_REQUIRED
        made.load_verify_locations(trusts.file)
    return made


@pytest.fixture
def asked_who(authority: Authority) -> Iterator[FakeSchemaRegistry]:
    """A registry that lets in who has a certificate of the authority."""
    with FakeSchemaRegistry(tls=context(authority.sign("registry"), trusts=authority)) as server:
        yield server


def start(server: FakeSchemaRegistry, **more: Any) -> None:
    SchemaRegistry(SchemaRegistrySettings(url=(server.url,), auto_register=True, **more)).start().stop()


def test_a_registry_with_a_trusted_certificate_is_used(authority: Authority) -> None:
    with FakeSchemaRegistry(tls=context(authority.sign("registry"))) as server:
        start(server, ssl_ca_location=str(authority.file))
        assert server.asked


def test_an_untrusted_certificate_is_rejected_and_the_setting_named(authority: Authority, tmp_path: Path) -> None:
    stranger = Authority(tmp_path, "stranger")
    with FakeSchemaRegistry(tls=context(authority.sign("registry"))) as server:
        for more in ({}, {"ssl_ca_location": str(stranger.file)}):
            with pytest.raises(SettingsWrong, match=r"certificate is not trusted.*SSL_CA_LOCATION"):
                start(server, **more)
        assert server.asked == []


def test_a_certificate_that_expired_or_is_of_another_host_is_refused_with_the_reason(authority: Authority) -> None:
    for identity, words in (
        (authority.sign("registry", expired=True), "certificate has expired"),
        (authority.sign("registry", host="10.9.8.7"), "mismatch"),
    ):
        with (
            FakeSchemaRegistry(tls=context(identity)) as server,
            pytest.raises(SettingsWrong, match=words),
        ):
            start(server, ssl_ca_location=str(authority.file))


def test_a_client_certificate_is_presented_if_required(
    authority: Authority, us: Identity, asked_who: FakeSchemaRegistry
) -> None:
    start(
        asked_who,
        ssl_ca_location=str(authority.file),
        ssl_certificate_location=str(us.certificate),
        ssl_key_location=str(us.key),
        ssl_key_password=KEY_PASSWORD,
    )
    assert asked_who.asked


def test_a_missing_client_certificate_names_the_settings(authority: Authority, asked_who: FakeSchemaRegistry) -> None:
    registry = SchemaRegistry(SchemaRegistrySettings(url=(asked_who.url,), ssl_ca_location=str(authority.file)))
    message = ""
    try:
        message = registry.start().state.message  # it may close the connection before it says why
    except SettingsWrong as refused:
        message = str(refused)
    registry.stop()
    assert "SSL_CERTIFICATE_LOCATION" in message
    assert asked_who.asked == []


def test_a_port_without_tls_is_reported(authority: Authority) -> None:
    with FakeSchemaRegistry() as server:
        url = server.url.replace("http:", "https:")
        registry = SchemaRegistry(SchemaRegistrySettings(url=(url,), ssl_ca_location=str(authority.file)))
        with pytest.raises(SettingsWrong, match="does not use TLS"):
            registry.start()


def test_files_that_do_not_fit_are_named_and_the_keys_password_is_not(us: Identity, tmp_path: Path) -> None:
    wrong: list[dict[str, Any]] = [
        {"ssl_ca_location": str(tmp_path / "none")},
        {"ssl_certificate_location": str(us.certificate), "ssl_key_location": str(us.key)},
        {
            "ssl_certificate_location": str(us.certificate),
            "ssl_key_location": str(us.key),
            "ssl_key_password": f"{KEY_PASSWORD}-not",
        },
    ]
    for given in wrong:
        with pytest.raises(SettingsWrong, match=r"AMENDS_SCHEMA_REGISTRY__SSL_") as refused:
            SchemaRegistryClient(SchemaRegistrySettings(url=("https://127.0.0.1:1",), **given))
        assert KEY_PASSWORD not in str(refused.value)


@pytest.mark.parametrize(
    ("given", "words"),
    [
        ({"URL": "registry:8081"}, "must be a URL"),
        ({"URL": "http://"}, "must be a URL"),
        ({"URL": "http://h:port"}, "must be a URL"),
        ({"URL": "http://me:s3cret@h"}, "AMENDS_SCHEMA_REGISTRY__PASSWORD"),
        ({"URL": "http://h?x=1"}, "query"),
        ({"URL": "http://h", "USER": "me"}, "a user needs a password"),
        ({"URL": "http://h", "PASSWORD": "s3cret"}, "a password needs a user"),
        ({"URL": "https://h", "SSL_KEY_LOCATION": "k"}, "a key needs its certificate"),
        ({"URL": "http://h", "SSL_CA_LOCATION": "ca"}, "use https://"),
        ({"URI": "http://h"}, "did you mean AMENDS_SCHEMA_REGISTRY__URL"),
        ({"URL": "http://h", "UNKNOWN_WITHIN_MS": "60000"}, "AMENDS_SCHEMA_REGISTRY__UNKNOWN_WITHIN_MS"),
    ],
)
def test_invalid_settings_are_rejected_without_their_secrets(given: dict[str, str], words: str) -> None:
    env = {f"AMENDS_SCHEMA_REGISTRY__{name}": value for name, value in given.items()}
    with pytest.raises(SettingsWrong, match=words) as refused:
        load_settings(SchemaRegistrySettings, SECTION, env)
    assert "s3cret" not in str(refused.value)


def test_several_addresses_and_secrets_in_files_are_understood(tmp_path: Path) -> None:
    (tmp_path / "password").write_text("s3cret\n")
    env = {
        "AMENDS_SCHEMA_REGISTRY__URL": "http://a:8081/, https://b/apis/ccompat/v7",
        "AMENDS_SCHEMA_REGISTRY__USER": "me",
        "AMENDS_SCHEMA_REGISTRY__PASSWORD_FILE": str(tmp_path / "password"),
    }
    settings = load_settings(SchemaRegistrySettings, SECTION, env)
    assert settings.url == ("http://a:8081", "https://b/apis/ccompat/v7")
    assert settings.password is not None
    assert settings.password.get_secret_value() == "s3cret"
    assert "s3cret" not in repr(settings)

"""Every file that a user supplies gives the same result in any Unicode encoding, or an error that names the cause."""

import pytest
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric.x25519 import X25519PrivateKey

from amends.compensators.declarative.connections import Connection
from amends.compensators.execution.transport import build_auth_headers
from amends.compensators.settings import CompensatorSettings
from amends.kafka.errors import SettingsWrong
from amends.kafka.settings import load_settings
from amends.producers.execution.overlay_file import read_overrides
from amends.tools.errors import ContractError, NoHandler
from amends.tools.signing.callback_tokens import token_secrets

SECRET = "0123456789abcdef"
KEY = (
    X25519PrivateKey.generate()
    .private_bytes(serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption())
    .decode()
)


def settings(file, _):
    return load_settings(CompensatorSettings, "compensator", {}, file).redis_user


def secret(name):
    def read(file, _):
        env = {f"AMENDS_COMPENSATOR__{name.upper()}_FILE": str(file)}
        return getattr(load_settings(CompensatorSettings, "compensator", env), name).get_secret_value()

    return read


def token(file, _):
    return build_auth_headers(Connection(url="https://a.example", token_file=str(file)))


def callback_secrets(file, monkeypatch):
    monkeypatch.setenv("AMENDS_CALLBACKS__TOKEN_SECRETS_FILE", str(file))
    return token_secrets()


def contracts(file, _):
    return read_overrides(file)["tools"]["a.b"]["residue"]


READERS = pytest.mark.parametrize(
    ("read", "text", "expected"),
    [
        (settings, '[compensator]\nredis_user = "Jörg"\n', "Jörg"),
        (secret("redis_password"), "größe\n", "größe"),
        (secret("decryption_keys"), KEY, KEY.strip()),
        (token, f"{SECRET}\n", {"authorization": f"Bearer {SECRET}"}),
        (callback_secrets, f"{SECRET}\n", (SECRET,)),
        (contracts, "tools:\n  a.b:\n    residue: Größe\n", "Größe"),
        (contracts, '{"tools":\n{"a.b": {"residue": "Größe"}}}\n', "Größe"),
    ],
    ids=["settings", "password", "key", "token", "callback secrets", "yaml", "json"],
)


@READERS
@pytest.mark.parametrize("encoding", ["utf-8", "utf-16-le", "utf-16-be", "utf-32-le"])
def test_a_file_with_a_byte_order_mark_and_crlf_is_read(tmp_path, monkeypatch, read, text, expected, encoding):
    file = tmp_path / "file"
    file.write_bytes(("\ufeff" + text.replace("\n", "\r\n")).encode(encoding))
    assert read(file, monkeypatch) == expected


@READERS
@pytest.mark.parametrize("encoding", ["cp1252", "utf-16-le"])
def test_an_encoding_that_would_have_to_be_guessed_is_rejected(tmp_path, monkeypatch, read, text, expected, encoding):
    file = tmp_path / "file"
    file.write_bytes(f"{text}# é".encode(encoding))
    with pytest.raises((SettingsWrong, ContractError, NoHandler), match="save it with the encoding UTF-8") as raised:
        read(file, monkeypatch)
    assert SECRET not in str(raised.value)


def test_a_token_that_is_too_long_is_not_truncated(tmp_path):
    file = tmp_path / "token"
    file.write_text("x" * 70_000)
    with pytest.raises(NoHandler, match="larger than"):
        token(file, None)


def test_a_certificate_in_utf_16_is_rejected_at_startup(tmp_path):
    file = tmp_path / "ca.pem"
    file.write_text("-----BEGIN CERTIFICATE-----\n", encoding="utf-16")
    with pytest.raises(SettingsWrong, match=r"REDIS_SSL_CA_LOCATION.*UTF-16"):
        load_settings(CompensatorSettings, "compensator", {"AMENDS_COMPENSATOR__REDIS_SSL_CA_LOCATION": str(file)})


def test_blank_lines_are_not_part_of_a_secret_but_its_spaces_are(tmp_path, caplog):
    file = tmp_path / "password"
    file.write_text(f"\n{SECRET} \n   \n")
    assert secret("redis_password")(file, None) == f"{SECRET} "
    assert "ends with a space" in caplog.text
    assert SECRET not in caplog.text


@pytest.mark.parametrize(("read", "text"), [(settings, '\nmode =\xa0"off"'), (contracts, "tools:\n a:\xa0b\n c: d")])
def test_a_pasted_no_break_space_is_named(tmp_path, read, text):
    file = tmp_path / "file"
    file.write_text(text, encoding="utf-8")
    with pytest.raises((SettingsWrong, ContractError), match="line 2 has the character NO-BREAK SPACE"):
        read(file, None)

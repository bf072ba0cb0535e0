"""Read and write the trust file and private keys."""

from __future__ import annotations

import base64
import importlib.util
import os
import tempfile
from pathlib import Path
from typing import TYPE_CHECKING

from pydantic import TypeAdapter, ValidationError

from amends.common.errors import SettingsWrong
from amends.common.extras import install_command
from amends.kafka.signing.settings import KEY_FILE, TRUST_FILE
from amends.schemas.inputs.text_files import UnreadableFileError, read_text
from amends.schemas.signing.trust import Trust

if TYPE_CHECKING:
    from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

TRUST_BYTES_MAX = 4_194_304
PUBLIC_KEY_BYTES = 32


def require_cryptography() -> None:
    """Raise SettingsWrong if the `signing` extra is not installed."""
    if importlib.util.find_spec("cryptography") is None:
        raise SettingsWrong(f"signed decisions need an extra: {install_command('signing')}")


def read_trust(path: str, ledger: str | None) -> Trust:
    """Return the trust in a file. Raises SettingsWrong if the file is unusable or belongs to another ledger.

    If `ledger` is None, the file may name any ledger.
    """
    try:
        trust = TypeAdapter(Trust).validate_json(read_text(path, TRUST_BYTES_MAX))
    except UnreadableFileError as error:
        raise SettingsWrong(f"{TRUST_FILE}: {error}") from None
    except ValidationError as error:
        first = error.errors(include_input=False)[0]  # the file may be a private key
        where = ".".join(map(str, first["loc"]))
        raise _not_a_trust_file(path, f"{where}: {first['msg']}" if where else first["msg"]) from None
    if not trust.keys or not all(_is_public_key(key.public_key) for key in trust.keys):
        raise _not_a_trust_file(path, "keys: expected Ed25519 public keys in base64")
    if ledger is not None and trust.ledger != ledger:
        raise SettingsWrong(
            f"{TRUST_FILE}: the file {path} belongs to the ledger {trust.ledger!r}, but this process uses {ledger!r}. "
            "Use this installation's trust file, or correct AMENDS_KAFKA__TOPIC_PREFIX"
        )
    return trust


def _not_a_trust_file(path: str, why: str) -> SettingsWrong:
    return SettingsWrong(f"{TRUST_FILE}: the file {path} is not a trust file as `amends keys init` writes it ({why})")


def _is_public_key(text: str) -> bool:
    try:
        return len(base64.b64decode(text, validate=True)) == PUBLIC_KEY_BYTES
    except ValueError:
        return False


def write_trust(path: Path, trust: Trust) -> None:
    """Replace the trust file atomically, because running processes read it again. Raises OSError."""
    path = path.resolve()
    with tempfile.TemporaryDirectory(dir=path.parent) as directory:
        draft = Path(directory, path.name)
        draft.write_bytes(TypeAdapter(Trust).dump_json(trust, indent=2) + b"\n")
        draft.chmod(0o644)
        draft.replace(path)


def create_private_key(path: Path) -> str:
    """Write a new private key that only its owner can read, and return the public key. Raises OSError."""
    from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
    from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat

    key = Ed25519PrivateKey.generate()
    with open(os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600), "wb") as file:
        file.write(key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption()))
    return base64.b64encode(key.public_key().public_bytes_raw()).decode()


def parse_private_key(pem: str) -> Ed25519PrivateKey:
    """Return the key in a PEM text. Raises SettingsWrong, without quoting the text."""
    from cryptography.exceptions import UnsupportedAlgorithm
    from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
    from cryptography.hazmat.primitives.serialization import load_pem_private_key

    try:
        key = load_pem_private_key(pem.encode(), password=None)
    except (ValueError, TypeError, UnsupportedAlgorithm):
        key = None
    if not isinstance(key, Ed25519PrivateKey):
        raise SettingsWrong(f"{KEY_FILE}: expected an unencrypted Ed25519 private key, as `amends keys` writes it")
    return key

"""Decrypt the secrets that an undo needs, and redact them from its handler's result."""

from __future__ import annotations

import base64
import dataclasses
import re
from collections.abc import Collection, Mapping
from contextlib import suppress
from typing import TYPE_CHECKING, Any

from msgspec import Struct, structs
from pydantic import SecretStr

from amends.schemas.facts import Failure
from amends.schemas.payload.codec import decode_payload
from amends.schemas.payload.encrypted import NO_LIBRARY, EncryptionContext
from amends.tools.arguments.secrets import redact_secrets, redact_truncated_secret

if TYPE_CHECKING:
    from cryptography.hazmat.primitives.asymmetric.x25519 import X25519PrivateKey

SETTING = "AMENDS_COMPENSATOR__DECRYPTION_KEYS_FILE"
_NEXT_KEY = re.compile(r"(?=-----BEGIN )")


class NotDecrypted(Exception):  # noqa: N818 - named after the condition
    """This compensator cannot decrypt a secret. The handler was not called."""


class Decrypter:
    """Decrypts secret arguments, using any number of concatenated PEM private keys.

    Raises:
        ValueError: A key is invalid. The message explains the fix.
    """

    def __init__(self, keys: SecretStr | None = None) -> None:
        pems = [] if keys is None else _NEXT_KEY.split(keys.get_secret_value())[1:] or [""]
        self._keys = [_private_key(pem, number) for number, pem in enumerate(pems, 1)]

    def opened(self, attributes: Mapping[str, str], purpose: EncryptionContext, digest: str | None = None) -> Any:
        """Decrypt and decode a secret.

        Args:
            attributes: The attributes of the step's events.
            digest: The expected digest of the secret, or None to accept whichever secret is recorded.

        Raises:
            NotDecrypted, UnreadablePayload.
        """
        what = f"the secret {purpose.parameter!r} of the undo of {purpose.handler}"
        its_digest, _, encrypted = attributes.get(purpose.attribute, "").partition(":")
        if not encrypted or digest not in (None, its_digest):
            raise NotDecrypted(f"{what} is missing from, or differs from, the step's outcome or first STARTED event")
        if not self._keys:
            raise NotDecrypted(f"{what} is encrypted, and this compensator has no key: set {SETTING}")
        from cryptography.exceptions import InvalidTag
        from cryptography.hazmat.primitives import hpke

        suite = hpke.Suite(hpke.KEM.X25519, hpke.KDF.HKDF_SHA256, hpke.AEAD.AES_256_GCM)
        for key in self._keys:
            with suppress(InvalidTag, ValueError):
                return decode_payload(suite.decrypt(base64.b64decode(encrypted), key, purpose.info))
        raise NotDecrypted(
            f"{what} cannot be decrypted with any key in {SETTING}: add the private key that matches the agent's "
            "public key, then retry"
        )


def _private_key(pem: str, number: int) -> X25519PrivateKey:
    try:
        from cryptography.exceptions import UnsupportedAlgorithm
        from cryptography.hazmat.primitives import hpke, serialization  # noqa: F401 - checks that this release has HPKE
        from cryptography.hazmat.primitives.asymmetric.x25519 import X25519PrivateKey
    except ImportError:
        raise ValueError(NO_LIBRARY) from None
    try:
        key = serialization.load_pem_private_key(pem.encode(), password=None)
    except (ValueError, TypeError, UnsupportedAlgorithm):
        key = None
    if not isinstance(key, X25519PrivateKey):
        why = "not an unencrypted X25519 private key in PEM format; create one with `openssl genpkey -algorithm X25519`"
        raise ValueError(f"key {number} is {why}")  # noqa: TRY004 - a setting's value is invalid
    return key


def redact_answer[AnswerT: Struct](answer: AnswerT, secrets: Collection[str]) -> AnswerT:
    """Redact `secrets` from the texts of a handler's result, and drop its return value.

    The return value is only informational, and could contain the secrets in any encoding.
    """
    changed: dict[str, object] = {}
    for name, value in structs.asdict(answer).items():
        if isinstance(value, Failure):
            changed[name] = dataclasses.replace(value, message=_mask_secrets(value.message, secrets))
        elif type(value) is str:
            changed[name] = _mask_secrets(value, secrets)
        elif type(value) is bytes:
            changed[name] = None
    return structs.replace(answer, **changed)


def _mask_secrets(message: str, secrets: Collection[str]) -> str:
    return redact_secrets(secrets, redact_truncated_secret(secrets, message))

"""Encryption of the secret arguments that an undo needs (see `schemas/payload/encrypted.py`).

An agent holds only the public key, so it cannot decrypt any secret, including its own.
"""

from __future__ import annotations

import base64

from amends.schemas.payload.encrypted import NO_LIBRARY, EncryptionContext


class Encrypter:
    """Encrypts payloads to an X25519 public key given in PEM format.

    Raises:
        ValueError: `pem` is not such a key, or the `cryptography` package is not installed.
    """

    def __init__(self, pem: str) -> None:
        try:
            from cryptography.exceptions import UnsupportedAlgorithm
            from cryptography.hazmat.primitives import hpke, serialization
            from cryptography.hazmat.primitives.asymmetric.x25519 import X25519PublicKey
        except ImportError:
            raise ValueError(NO_LIBRARY) from None
        try:
            key = serialization.load_pem_public_key(pem.encode())
        except (ValueError, UnsupportedAlgorithm):
            key = None
        if not isinstance(key, X25519PublicKey):
            why = "not a public X25519 key in PEM format; create one with `openssl pkey -in PRIVATE.pem -pubout`"
            raise ValueError(why)  # noqa: TRY004 - pydantic expects ValueError for an invalid setting
        self._key = key
        self._suite = hpke.Suite(hpke.KEM.X25519, hpke.KDF.HKDF_SHA256, hpke.AEAD.AES_256_GCM)

    def __call__(self, payload: bytes, purpose: EncryptionContext) -> str:
        """Return `payload` encrypted and base64-encoded, as it is stored in the ledger."""
        return base64.b64encode(self._suite.encrypt(payload, self._key, purpose.info)).decode()

"""The ledger format of secret arguments that an undo needs.

Like any other secret, such an argument is only a digest in the input and in the undo's arguments, and therefore in
state, commands and dead letters. Its encrypted value is an attribute of the attempt's STARTED, and of an outcome that
carries the undo's arguments. The attribute holds the digest, a colon and a base64 payload, which is encrypted to the
compensators' public key with HPKE (RFC 9180, base mode: X25519, HKDF-SHA256, AES-256-GCM).

The digest stays because ciphertext differs on every call, and call ids and duplicate detection compare arguments. The
compensator must fetch the events from the ledger, and a snapshot does not preserve them. So an operator must undo the
call once its events have expired. The same holds if unanswered attempts used different secrets.

A shared key would let every agent read all secrets. Other values stay readable for the processor and operators.
"""

from __future__ import annotations

import json
from collections.abc import Mapping
from typing import NamedTuple

from amends.schemas.attributes.calls import ENCRYPTED_VALUE
from amends.schemas.attributes.contracts import ENCRYPTED
from amends.schemas.contract import Contract

NO_LIBRARY = "encrypting secrets requires the `cryptography` package: pip install '/path/to/amends[encryption]'"


class EncryptionContext(NamedTuple):
    """The context that a secret is encrypted for. It cannot be decrypted for another workflow or handler."""

    workflow_id: str
    handler: str
    parameter: str  # the undo's parameter

    @property
    def attribute(self) -> str:
        """The name of the event attribute that holds the encrypted secret."""
        return ENCRYPTED_VALUE + self.parameter

    @property
    def info(self) -> bytes:
        """HPKE's `info`."""
        return json.dumps(["amends.encrypted.1", *self], separators=(",", ":")).encode()


def encrypted_parameters(contract: Contract) -> tuple[str, ...]:
    """Return the parameters of a tool's undo that receive a secret."""
    names = contract.attributes.get(ENCRYPTED)
    return tuple(names.split(",")) if names else ()


def encrypted_among(attributes: Mapping[str, str]) -> dict[str, str]:
    """Return the event attributes that hold encrypted secrets."""
    return {name: value for name, value in attributes.items() if name.startswith(ENCRYPTED_VALUE)}

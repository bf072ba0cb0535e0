"""The signed header that tells a service which workflow a request or task belongs to. No I/O.

The signed reference, or ticket, travels in the `Amends-Workflow` header. It is sent only to the hosts in
`propagate_to`, also after a redirect, and to the Celery app's broker.

The format is `base64url(JSON).base64url(HMAC-SHA256)`. The signature also covers an audience, so that a task's
long-lived ticket is valid only for that task. A ticket is not encrypted, and holds no arguments.

A header that is malformed, too long, repeated, expired or signed with another secret touches no workflow. The request
gets 403, and a task fails with `Rejected`. The middleware logs each cause at most once a minute.
"""

from __future__ import annotations

import base64
import hashlib
import hmac
import json
from collections.abc import Sequence
from dataclasses import asdict, fields

from pydantic import SecretStr

from amends.producers.extension.model import ParentReference
from amends.schemas._record import Record

HEADER = "amends-workflow"
CHILD_HEADER = "amends-child"
"""The response header that names the workflow in which a service ran the request."""
HTTP_AUDIENCE = "http"
CHARACTERS_MAX = 8_000


class InvalidTicketError(ValueError):
    """A header is not a valid ticket. The message is one of a few fixed texts, and never quotes the header."""


class Ticket(Record):
    """One request or task of a workflow.

    Attributes:
        request_id: The same for every delivery and retry of the request, and for no other.
        parent: The caller's reference. It is empty if the caller does not link children, as in observe mode.
        position: The offset of the caller's last event before the request, which places it relative to savepoints.
        first_sent_at_ms: When the caller first sent the request.
        caller_undoes: The request is part of a step that has an undo, so the service must not undo it too.
        chord: The id of the chord whose header contains the task.
    """

    request_id: str
    parent: str = ""
    position: int = 0
    first_sent_at_ms: int = 0
    caller_undoes: bool = False
    chord: str = ""


def write_ticket(ticket: Ticket, secret: SecretStr, audience: str, expires_at_ms: int) -> str:
    """Return the header value for a ticket."""
    body = _encode(json.dumps({**asdict(ticket), "expires_at_ms": expires_at_ms}, separators=(",", ":")).encode())
    return f"{body}.{_sign(body, secret, audience)}"


def read_ticket(value: object, secrets: Sequence[SecretStr], audience: str, now_ms: int) -> Ticket:
    """Verify and parse a header value. Nothing is parsed before the signature is verified.

    Raises:
        InvalidTicketError: The value is malformed, repeated, too long, expired or not signed with one of `secrets`.
    """
    if not isinstance(value, str) or not value.isascii():
        raise InvalidTicketError("it is malformed")
    if len(value) > CHARACTERS_MAX:
        raise InvalidTicketError(f"it is longer than {CHARACTERS_MAX} characters")
    if "," in value:  # servers join repeated headers with commas
        raise InvalidTicketError("it was sent more than once")
    body, dot, signature = value.partition(".")
    if not dot:
        raise InvalidTicketError("it is malformed")
    matches = [hmac.compare_digest(_sign(body, secret, audience), signature) for secret in secrets]
    if not any(matches):
        raise InvalidTicketError("it is not signed with any of this service's secrets (AMENDS_SERVICES__SECRETS)")
    try:
        given = json.loads(base64.urlsafe_b64decode(body + "=" * (-len(body) % 4)))
        ticket = Ticket(**{field.name: given[field.name] for field in fields(Ticket) if field.name in given})
        has_expired = now_ms > given["expires_at_ms"]
        if ticket.parent:
            ParentReference.read(ticket.parent)
    except (ValueError, TypeError, KeyError, AttributeError):
        raise InvalidTicketError("it is malformed") from None
    if has_expired:
        raise InvalidTicketError("it has expired")
    return ticket


def _sign(body: str, secret: SecretStr, audience: str) -> str:
    message = f"{HEADER}/1\n{audience}\n{body}".encode(errors="replace")
    return _encode(hmac.digest(secret.get_secret_value().encode(), message, hashlib.sha256))


def _encode(data: bytes) -> str:
    return base64.urlsafe_b64encode(data).rstrip(b"=").decode()

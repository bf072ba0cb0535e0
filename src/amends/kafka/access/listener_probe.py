"""Probe a broker's listener to find out why the client cannot connect.

librdkafka retries a rejected connection indefinitely and often cannot say why it failed. It reports an expired
certificate, a host name mismatch and an unknown CA as the same error, and a plaintext client on a TLS port only as
"brokers are down". So after a failed attempt, this module opens two diagnostic connections. One verifies the broker's
certificate. The other sends a SaslHandshake for a nonexistent mechanism, which makes the broker list the mechanisms
that it supports. Neither sends a secret.

If the client has no OAuth token, the token endpoint is probed with a request without credentials, which a working
endpoint rejects.
"""

from __future__ import annotations

import contextlib
import socket
import ssl
import struct
from collections.abc import Mapping
from http import HTTPStatus

from amends.schemas._record import Record

PROBE_TIMEOUT_S = 3.0
SASL_HANDSHAKE = 17
SASL_HANDSHAKE_VERSION = 1
ANSWER_BYTES_MAX = 65_536
RETRIABLE_STATUSES = frozenset({HTTPStatus.REQUEST_TIMEOUT, HTTPStatus.TOO_MANY_REQUESTS})
"""Statuses that are worth retrying, in addition to 5xx."""


class ListenerReport(Record):
    """What a probe found out about a broker's listener."""

    address: str
    speaks_tls: bool | None = None
    """None if the listener responded to neither TLS nor the Kafka protocol."""
    certificate_error: str = ""
    """Why the broker's certificate failed verification, or ""."""
    tls_alert: str = ""
    """The TLS alert with which the broker rejected a missing or invalid client certificate, or ""."""
    mechanisms: tuple[str, ...] | None = None
    """The supported SASL mechanisms. Empty if the listener does not use SASL; None if it did not say."""


def probe_listener(host: str, port: int, options: Mapping[str, str]) -> ListenerReport:
    """Probe one listener, using the certificates named in the client's options. Never raises."""
    address = f"{host}:{port}"
    speaks_tls, tls_alert, mechanisms = _probe_tls(host, port, options)
    if speaks_tls:
        return ListenerReport(address, True, _verify_certificate(host, port, options), tls_alert, mechanisms)
    with contextlib.suppress(OSError, struct.error), _open_socket(host, port) as plain:
        return ListenerReport(address, False, mechanisms=_mechanisms(plain))
    return ListenerReport(address)


def _probe_tls(host: str, port: int, options: Mapping[str, str]) -> tuple[bool, str, tuple[str, ...] | None]:
    """Connect with TLS, and return whether the listener uses TLS, its TLS alert if any, and its SASL mechanisms."""
    context = _context(options, verifying=False)
    handshake_done = False
    try:
        with _open_socket(host, port) as plain, context.wrap_socket(plain, server_hostname=host) as connection:
            handshake_done = True
            return True, "", _mechanisms(connection)
    except ssl.SSLError as error:
        alert = "ALERT" in (error.reason or "")
        return handshake_done or alert, (error.reason or "").lower().replace("_", " ") if alert else "", None
    except (OSError, struct.error):
        return handshake_done, "", None


def _verify_certificate(host: str, port: int, options: Mapping[str, str]) -> str:
    try:
        context = _context(options, verifying=True)
        with _open_socket(host, port) as plain, context.wrap_socket(plain, server_hostname=host):
            return ""
    except ssl.SSLCertVerificationError as error:
        return error.verify_message or str(error)
    except (OSError, ValueError):  # The first probe has already seen this failure, or Python cannot read the CA.
        return ""


def _context(options: Mapping[str, str], *, verifying: bool) -> ssl.SSLContext:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = verifying and options.get("ssl.endpoint.identification.algorithm", "https") != "none"
    verifying = verifying and options.get("enable.ssl.certificate.verification", "true") != "false"
    context.verify_mode = ssl.CERT_REQUIRED if verifying else ssl.CERT_NONE
    if verifying:
        _load_ca(context, options)
    # librdkafka has already validated these files. Certificates given in other forms are not used for the probe.
    with contextlib.suppress(OSError):
        if certificate := options.get("ssl.certificate.location"):
            password = options.get("ssl.key.password", "")
            context.load_cert_chain(certificate, options.get("ssl.key.location"), password=password)
    return context


def _load_ca(context: ssl.SSLContext, options: Mapping[str, str]) -> None:
    location = options.get("ssl.ca.location")
    pem = options.get("ssl.ca.pem")
    if pem:
        context.load_verify_locations(cadata=pem)
    elif location and location != "probe":
        try:
            context.load_verify_locations(cafile=location)
        except IsADirectoryError:
            context.load_verify_locations(capath=location)
    else:
        context.load_default_certs()


def _open_socket(host: str, port: int) -> socket.socket:
    return socket.create_connection((host, port), timeout=PROBE_TIMEOUT_S)


def _mechanisms(connection: socket.socket) -> tuple[str, ...]:
    client = b"amends"
    mechanism = b"-"
    body = struct.pack(">hhih", SASL_HANDSHAKE, SASL_HANDSHAKE_VERSION, 1, len(client)) + client
    body += struct.pack(">h", len(mechanism)) + mechanism
    connection.sendall(struct.pack(">i", len(body)) + body)
    (size,) = struct.unpack(">i", receive_exactly(connection, 4))
    if not 10 <= size <= ANSWER_BYTES_MAX:
        raise ConnectionError("the response is not from a Kafka broker")
    answer = receive_exactly(connection, size)
    _correlation, _error, count = struct.unpack_from(">ihi", answer)
    found = []
    at = 10
    for _ in range(count):
        (length,) = struct.unpack_from(">h", answer, at)
        found.append(answer[at + 2 : at + 2 + length].decode("ascii", errors="replace"))
        at += 2 + length
    return tuple(sorted(found))


def receive_exactly(connection: socket.socket, size: int) -> bytes:
    """Read `size` bytes. Raises ConnectionError if the connection is closed before."""
    received = b""
    while len(received) < size:
        part = connection.recv(size - len(received))
        if not part:
            raise ConnectionError("the broker closed the connection")
        received += part
    return received


def probe_token_endpoint(url: str) -> str:
    """Return why the token endpoint at `url` is unavailable to all clients, or "" if it responds or TLS fails."""
    # Imported here to keep urllib out of an agent's normal startup.
    from amends.common.http_requests import NoResponseError, open_request

    tls = _context({}, verifying=False)
    try:
        with open_request(url, b"grant_type=client_credentials", timeout_s=PROBE_TIMEOUT_S, tls=tls) as answer:
            is_transient = answer.status >= HTTPStatus.INTERNAL_SERVER_ERROR or answer.status in RETRIABLE_STATUSES
            return f"HTTP {answer.status}" if is_transient else ""
    except NoResponseError as fault:  # librdkafka reports an invalid URL itself
        return "" if isinstance(fault.cause, ssl.SSLError | ValueError) else str(fault)

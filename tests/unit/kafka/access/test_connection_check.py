"""The startup check, against a broker that goes away or stalls in the middle of each SASL handshake."""

import contextlib
import socketserver
import struct
import threading

import pytest
from tests.support.kafka_helpers import eventually

from amends.kafka.access.connection_check import require_connection
from amends.kafka.client.auth_failures import is_rejection
from amends.kafka.client.fork_safety import Producer
from amends.kafka.errors import ReadTimedOut
from amends.kafka.settings import KafkaSettings

METADATA = 3
SASL_HANDSHAKE = 17
API_VERSIONS = 18
SASL_AUTHENTICATE = 36
LOGIN = {"security.protocol": "SASL_PLAINTEXT", "sasl.mechanism": "PLAIN", "sasl.username": "a", "sasl.password": "b"}


class RestartingBroker(socketserver.BaseRequestHandler):
    """Answers version 3 of ApiVersions, and closes the connection at the next request."""

    def handle(self):
        _size, key, _version, correlation = struct.unpack_from(">ihhi", self.request.recv(4096))
        if key != API_VERSIONS:
            return
        keys = [METADATA, SASL_HANDSHAKE, API_VERSIONS, SASL_AUTHENTICATE]
        body = struct.pack(">ihb", correlation, 0, len(keys) + 1)  # no error, and the length of a compact array
        body += b"".join(struct.pack(">hhhb", each, 0, 1, 0) for each in keys)  # versions 0 to 1, without tags
        body += struct.pack(">ib", 0, 0)  # no throttling, and no tags
        self.request.sendall(struct.pack(">i", len(body)) + body)
        self.request.recv(4096)


class StalledBroker(RestartingBroker):
    """Never answers that next request, and leaves the connection open."""

    def handle(self):
        with contextlib.suppress(ConnectionError):
            super().handle()
            self.server.is_over.wait()


@pytest.mark.slow
def test_an_interrupted_handshake_is_not_blamed_on_the_password():
    with socketserver.ThreadingTCPServer(("127.0.0.1", 0), RestartingBroker) as broker:
        threading.Thread(target=broker.serve_forever).start()
        settings = KafkaSettings(bootstrap_servers=f"127.0.0.1:{broker.server_address[1]}", options=LOGIN)
        try:
            with pytest.raises(ReadTimedOut, match="did not respond"):
                require_connection(settings, deadline_ms=2_000)
        finally:
            broker.shutdown()


@pytest.mark.slow
def test_a_handshake_that_times_out_is_not_a_rejection():
    errors = []

    def has_timed_out():
        client.poll(0.05)
        return any("handshake failed" in error.str() for error in errors)

    with socketserver.ThreadingTCPServer(("127.0.0.1", 0), StalledBroker) as broker:
        broker.is_over = threading.Event()
        threading.Thread(target=broker.serve_forever).start()
        options = {"bootstrap.servers": f"127.0.0.1:{broker.server_address[1]}", "error_cb": errors.append}
        try:
            with Producer({**LOGIN, **options, "socket.timeout.ms": 100, "log_level": 0}) as client:
                eventually(has_timed_out)
        finally:
            broker.is_over.set()
            broker.shutdown()
    assert [error.str() for error in errors if is_rejection(error)] == []

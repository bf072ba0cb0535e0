"""The health server listens on IPv4 and IPv6, and only where it is told to. No test binds more than loopback."""

import errno
import http.client
import socket
import socketserver

import pytest

from amends.common.monitoring.health_server import Health, HealthServer
from amends.kafka.errors import SettingsWrong

pytestmark = pytest.mark.usefixtures("quick_shutdown")


def has_ipv6():
    try:
        socket.create_server(("::1", 0), family=socket.AF_INET6).close()
    except OSError:
        return False
    return True


needs_ipv6 = pytest.mark.skipif(not has_ipv6(), reason="this machine has no IPv6 loopback address")


@pytest.mark.parametrize(
    ("host", "address"),
    [
        ("127.0.0.1", "127.0.0.1"),
        ("localhost", "127.0.0.1"),
        pytest.param("::1", "::1", marks=[pytest.mark.slow, needs_ipv6]),
        pytest.param("[::1]", "::1", marks=[pytest.mark.slow, needs_ipv6]),
    ],
)
def test_a_loopback_host_is_served_on_that_address_only(host, address):
    server = HealthServer(lambda: Health(True), host=host).start()
    connection = http.client.HTTPConnection(address, server.port, timeout=30)
    try:
        connection.request("GET", "/healthz")
        assert connection.getresponse().status == 200
        assert server._server.socket.getsockname()[0] == address
    finally:
        connection.close()
        server.stop()


@pytest.fixture
def binds(monkeypatch):
    """Record each requested address, with whether the socket accepts IPv4, and refuse it as unavailable."""
    asked = []

    def refuse(server):
        ipv4 = server.socket.family == socket.AF_INET
        ipv4 = ipv4 or not server.socket.getsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY)
        asked.append((server.server_address[0], ipv4))
        raise OSError(errno.EADDRNOTAVAIL, "not available")

    monkeypatch.setattr(socketserver.TCPServer, "server_bind", refuse)
    return asked


@pytest.mark.slow
@needs_ipv6
@pytest.mark.parametrize(
    ("host", "expected"),
    [("::", [("::", True), ("0.0.0.0", True)]), ("::1", [("::1", False)]), ("0.0.0.0", [("0.0.0.0", True)])],
)
def test_only_the_ipv6_wildcard_is_dual_stack_and_falls_back_to_ipv4(binds, host, expected):
    with pytest.raises(SettingsWrong, match="not available"):
        HealthServer(lambda: Health(True), host=host)
    assert binds == expected

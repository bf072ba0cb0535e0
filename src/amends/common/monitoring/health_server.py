"""The `/healthz`, `/livez` and `/metrics` endpoints of a long-running component, served from a background thread.

The health server of a processor, compensator or notifier binds to loopback by default, because it has no authentication
and reveals the workload. It only calls the functions that it is given, so it can still respond, and report the problem,
when the component hangs.

- `/healthz`: 503, with a reason, if work is waiting without progress, no broker has answered for 30 seconds, or the
  brokers reject the service. Use it for readiness and alerts.
- `/livez`: The same, but 200 when a restart would not help, as in a broker outage. Use it for liveness.
- `/metrics`: Prometheus metrics. `amends_processor_lag_facts` counts the events waiting to be processed.

An outage of a dependency has these effects:

- While Kafka is unreachable, agents get `LedgerUnavailable` instead of calling tools. Undos and pages wait.
- If the brokers reject a certificate or password, open connections keep working and new ones are retried. The service
  logs the reason every 30 seconds, and `/healthz` fails until 40 seconds after the last rejection. Fix the broker side
  and the service recovers. To change its own credentials, restart it.
- If an ACL is revoked, the service exits and names the ACL that you must restore. Nothing is lost.
- If Redis is unreachable or rejects the compensator, undos continue, with more ledger reads.
  `amends_registry_away_total` rises.
- An unreachable schema registry affects only the records of third-party producers.
"""

from __future__ import annotations

import contextlib
import errno
import ipaddress
import json
import socket
import threading
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any, Self

from amends.common.errors import SettingsWrong

_TEXT = "text/plain; version=0.0.4; charset=utf-8"
_ALL_IPV4 = "0.0.0.0"  # noqa: S104 - only for a host setting that asks for all addresses


@dataclass(frozen=True, slots=True)
class Health:
    """Whether a component is making progress, with details for operators. Never put secrets in `detail`."""

    healthy: bool
    reason: str = ""
    detail: Mapping[str, object] = field(default_factory=dict[str, object])
    waits: bool = False
    """Whether the problem is external, so that a restart would not help."""


class HealthServer:
    """An HTTP server for health checks and metrics.

    `/healthz` returns 200 or 503 with a JSON body. `/livez` does the same, but returns 200 if a restart would not help.
    `/metrics` returns the output of `metrics`, or 404 if there is none.

    Args:
        metrics: Returns the metrics in the Prometheus text format.
        host: An IPv4 or IPv6 address, or a host name. `::` listens on all addresses of both families.
        port: 0 picks a free port, which the `port` property then returns.

    Raises:
        SettingsWrong: The port is in use, or the host is not an address of this machine.
    """

    def __init__(
        self,
        health: Callable[[], Health],
        metrics: Callable[[], bytes] | None = None,
        *,
        host: str = "127.0.0.1",
        port: int = 0,
    ) -> None:
        try:
            self._server = _listen(host, port, _handler(health, metrics))
        except OSError as error:
            raise SettingsWrong(
                f"cannot serve /healthz on {host}:{port} ({error.strerror}): start this process with another "
                "--health-port, or change its HEALTH_PORT or HEALTH_HOST setting"
            ) from error
        self._server.daemon_threads = True
        self._thread = threading.Thread(target=self._server.serve_forever, name="amends-health", daemon=True)

    @property
    def port(self) -> int:
        return self._server.server_address[1]

    def start(self) -> Self:
        self._thread.start()
        return self

    def stop(self) -> None:
        """Stop the server and close the port. Call this once, after `start`."""
        self._server.shutdown()
        self._server.server_close()
        self._thread.join()


class _IPv6Server(ThreadingHTTPServer):
    address_family = socket.AF_INET6

    def server_bind(self) -> None:
        # Only `::` also accepts IPv4. The system's default for this option varies.
        everywhere = ipaddress.IPv6Address(self.server_address[0]).is_unspecified
        self.socket.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, not everywhere)
        super().server_bind()


def _listen(host: str, port: int, handler: type[BaseHTTPRequestHandler]) -> ThreadingHTTPServer:
    """Listen on one address of `host`. A name that has both kinds of address gets its IPv4 address."""
    if ":" not in host:
        with contextlib.suppress(socket.gaierror):  # The name may have only an IPv6 address.
            return ThreadingHTTPServer((host, port), handler)
    name = host.removeprefix("[").removesuffix("]")
    address: Any = socket.getaddrinfo(name, port, socket.AF_INET6, socket.SOCK_STREAM)[0][4]
    try:
        return _IPv6Server(address, handler)
    except OSError as error:
        if address[0] != "::" or error.errno not in (errno.EAFNOSUPPORT, errno.EADDRNOTAVAIL):
            raise
        return ThreadingHTTPServer((_ALL_IPV4, port), handler)  # This machine has no IPv6.


def _handler(health: Callable[[], Health], metrics: Callable[[], bytes] | None) -> type[BaseHTTPRequestHandler]:
    class Handler(BaseHTTPRequestHandler):
        timeout = 10  # seconds that a client may take to send its request

        def do_GET(self) -> None:
            path = self.path.partition("?")[0]
            if path in ("/healthz", "/livez"):
                seen = health()
                body = {"healthy": seen.healthy, "reason": seen.reason, **seen.detail}
                fine = seen.healthy or (path == "/livez" and seen.waits)
                self._answer(200 if fine else 503, "application/json", json.dumps(body).encode())
            elif path == "/metrics" and metrics is not None:
                self._answer(200, _TEXT, metrics())
            else:
                self._answer(404, "text/plain", b"not found; use /healthz, /livez or /metrics\n")

        def _answer(self, status: int, content_type: str, body: bytes) -> None:
            with contextlib.suppress(ConnectionError):  # The client may have timed out and disconnected.
                self.send_response(status)
                self.send_header("Content-Type", content_type)
                self.send_header("Content-Length", str(len(body)))
                self.end_headers()
                self.wfile.write(body)

        def log_message(self, format: str, *args: object) -> None:
            """Suppress the access log, which health probes would flood."""

    return Handler

"""A load balancer for one client. A test chooses its gateway, and holds back or loses single requests and replies."""

from __future__ import annotations

import json
import threading
import time
from collections.abc import Callable
from contextlib import closing, suppress
from dataclasses import dataclass, field
from http.client import HTTPConnection, HTTPException
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any

from tests.support.kafka_helpers import DEADLINE_S


@dataclass
class Exchange:
    """A request, and the gateway's reply once there is one."""

    operation: str
    request: dict[str, Any]
    port: int = 0
    status: int = 0
    reply: dict[str, Any] = field(default_factory=dict)
    answered_at_s: float = 0


class Trap:
    """Holds the first exchange that matches, until the test decides what becomes of it."""

    def __init__(self, matches: Callable[[Exchange], bool]) -> None:
        self._matches, self._is_lost = matches, False
        self._lock, self._caught, self._decided = threading.Lock(), threading.Event(), threading.Event()

    def wait(self) -> None:
        assert self._caught.wait(DEADLINE_S), "no request or reply matched the trap"

    def release(self) -> None:
        self._decided.set()

    def lose(self) -> None:
        """Close the client's connection without a reply, now or as soon as an exchange matches."""
        self._is_lost = True
        self._decided.set()

    def lets_pass(self, exchange: Exchange) -> bool:
        with self._lock:
            if self._caught.is_set() or not self._matches(exchange):
                return True
            self._caught.set()
        return self._decided.wait(DEADLINE_S) and not self._is_lost


class Proxy(ThreadingHTTPServer):
    """Sends each request to the gateway at `target`, a port, and answers 502 if that gateway is down."""

    request_queue_size = 128

    def __init__(self, target: int) -> None:
        super().__init__(("127.0.0.1", 0), _Handler)
        self.url, self.target = f"http://127.0.0.1:{self.server_port}", target
        self.answered: list[Exchange] = []
        self.request_traps: list[Trap] = []
        self.reply_traps: list[Trap] = []

    def trap_request(self, matches: Callable[[Exchange], bool]) -> Trap:
        self.request_traps.append(trap := Trap(matches))
        return trap

    def trap_reply(self, matches: Callable[[Exchange], bool]) -> Trap:
        self.reply_traps.append(trap := Trap(matches))
        return trap


class _Handler(BaseHTTPRequestHandler):
    server: Proxy

    def do_POST(self) -> None:
        body = self.rfile.read(int(self.headers["content-length"]))
        exchange = Exchange(self.path.removeprefix("/v1/"), json.loads(body))
        if not all(trap.lets_pass(exchange) for trap in self.server.request_traps):
            return
        status, reply = self._forward(exchange, body)
        if all(trap.lets_pass(exchange) for trap in self.server.reply_traps):
            with suppress(ConnectionError):  # the client may have been killed
                self.send_response(status)
                self.send_header("content-length", str(len(reply)))
                self.end_headers()
                self.wfile.write(reply)

    def _forward(self, exchange: Exchange, body: bytes) -> tuple[int, bytes]:
        exchange.port = self.server.target
        try:
            with closing(HTTPConnection("127.0.0.1", exchange.port, timeout=DEADLINE_S)) as connection:
                connection.request("POST", self.path, body, {"authorization": self.headers["authorization"]})
                with connection.getresponse() as response:
                    exchange.status, reply = response.status, response.read()
        except (OSError, HTTPException):
            return 502, b"Bad Gateway"
        exchange.reply, exchange.answered_at_s = json.loads(reply), time.time()
        self.server.answered.append(exchange)
        return exchange.status, reply

    def log_message(self, *_: object) -> None:
        pass

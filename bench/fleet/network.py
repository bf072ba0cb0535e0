"""The way to the services, on which requests are throttled and lost."""

from __future__ import annotations

import threading
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from http.server import BaseHTTPRequestHandler, HTTPServer

import httpx

from amends.testing import AgentKilled
from bench.fleet.delivery import DELIVERY
from bench.fleet.scenario import Fate, Mishap, Scenario
from bench.fleet.services import Services, find_subject
from bench.fleet.timeline import Timeline

TIMEOUT_MS = 10_000


class Network(httpx.BaseTransport):
    """Reaches the services without a socket."""

    def __init__(self, scenario: Scenario, services: Services, timeline: Timeline) -> None:
        self._scenario = scenario
        self._services = services
        self._timeline = timeline
        self._sent: Counter[object] = Counter()

    def handle_request(self, request: httpx.Request) -> httpx.Response:
        delivery = DELIVERY.get(None)
        if delivery is None:
            return self._send(request, "compensator")
        _, action = find_subject(request)
        is_write = request.method != "GET"
        if is_write:
            delivery.risk(Mishap.KILL_BEFORE_EFFECT, action)
        try:
            return self._send(request, f"delivery {delivery.number}")
        except httpx.ReadTimeout:
            self._timeline.sleep(TIMEOUT_MS)
            raise
        finally:
            if is_write:
                delivery.risk(Mishap.KILL_AFTER_EFFECT, action)

    def _send(self, request: httpx.Request, sender: str) -> httpx.Response:
        job, action = find_subject(request)
        series = (job, action, sender, request.method)
        self._sent[series] += 1
        match self._scenario.choose_fate(action, self._timeline.now_ms, (series, self._sent[series])):
            case Fate.ANSWERED:
                return self._services.answer(request)
            case Fate.THROTTLED:
                return httpx.Response(429, json={"error": "too many requests"})
            case Fate.UNAVAILABLE:
                return httpx.Response(503, json={"error": "service unavailable"})
            case Fate.NO_CONNECTION:
                raise httpx.ConnectError("connection refused") from ConnectionRefusedError()
            case Fate.SENDER_KILLED:
                raise AgentKilled("the sender was killed")
            case Fate.ANSWER_LOST:
                self._services.answer(request)
        raise httpx.ReadTimeout("timed out")


@contextmanager
def listening(network: Network) -> Iterator[str]:
    """Yield a loopback URL of the services, because the ready-made undos of a REST resource open their own sockets."""

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            content = self.rfile.read(int(self.headers.get("Content-Length", 0)))
            with suppress(httpx.TransportError):
                response = network.handle_request(httpx.Request(self.command, self.path, content=content))
                self.send_response_only(response.status_code)
                for name, value in response.headers.items():
                    self.send_header(name, value)
                self.end_headers()
                self.wfile.write(response.content)

        def do_PATCH(self) -> None:
            self.do_GET()

    with HTTPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever, args=[0.05], daemon=True).start()
        try:
            yield f"http://127.0.0.1:{server.server_port}"
        finally:
            server.shutdown()

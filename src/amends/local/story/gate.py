"""A fault-injecting proxy in front of the payment service.

The payment service is the third-party `localstripe`, which has no fault injection. As in the other services, a fault
names a method and a path pattern, such as `POST /v1/refunds`. After the first two path segments, variables and names
alternate: `POST /v1/payment_intents/{}/confirm`.
"""

from __future__ import annotations

import argparse
import http.client
import json
from http.server import ThreadingHTTPServer
from typing import ClassVar
from urllib.parse import urlsplit

from amends.local.story.faults import LOOPBACK, FaultSwitches, HeldCall
from amends.local.story.http_service import HOP_HEADERS, QuietHandler, QuietServer, Reply, serve, switch_reply

Answer = tuple[int, list[tuple[str, str]], bytes]
"""Status, headers, body."""
SWITCH_PATHS = frozenset({"/healthz", "/faults", "/held"})


def payment_call_pattern(method: str, path: str) -> str:
    """Return a payment call's method and path pattern, such as `POST /v1/payment_intents/{}/confirm`."""
    segments = [segment for segment in path.split("/") if segment]
    shape = [segment if index < 2 or index % 2 else "{}" for index, segment in enumerate(segments)]
    return f"{method} /" + "/".join(shape)


class ForwardingHandler(QuietHandler):
    """A request handler that can forward a request to `target` (host:port)."""

    target: ClassVar[str]

    def pass_on(self, method: str, content: bytes) -> Answer:
        """Forward the request and return the service's response."""
        connection = http.client.HTTPConnection(self.target, timeout=30)
        try:
            headers = {name: value for name, value in self.headers.items() if name.lower() not in HOP_HEADERS}
            connection.request(method, self.path, content or None, headers)
            answer = connection.getresponse()
            return answer.status, answer.getheaders(), answer.read()
        finally:
            connection.close()


def make_fault_proxy(upstream: str, port: int = 0, *, host: str = LOOPBACK) -> ThreadingHTTPServer:
    """Create a proxy for `upstream` (http://host:port). The caller must run and close it."""
    switches = FaultSwitches()

    class Handler(ForwardingHandler):
        target = urlsplit(upstream).netloc

        def serve(self, method: str) -> None:
            content = self.content()
            path = urlsplit(self.path).path
            if path in SWITCH_PATHS:
                reply = switch_reply(switches, method, path, json.loads(content or b"{}"))
                self.send_json(reply or Reply(404, {"error": "no such switch"}))
                return
            call = payment_call_pattern(method, path)
            fault = switches.next_for(call)
            key = self.headers.get("Idempotency-Key", "")
            held = HeldCall(call, fault or "", self.client_address[1], key, self.client_address[0])
            if fault == "down":
                self.send_json(Reply(503, {"error": {"message": "the service is down", "type": "api_error"}}))
            elif fault == "refuse":
                self.send_json(
                    Reply(402, {"error": {"message": "declined", "type": "card_error", "code": "card_declined"}})
                )
            elif fault == "hang_before_effect":
                self._cut(held)
            else:
                answer = self.pass_on(method, content)
                if fault == "hang_after_effect":
                    self._cut(held)
                else:
                    self.send(*answer)

        def _cut(self, held: HeldCall) -> None:
            switches.hold(held)
            self.close_connection = True

    return QuietServer((host, port), Handler)


def main() -> None:
    parser = argparse.ArgumentParser(prog="gate")
    parser.add_argument("--host", default=LOOPBACK)
    parser.add_argument("--port", type=int, required=True)
    parser.add_argument("--upstream", required=True)
    arguments = parser.parse_args()
    serve(make_fault_proxy(arguments.upstream, arguments.port, host=arguments.host))


if __name__ == "__main__":
    main()

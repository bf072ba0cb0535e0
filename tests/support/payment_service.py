"""A payment service on loopback that replays idempotency keys, and whose requests and responses can be lost."""

import contextlib
import json
import socket
import threading
from dataclasses import dataclass, field
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import parse_qs, urlsplit

from tests.support.http_server import served

HOST = "payments.test"
PATH = "/v1/charges"
LOSE_REQUEST, LOSE_RESPONSE = "lose the request", "lose the response"


@dataclass
class Payments:
    """The service's state.

    Attributes:
        write_faults: What happens to the next payments: None, one of the two losses, or a status without an effect.
        read_faults: The statuses and headers with which the next reads of a payment are answered.
    """

    url: str = ""
    payments: dict = field(default_factory=dict)
    saved: dict = field(default_factory=dict)
    refunds: list = field(default_factory=list)
    write_faults: list = field(default_factory=list)
    read_faults: list = field(default_factory=list)

    @property
    def held(self):
        """How many payments the merchant has, counting each refund."""
        return len(self.payments) - len(self.refunds)

    def pay(self, key, body=b""):
        if key in self.saved:
            return 201, self.saved[key], {"Idempotent-Replayed": "true"}
        payment = {"id": f"ch_{1001 + len(self.payments)}", "state": "paid", "note": body.decode()}
        self.payments[payment["id"]] = payment
        self.saved[key or object()] = dict(payment)
        return 201, payment, {}

    def read(self, id, query):
        if id:
            status, headers = self.read_faults.pop(0) if self.read_faults else (200, {})
            return (
                (status, self.payments[id] if status == 200 else {}, headers) if id in self.payments else (404, {}, {})
            )
        if "key" in query:
            found = [self.payments[each["id"]] for key, each in self.saved.items() if key == query["key"][0]]
        else:
            found = list(self.payments.values())
        return (200, found[-1], {}) if found else (404, {}, {})

    def refund(self, id):
        self.refunds.append(id)
        self.payments[id]["state"] = "refunded"
        return 200, self.payments[id], {}


@contextlib.contextmanager
def payment_service():
    service, lock = Payments(), threading.Lock()

    class Handler(BaseHTTPRequestHandler):
        def handle_request(self):
            url, body = urlsplit(self.path), self.rfile.read(int(self.headers.get("Content-Length", 0)))
            id, fault = url.path.removeprefix(PATH).strip("/"), None
            with lock:
                if self.command == "GET":
                    answer = service.read(id, parse_qs(url.query))
                elif self.command == "DELETE":
                    answer = service.refund(id)
                else:
                    fault = service.write_faults.pop(0) if service.write_faults else None
                    is_applied = fault in (None, LOSE_RESPONSE)
                    answer = service.pay(self.headers["Idempotency-Key"], body) if is_applied else (fault, {}, {})
            if fault in (LOSE_REQUEST, LOSE_RESPONSE):
                self.connection.shutdown(socket.SHUT_RDWR)
                return
            status, found, headers = answer
            content = json.dumps(found).encode()
            self.send_response(status)
            for name, value in {"Content-Type": "application/json", "Content-Length": len(content), **headers}.items():
                self.send_header(name, value)
            self.end_headers()
            self.wfile.write(content)

        do_GET = do_POST = do_PUT = do_DELETE = handle_request  # noqa: N815

        def log_message(self, *_):
            pass

    server = ThreadingHTTPServer(("127.0.0.1", 0), Handler)
    service.url = f"http://127.0.0.1:{server.server_port}"
    with server, served(server):
        yield service


KEYED = {"key_header": "Idempotency-Key"}
REPLAYING = {
    **KEYED,
    "replay_header": "Idempotent-Replayed",
    "on_replay": {"url": f"{{base}}{PATH}/{{output.id}}", "undone_when": [404, "body.state == 'refunded'"]},
}


def probe(*, by_key):
    """Return a probe that finds a payment by the call's key, or else takes any payment for the call's."""
    http = {"method": "GET", "url": f"{{base}}{PATH}", **({"query": {"key": "{key}"}} if by_key else {})}
    return {"http": http, "present_when": 200, "absent_when": 404, "output": "body"}


def payment_contracts(request, **options):
    """Return the contract of a payment, with further options for its request and for itself."""
    undo = {"http": {"method": "DELETE", "url": f"{{base}}{PATH}/{{output.id}}"}, "credentials": "payments"}
    request = {"method": ["POST", "PUT"], "url": f"https://{HOST}{PATH}", **request}
    return {"tools": {"payments.pay": {"effect": "compensable", "request": request, "undo": undo, **options}}}

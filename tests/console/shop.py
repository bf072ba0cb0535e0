"""A payment service that can be made to fail, and the tools that call it.

The service applies every request that it accepts, even a repeated one, unless the request has an idempotency key. Its
counts therefore show an undo that ran twice.
"""

from __future__ import annotations

import contextlib
import http.client
import json
import threading
from collections import Counter
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

from tests.support.http_server import served

from amends.tools import KEY, NotUndone, compensable, irreversible, reversible

LANE = "payments"
DROP = "drop"


class Shop:
    """The service's own records, and its switch for failures."""

    def __init__(self) -> None:
        self.port = 0
        self._failure: int | str | None = None
        self._applied: Counter[tuple[str, str]] = Counter()
        self._asked: Counter[tuple[str, str]] = Counter()
        self._keys: set[str] = set()
        self._lock = threading.Lock()

    def fail_refunds(self, status: int | str = 503) -> None:
        """Reject refunds with an HTTP status. With "drop", apply each refund and close the connection unanswered."""
        self._failure = status

    def recover(self) -> None:
        self._failure = None

    def charges(self, order: str) -> int:
        return self._applied["charge", order]

    def refunds(self, order: str) -> int:
        """Return how often the order was refunded."""
        return self._applied["refund", order]

    def refund_requests(self, order: str) -> int:
        """Return how often a refund of the order was requested, successfully or not."""
        return self._asked["refund", order]

    def wires(self, order: str) -> int:
        return self._applied["wire", order]

    def handle(self, operation: str, order: str, key: str) -> int | str:
        with self._lock:
            self._asked[operation, order] += 1
            failure = self._failure if operation == "refund" else None
            if failure in (None, DROP) and key not in self._keys:
                self._applied[operation, order] += 1
                self._keys |= {key} - {""}
            return failure or 200


@contextlib.contextmanager
def running_shop() -> Iterator[Shop]:
    shop = Shop()

    class Handler(BaseHTTPRequestHandler):
        def do_POST(self) -> None:
            body = json.loads(self.rfile.read(int(self.headers["content-length"])))
            status = shop.handle(self.path.strip("/"), body["order"], body["key"])
            if isinstance(status, int):
                self.send_response(status)
                self.end_headers()

        def log_message(self, format, *args) -> None: ...

    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server, served(server):
        shop.port = server.server_port
        yield shop


def _post(port: int, operation: str, order: str, key: str = "") -> int:
    with contextlib.closing(http.client.HTTPConnection("127.0.0.1", port, timeout=30)) as connection:
        connection.request("POST", f"/{operation}", json.dumps({"order": order, "key": key}))
        return connection.getresponse().status


def _charge(port: int, order: str) -> dict[str, str]:
    _post(port, "charge", order)
    return {"id": f"ch_{order}"}


def _refund(port: int, order: str, key: str = "") -> NotUndone | None:
    status = _post(port, "refund", order, key)
    return None if status == 200 else NotUndone(f"the payment service answered {status}")


_MONEY = {"amount": "input.amount", "currency": "input.currency"}
_CALL = {**_MONEY, "resources": ["input.order"], "settles_in": "10ms"}
_UNDO = {"arguments": {"port": "input.port", "order": "input.order"}, "lane": LANE, "settles_in": "10ms"}


@compensable("payments.charge", **_CALL)
def charge(port: int, order: str, amount: float, currency: str, note: str = "") -> dict[str, str]:
    """Its refund has no idempotency key and is given up after one attempt."""
    return _charge(port, order)


@charge.undo(**_UNDO, idempotency="neither", attempts=1, residue="two statement lines")
def refund(port: int, order: str) -> NotUndone | None:
    return _refund(port, order)


@compensable("payments.partial_charge", **_CALL)
def partial_charge(port: int, order: str, amount: float, currency: str, note: str = "") -> dict[str, str]:
    """Its refund takes the amount, which the shop's books show after the order's id."""
    return _charge(port, order)


@partial_charge.undo(**_UNDO | {"arguments": _UNDO["arguments"] | {"amount": "input.amount"}}, attempts=1)
def partial_refund(port: int, order: str, amount: float, *, key: str = KEY) -> NotUndone | None:
    return _refund(port, f"{order} {amount:g}", key)


@compensable("payments.numbered_charge", **_CALL)
def numbered_charge(port: int, order: str, amount: float, currency: str, note: str = "") -> dict[str, str]:
    """Its refund needs the id in its result."""
    return _charge(port, order)


@numbered_charge.undo(**_UNDO | {"arguments": {"port": "input.port", "id": "output.id"}})
def numbered_refund(port: int, id: str, *, key: str = KEY) -> NotUndone | None:
    return _refund(port, id.removeprefix("ch_"), key)


@compensable("payments.keyed_charge", **_CALL)
def keyed_charge(port: int, order: str, amount: float, currency: str, note: str = "") -> dict[str, str]:
    """Its refund has an idempotency key and is given up after one attempt."""
    return _charge(port, order)


@keyed_charge.undo(**_UNDO, attempts=1)
def keyed_refund(port: int, order: str, *, key: str = KEY) -> NotUndone | None:
    return _refund(port, order, key)


@compensable("payments.patient_charge", **_CALL)
def patient_charge(port: int, order: str, amount: float, currency: str, note: str = "") -> dict[str, str]:
    """Its refund waits an hour between attempts."""
    return _charge(port, order)


@patient_charge.undo(**_UNDO, idempotency="neither", backoff="1h", backoff_cap="1h")
def patient_refund(port: int, order: str) -> NotUndone | None:
    return _refund(port, order)


@irreversible("payments.wire", approval="1h", **_MONEY)
def wire(port: int, order: str, amount: float, currency: str) -> str:
    _post(port, "wire", order)
    return f"wired {order}"


def _read(path: str) -> object:
    return json.loads(Path(path).read_text())


@reversible("crm.update", resources=["input.path"], settles_in="10ms")
def update(path: str, fields: dict[str, object]) -> None:
    """Change fields of the customer that is kept in a file. Its undo compares the file before it restores it."""
    Path(path).write_text(json.dumps({**_read(path), **fields}))


update.capture(_read)


@update.restore(arguments={"path": "input.path", "before": "captured"}, lane=LANE, settles_in="10ms")
def put_back(path: str, before: dict[str, object]) -> None:
    Path(path).write_text(json.dumps(before))


@reversible("crm.overwrite", resources=["input.path"], settles_in="10ms")
def overwrite(path: str, value: object) -> None:
    """Replace a file's value. Its undo does not compare."""
    Path(path).write_text(json.dumps(value))


overwrite.capture(_read)


@overwrite.undo(
    arguments={"path": "input.path", "before": "captured"}, idempotency="neither", lane=LANE, settles_in="10ms"
)
def overwrite_again(path: str, before: object) -> None:
    Path(path).write_text(json.dumps(before))

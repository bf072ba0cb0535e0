"""A shop's service and its contracts, which are right unless the environment names a mistake."""

import json
import os
from contextlib import suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from itertools import count

import httpx

from amends.tools import KEY, Absent, HttpRefusal, InUse, Present, Step, compensable

SESSION = {}


class Shop(ThreadingHTTPServer):
    daemon_threads = True

    def __init__(self):
        super().__init__(("127.0.0.1", 0), _Handler)
        self.ids = count(1)
        self.reset()

    def reset(self):
        self.orders = {}
        self.stock = 9
        self.answers = {}

    def world(self):
        return {"orders": list(self.orders.values()), "stock": self.stock}

    def edit(self):
        for order in self.orders.values():
            order["note"] = "gift"

    def answer(self, action, body):
        if (key := body.get("key")) and key in self.answers:
            return self.answers[key]
        result = {}
        if action == "order":
            id = next(self.ids)
            result = self.orders[id] = {"id": id, "note": "", **body}
        elif action == "find":
            result = [each for each in self.orders.values() if body["where"].items() <= each.items()]
        elif action == "cancel":
            self.orders.pop(body["id"], None)
        elif action == "stock":
            self.stock += body["add"]
        self.answers[key] = result
        return result


class _Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def do_POST(self):
        body = json.loads(self.rfile.read(int(self.headers["content-length"])))
        data = json.dumps(self.server.answer(self.path[1:], body)).encode()
        self.wfile.write(b"HTTP/1.1 200 OK\r\nContent-Length: %d\r\n\r\n%s" % (len(data), data))


client = httpx.Client(trust_env=False, timeout=60, limits=httpx.Limits(max_keepalive_connections=0))


def has(mistake):
    return os.environ.get("SHOP_MISTAKE") == mistake


def post(action, **body):
    response = client.post(f"{os.environ['SHOP_URL']}/{action}", json=body)
    return response.json() if has(f"{action} ignores the status") else response.raise_for_status().json()


@compensable("shop.order", refused_by=(HttpRefusal,))
def order(name: str, *, key: str = KEY) -> dict:
    SESSION["is_signed_in"] = True
    made = post("order", name=name, key=None if has("no key") else "mine" if has("own key") else key)
    if has("second request"):
        post("pay")
    return made


@order.probe
def was_ordered(step: Step) -> Present | Absent:
    found = post("find", where={"name": step.input["name"]} if has("probe by name") else {"key": step.key})
    return Present(found[0]) if found else Absent()


@order.undo(arguments={"id": "output.id", "name": "input.name"}, idempotency="natural", commutes=True)
def cancel(id: int, name: str) -> InUse | None:
    if has("global") and not SESSION:
        return None
    if has("check hides errors"):
        with suppress(httpx.HTTPError):
            if post("find", where={"id": id, "note": "gift"}):
                return InUse("it has a note")
        post("cancel", id=id)
    for each in post("find", where={"name": name} if has("undo by name") else {"id": id}):
        if each["note"] and not has("blind undo"):
            return None if has("silent skip") else InUse("it has a note")
        post("cancel", id=each["id"])
    return None


@compensable("shop.reserve")
def reserve(count: int, *, key: str = KEY) -> None:
    post("stock", add=-count, key=key)


@reserve.undo(arguments={"count": "input.count"})
def release(count: int, *, key: str = KEY) -> None:
    post("stock", add=count * 10 if has("wrong unit") else count, key=None if has("undo without key") else key)

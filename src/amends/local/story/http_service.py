"""The base of the example services: JSON over HTTP, SQLite storage, a history of effects, and fault injection."""

from __future__ import annotations

import argparse
import json
import signal
import sqlite3
import threading
import uuid
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any
from urllib.parse import parse_qs, urlsplit

from amends.common.clock import wall_ms
from amends.local.story.faults import LOOPBACK, FaultSwitches, HeldCall
from amends.schemas._record import Record

HOP_HEADERS = frozenset({"connection", "keep-alive", "transfer-encoding", "content-length", "host", "date", "server"})
HISTORY = """
CREATE TABLE IF NOT EXISTS history (
  number INTEGER PRIMARY KEY, at_ms INTEGER NOT NULL, effect TEXT NOT NULL, id TEXT NOT NULL, order_id TEXT NOT NULL,
  key TEXT NOT NULL, detail TEXT NOT NULL);
CREATE TABLE IF NOT EXISTS answers (
  key TEXT PRIMARY KEY, call TEXT NOT NULL, status INTEGER NOT NULL, body TEXT NOT NULL);
"""


class Reply(Record):
    """A route's response."""

    status: int
    body: Any


@dataclass(frozen=True, slots=True)
class Request:
    """One request. It runs in a SQLite transaction, which commits if the route returns and rolls back if it raises."""

    database: sqlite3.Connection
    parts: tuple[str, ...]
    query: Mapping[str, str]
    body: Mapping[str, Any]
    key: str

    def find(self, table: str) -> sqlite3.Row | None:
        """Return the row whose id is the path's variable."""
        return next(self.database.execute(f"SELECT * FROM {table} WHERE id = ?", self.parts), None)  # noqa: S608

    def list_rows(self, table: str, column: str) -> Reply:
        """Reply with the table's rows, filtered by `column` if the query has a parameter of that name."""
        wanted = self.query.get(column)
        rows = self.database.execute(f"SELECT * FROM {table}")  # noqa: S608
        return Reply(200, [dict(row) for row in rows if wanted in (None, row[column])])

    def record(self, effect: str, identity: str, order: str, **detail: Any) -> None:
        """Append an effect to the history, which is never pruned."""
        values = (wall_ms(), effect, identity, order, self.key, json.dumps(detail))
        self.database.execute(
            "INSERT INTO history (at_ms, effect, id, order_id, key, detail) VALUES (?, ?, ?, ?, ?, ?)", values
        )


def new_id(prefix: str) -> str:
    return f"{prefix}_{uuid.uuid4().hex[:12]}"


Route = Callable[[Request], Reply]


class Routes(Record):
    """A service's SQL schema and its routes, keyed by "METHOD /path/{}".

    The routes in `keyed` answer a repeated Idempotency-Key with their first response and have no further effect.
    """

    schema: str
    routes: Mapping[str, Route]
    keyed: frozenset[str] = frozenset()


class Service:
    """A service's database, faults and routes. Requests run one at a time, but a held request blocks no others."""

    def __init__(self, routes: Routes, database: Path) -> None:
        self.routes = routes
        self.faults = FaultSwitches()
        self._lock = threading.Lock()
        self._database = sqlite3.connect(database, check_same_thread=False, isolation_level=None)
        self._database.row_factory = sqlite3.Row
        self._database.executescript("PRAGMA journal_mode=WAL; PRAGMA synchronous=NORMAL;" + HISTORY + routes.schema)

    def close(self) -> None:
        self.faults.let_go()
        self._database.close()

    def answer(
        self, call: str, parts: tuple[str, ...], query: Mapping[str, str], body: Any, key: str, peer: tuple[str, int]
    ) -> Reply | None:
        """Handle one request. None means that the connection must be closed without a response."""
        fault = self.faults.next_for(call)
        if fault == "down":
            return Reply(503, {"error": "the service is down"})
        if fault == "refuse":
            return Reply(422, {"error": "refused"})
        held = HeldCall(call, fault or "", peer[1], key, peer[0])
        if fault == "hang_before_effect":
            self.faults.hold(held)
            return None
        reply = self._transact(call, parts, query, body, key)
        if fault == "hang_after_effect":
            self.faults.hold(held)
            return None
        return reply

    def history(self) -> list[dict[str, Any]]:
        with self._lock:
            return [dict(row) for row in self._database.execute("SELECT * FROM history ORDER BY number")]

    def _transact(self, call: str, parts: tuple[str, ...], query: Mapping[str, str], body: Any, key: str) -> Reply:
        keyed = call in self.routes.keyed and key != ""
        with self._lock:
            self._database.execute("BEGIN IMMEDIATE")
            try:
                first = self._first_answer(call, key) if keyed else None
                if first is not None:
                    return first
                reply = self.routes.routes[call](Request(self._database, parts, query, body, key))
                if keyed and reply.status < 500:
                    values = (key, call, reply.status, json.dumps(reply.body))
                    self._database.execute("INSERT INTO answers (key, call, status, body) VALUES (?, ?, ?, ?)", values)
                return reply
            except BaseException:
                self._database.execute("ROLLBACK")
                raise
            finally:
                if self._database.in_transaction:
                    self._database.execute("COMMIT")

    def _first_answer(self, call: str, key: str) -> Reply | None:
        row = self._database.execute("SELECT call, status, body FROM answers WHERE key = ?", (key,)).fetchone()
        if row is None:
            return None
        if row["call"] != call:
            return Reply(422, {"error": f"this Idempotency-Key belongs to {row['call']}"})
        return Reply(row["status"], json.loads(row["body"]))


def parse_route(method: str, path: str) -> tuple[str, tuple[str, ...]]:
    """Return a request's route and path variables. Names and variables alternate, as in `/labels/{}/void`."""
    segments = [segment for segment in path.split("/") if segment]
    shape = ["{}" if index % 2 else segment for index, segment in enumerate(segments)]
    return f"{method} /" + "/".join(shape), tuple(segments[1::2])


def make_server(service: Service, port: int = 0, host: str = LOOPBACK) -> ThreadingHTTPServer:
    """Create an HTTP server for the service. The caller must run and close it."""

    class Handler(QuietHandler):
        def serve(self, method: str) -> None:
            address = urlsplit(self.path)
            try:
                body = json.loads(self.content() or b"{}")
            except ValueError:
                body = None
            if not isinstance(body, dict):
                self.send_json(Reply(400, {"error": "the body is not a JSON object"}))
                return
            reply = switch_reply(service.faults, method, address.path, body)
            if reply is None and (method, address.path) == ("GET", "/history"):
                reply = Reply(200, service.history())
            if reply is None:
                call, parts = parse_route(method, address.path)
                if call not in service.routes.routes:
                    reply = Reply(404, {"error": f"no such call: {call}"})
                else:
                    query = {name: values[-1] for name, values in parse_qs(address.query).items()}
                    key = self.headers.get("Idempotency-Key", "")
                    reply = service.answer(call, parts, query, body, key, self.client_address[:2])
            if reply is None:
                self.close_connection = True
            else:
                self.send_json(reply)

    return QuietServer((host, port), Handler)


def switch_reply(faults: FaultSwitches, method: str, path: str, body: Mapping[str, Any]) -> Reply | None:
    """Handle the health and fault-control endpoints. Return None for any other request."""
    match method, path:
        case "GET", "/healthz":
            return Reply(200, {"ok": True})
        case "POST", "/faults":
            try:
                faults.set(str(body.get("call")), str(body.get("fault")), int(body.get("times", 1)))
            except ValueError as wrong:
                return Reply(400, {"error": str(wrong)})
            return Reply(200, {})
        case "DELETE", "/faults":
            faults.clear()
            return Reply(200, {})
        case "GET", "/held":
            return Reply(200, faults.held())
        case "DELETE", "/held":
            faults.let_go()
            return Reply(200, {})
        case _:
            return None


class QuietHandler(BaseHTTPRequestHandler):
    """A keep-alive request handler that passes every request to `serve` and logs nothing."""

    protocol_version = "HTTP/1.1"

    def log_message(self, format: str, *arguments: object) -> None:
        """Log nothing, to keep the demo's output clean."""

    def do_GET(self) -> None:
        self.serve("GET")

    def do_POST(self) -> None:
        self.serve("POST")

    def do_DELETE(self) -> None:
        self.serve("DELETE")

    def serve(self, method: str) -> None:
        """Handle one request."""
        raise NotImplementedError

    def content(self) -> bytes:
        """Read the request body. Call this only once per request."""
        return self.rfile.read(int(self.headers.get("Content-Length") or 0))

    def send(self, status: int, headers: list[tuple[str, str]], body: bytes) -> None:
        """Send a response to the caller."""
        self.send_response(status)
        for name, value in headers:
            if name.lower() not in HOP_HEADERS:
                self.send_header(name, value)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)
        self.wfile.flush()

    def send_json(self, reply: Reply) -> None:
        self.send(reply.status, [("Content-Type", "application/json")], json.dumps(reply.body).encode())


class QuietServer(ThreadingHTTPServer):
    """An HTTP server that ignores handler errors, because the demo kills callers in the middle of requests."""

    request_queue_size = 128

    def handle_error(self, request: Any, client_address: Any) -> None:
        """Ignore the error, which is normally a connection that the caller has dropped."""


def run(name: str, routes: Routes) -> None:
    """Parse the command line and run a service until SIGTERM."""
    parser = argparse.ArgumentParser(prog=name)
    parser.add_argument("--host", default=LOOPBACK)
    parser.add_argument("--port", type=int, required=True)
    parser.add_argument("--database", type=Path, required=True)
    arguments = parser.parse_args()
    service = Service(routes, arguments.database)
    serve(make_server(service, arguments.port, arguments.host))
    service.close()


def serve(server: ThreadingHTTPServer) -> None:
    """Serve until SIGTERM, then close."""
    signal.signal(signal.SIGTERM, lambda *_: threading.Thread(target=server.shutdown).start())
    server.serve_forever(poll_interval=0.05)
    server.server_close()

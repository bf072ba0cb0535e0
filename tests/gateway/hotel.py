"""An outside service that recognises no repeat, so that its own records show every effect and every undo."""

from __future__ import annotations

import json
from collections import defaultdict
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer


class Hotel(ThreadingHTTPServer):
    """Books, cancels and finds rooms.

    Attributes:
        history: What has happened to each guest's room, in order: "book" and "cancel".
        probed: The guests whose booking a probe has looked for.
    """

    request_queue_size = 128

    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), _Handler)
        self.url = f"http://127.0.0.1:{self.server_port}"
        self.history: dict[str, list[str]] = defaultdict(list)
        self.probed: set[str] = set()
        self._keys: set[str] = set()

    def answer(self, action: str, guest: str, key: str = "") -> dict[str, object]:
        if action == "find":
            self.probed.add(guest)
            return {"present": key in self._keys, "output": {"guest": guest}}
        self._keys.add(key)
        self.history[guest].append(action)
        return {"guest": guest}


class _Handler(BaseHTTPRequestHandler):
    server: Hotel

    def do_POST(self) -> None:
        request = json.loads(self.rfile.read(int(self.headers["content-length"])))
        body = json.dumps(self.server.answer(self.path.lstrip("/"), **request)).encode()
        self.send_response(200)
        self.send_header("content-length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, *_: object) -> None:
        pass

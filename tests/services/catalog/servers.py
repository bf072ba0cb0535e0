"""A loopback HTTP server for the vendors' APIs. It keeps the requests, and can lose a request or its response."""

import http.client
import json
import threading
from dataclasses import dataclass
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import parse_qsl, urlsplit


@dataclass
class Request:
    method: str
    target: str
    headers: dict
    data: bytes

    @property
    def path(self):
        return urlsplit(self.target).path

    @property
    def fields(self):
        is_json = "json" in self.headers.get("content-type", "") and self.data
        body = json.loads(self.data) if is_json else dict(parse_qsl(self.data.decode(), keep_blank_values=True))
        return body if isinstance(body, list) else {**dict(parse_qsl(urlsplit(self.target).query)), **body}


class Front:
    """Serves `answer(request) -> (status, value)`, or `(status, value, headers)`.

    Set `lose` to "request" or "answer" to affect the next write.
    """

    def __init__(self, answer):
        self.answer, self.lose, self.requests = answer, None, []
        front = self

        class Handler(BaseHTTPRequestHandler):
            def serve(self):
                data = self.rfile.read(int(self.headers.get("content-length") or 0))
                request = Request(self.command, self.path, {k.lower(): v for k, v in self.headers.items()}, data)
                front.requests.append(request)
                lost = None
                if self.command != "GET":
                    lost, front.lose = front.lose, None
                if lost == "request":
                    return
                status, value, *more = front.answer(request)
                if lost == "answer":
                    return
                body = b"" if value is None else json.dumps(value).encode()
                self.send_response(status)
                self.send_header("content-type", "application/json")
                self.send_header("content-length", str(len(body)))
                for name, text in more[0].items() if more else ():
                    self.send_header(name, text)
                self.end_headers()
                self.wfile.write(body)

            do_GET = do_POST = do_PUT = do_PATCH = do_DELETE = serve  # noqa: N815

            def log_message(self, *_):
                pass

        self._server = ThreadingHTTPServer(("127.0.0.1", 0), Handler)
        self.url = f"http://127.0.0.1:{self._server.server_port}"

    def __enter__(self):
        threading.Thread(target=self._server.serve_forever, args=(0.01,), daemon=True).start()
        return self

    def __exit__(self, *_):
        self._server.shutdown()
        self._server.server_close()


def forwarding_to(port):
    def answer(request):
        link = http.client.HTTPConnection("127.0.0.1", port, timeout=30)
        try:
            link.request(request.method, request.target, request.data, request.headers)
            response = link.getresponse()
            data = response.read()
        finally:
            link.close()
        return response.status, json.loads(data) if data.startswith(b"{") else {}

    return answer

"""Celery tasks stay protected beside the real Sentry SDK, and Sentry still gets its traces and errors."""

import subprocess
import sys
import threading
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path

import pytest

pytestmark = pytest.mark.exhaustive


class Ingest(BaseHTTPRequestHandler):
    def do_POST(self):
        self.rfile.read(int(self.headers["content-length"]))
        self.server.paths.append(self.path)
        self.send_response(200)
        self.end_headers()

    def log_message(self, *_):
        pass


@pytest.mark.parametrize("order", ["before", "after"])
def test_tasks_are_undone_whether_sentry_starts_before_or_after_propagate(redis_url, order):
    with HTTPServer(("127.0.0.1", 0), Ingest) as server:
        server.paths = []
        threading.Thread(target=server.serve_forever, args=[0.01], daemon=True).start()
        dsn = f"http://dummy@127.0.0.1:{server.server_port}/1"
        command = [sys.executable, "-m", "tests.services.sentry_program", order, redis_url, dsn]
        done = subprocess.run(command, cwd=Path(__file__).parents[2], capture_output=True, text=True, check=False)
        server.shutdown()
    assert done.returncode == 0, done.stderr
    assert "/api/1/envelope/" in server.paths

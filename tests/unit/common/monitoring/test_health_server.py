"""`/healthz` and `/metrics` over HTTP."""

from __future__ import annotations

import json
import socket
import struct
import threading
from collections.abc import Iterator
from http.client import HTTPConnection

import pytest

from amends.common.monitoring.health_server import Health, HealthServer
from amends.processors.runtime.health import prometheus_metrics
from amends.processors.runtime.watchdog import Progress

pytestmark = pytest.mark.usefixtures("quick_shutdown")


class Part:
    def __init__(self) -> None:
        self.health = Health(True, detail={"folded": 3})


@pytest.fixture
def part() -> Part:
    return Part()


@pytest.fixture
def server(part: Part) -> Iterator[HealthServer]:
    running = HealthServer(lambda: part.health, prometheus_metrics(lambda: Progress(folded=3, lag=None))).start()
    yield running
    running.stop()


def get(server: HealthServer, path: str) -> tuple[int, bytes]:
    connection = HTTPConnection("127.0.0.1", server.port, timeout=5)
    try:
        connection.request("GET", path)
        answer = connection.getresponse()
        return answer.status, answer.read()
    finally:
        connection.close()


def test_a_healthy_component_reports_healthy(server: HealthServer) -> None:
    status, body = get(server, "/healthz")
    assert status == 200
    assert json.loads(body) == {"healthy": True, "reason": "", "folded": 3}


def test_a_stalled_component_answers_503_with_the_reason(server: HealthServer, part: Part) -> None:
    part.health = Health(False, "nothing moves")
    status, body = get(server, "/healthz")
    assert status == 503
    assert json.loads(body)["reason"] == "nothing moves"


def test_liveness_passes_for_a_problem_that_a_restart_would_not_fix(server: HealthServer, part: Part) -> None:
    part.health = Health(False, "nothing moves")
    assert get(server, "/livez")[0] == 503
    part.health = Health(False, "the broker turns us away", waits=True)
    assert get(server, "/livez")[0] == 200
    assert get(server, "/healthz")[0] == 503


def test_metrics_are_in_prometheus_text(server: HealthServer) -> None:
    status, body = get(server, "/metrics")
    assert status == 200
    assert b"amends_processor_folded_total 3.0" in body
    assert b"amends_processor_lag_facts -1.0" in body


def test_another_path_is_not_found(server: HealthServer) -> None:
    assert get(server, "/")[0] == 404


def test_a_probe_that_disconnects_early_prints_no_error(capfd: pytest.CaptureFixture[str]) -> None:
    asked, left = threading.Event(), threading.Event()
    answering: list[threading.Thread] = []

    def health() -> Health:
        answering.append(threading.current_thread())
        asked.set()
        left.wait(10)
        return Health(True)

    server = HealthServer(health).start()
    with socket.create_connection(("127.0.0.1", server.port)) as probe:
        probe.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))  # leaves at once, by a reset
        probe.sendall(b"GET /healthz HTTP/1.0\r\n\r\n")
        assert asked.wait(10)
    left.set()
    answering[0].join(10)
    server.stop()
    assert capfd.readouterr().err == ""

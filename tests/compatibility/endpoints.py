"""Calls the HTTP endpoints in memory: `/healthz` and `/metrics` of each service, and the callback endpoint."""

from __future__ import annotations

import asyncio
import base64
import hmac
import io
import json
import logging
import os
import re
from collections.abc import Callable, Iterator, MutableMapping
from contextlib import contextmanager
from http.server import ThreadingHTTPServer
from typing import Any, Self
from unittest import mock

import httpx
from prometheus_client import Counter, Gauge, Histogram, generate_latest
from tests.compatibility import web_console
from tests.compatibility.isolation import replaced
from tests.compatibility.json_output import key_paths
from tests.support.console_metrics import sample_metrics

from amends.common.monitoring.health_server import Health
from amends.compensators.service.metrics import Metrics
from amends.compensators.service.worker import Worker
from amends.console.notifier.health import check_notifier_health, render_notifier_metrics
from amends.gateway.app import App
from amends.gateway.service import Gateway
from amends.gateway.settings import GatewaySettings
from amends.kafka.monitoring.broker_check import BrokerHealthServer, BrokerMonitor
from amends.kafka.schema_registry.lifecycle import (
    close_schema_registry,
    open_schema_registry,
    with_schema_registry,
    with_schema_registry_metrics,
)
from amends.processors.output.backlog import Backlog, Group, Item, Total
from amends.processors.runtime.health import ProcessorHealth, prometheus_metrics
from amends.processors.runtime.watchdog import Progress
from amends.producers.callbacks.app import CallbackDoor
from amends.producers.callbacks.settings import CallbackSettings
from amends.testing import Sandbox

SINK = "<sink>"
HEALTH_PATHS = ("/healthz", "/livez")


class _RunningService(int):
    """Stands in for the internal state of a running service, whatever its attributes are called.

    It counts as 0, is true, has two items, and returns itself for every attribute and call.
    """

    def __getattr__(self, name: str) -> Any:
        return SINK if name == "sink" else self

    def __call__(self, *_: object) -> Self:
        return self

    def __iter__(self) -> Iterator[Self]:
        return iter((self, self))

    def __len__(self) -> int:
        return 2

    def __bool__(self) -> bool:
        return True


def collect_health() -> dict[str, Any]:
    """Return the JSON keys of each service's `/healthz` and `/livez`."""
    running: Any = _RunningService()
    with _schema_registry():
        services = {
            "processor": with_schema_registry(ProcessorHealth(Progress, 1_000, lambda: 0)),
            "compensator": with_schema_registry(lambda: Worker.health(running)),
            "notifier": lambda: check_notifier_health([running], 0, 1_000),
        }
        found = {
            service: {path: sorted(key_paths(json.loads(_get(path, health)))) for path in HEALTH_PATHS}
            for service, health in services.items()
        }
    found["console"] = {path: sorted(key_paths(web_console.get_json(path))) for path in HEALTH_PATHS}
    return found | {"gateway": {path: sorted(asyncio.run(_get_from_gateway(path))) for path in HEALTH_PATHS}}


async def _get_from_gateway(path: str) -> Any:
    with Sandbox():
        async with httpx.AsyncClient(transport=httpx.ASGITransport(App(Gateway(GatewaySettings())))) as client:
            return (await client.get(f"http://gateway{path}")).json()


def metrics_by_service() -> dict[str, dict[str, dict[str, Any]]]:
    """Return the type, labels and help text of each metric, by service and by the name that Prometheus scrapes."""
    running: Any = _RunningService()
    with _schema_registry():
        services = {
            "processor": with_schema_registry_metrics(prometheus_metrics(_progress_with_backlog)),
            "compensator": with_schema_registry_metrics(_compensator_metrics),
            "notifier": lambda: render_notifier_metrics([running]),
        }
        found = {
            service: _parse_metrics(_get("/metrics", lambda: Health(True), metrics))
            for service, metrics in services.items()
        }
    with Sandbox():
        (gateway := Gateway(GatewaySettings())).requests.labels(200)
    texts = {"console": sample_metrics(), "gateway": generate_latest(gateway.registry)}
    return found | {service: _parse_metrics(text.decode()) for service, text in texts.items()}


def collect_metrics() -> dict[str, Any]:
    return {
        service: {name: {"type": each["type"], "labels": ",".join(each["labels"])} for name, each in metrics.items()}
        for service, metrics in metrics_by_service().items()
    }


def _progress_with_backlog() -> Progress:
    return Progress(backlogs=(Backlog(0, 0, {Group(item, "lane"): Total(1, 0) for item in Item}),))


def _compensator_metrics() -> bytes:
    metrics = Metrics()
    for metric in vars(metrics).values():
        # A metric with labels has no sample until it is first used.
        if isinstance(metric, Counter | Gauge | Histogram) and metric._labelnames:
            metric.labels(*metric._labelnames)
    return metrics.text()


def _parse_metrics(text: str) -> dict[str, dict[str, Any]]:
    helps = dict(re.findall(r"^# HELP (\w+) (.*)$", text, re.MULTILINE))
    found = {}
    for name, kind in re.findall(r"^# TYPE (\w+) (\w+)$", text, re.MULTILINE):
        if not name.endswith("_created"):  # added by prometheus-client, unless an environment variable turns it off
            samples = " ".join(re.findall(rf"^{name}(?:_count)?\{{(.*)\}}", text, re.MULTILINE))
            found[name] = {"type": kind, "labels": sorted(set(re.findall(r'(\w+)="', samples))), "help": helps[name]}
    return found


@contextmanager
def _schema_registry() -> Iterator[None]:
    """Configure a schema registry without contacting it, because it adds health keys and metrics."""
    with mock.patch.dict(os.environ, AMENDS_SCHEMA_REGISTRY__URL="http://registry.invalid"):
        open_schema_registry(learns=False)
    try:
        yield
    finally:
        close_schema_registry()


def _get(path: str, health: Callable[[], Health], metrics: Callable[[], bytes] | None = None) -> str:
    """Pass one request to the health server's real handler over a fake connection, and return the response body."""
    server, connection = mock.Mock(), mock.Mock()
    with replaced(ThreadingHTTPServer, server):
        BrokerHealthServer(BrokerMonitor(lambda: True), health, metrics)
    _, handler = server.call_args.args
    connection.makefile.return_value = io.BytesIO(f"GET {path} HTTP/1.0\r\n\r\n".encode())
    handler(connection, ("127.0.0.1", 0), server)
    response = b"".join(call.args[0] for call in connection.sendall.call_args_list)
    return response.decode().partition("\r\n\r\n")[2]


def collect_callback_routes() -> dict[str, int]:
    """Return the status with which the callback endpoint answers each kind of request."""
    key, body = b"k" * 32, b'{"outcome": "absent"}'
    settings = CallbackSettings.model_validate(
        {"signing_secrets": [f"whsec_{base64.b64encode(key).decode()}"], "token_secrets": ["t" * 32]}
    )
    app = CallbackDoor(mock.Mock(), settings, now_ms=lambda: 1_000_000)
    signature = b"v1," + base64.b64encode(hmac.digest(key, b"message.1000." + body, "sha256"))
    signed = [(b"webhook-id", b"message"), (b"webhook-timestamp", b"1000"), (b"webhook-signature", signature)]
    requests = {
        "POST /callbacks/<token>, unsigned": ("POST", "/callbacks/token", [], body),
        "POST /callbacks/<token>, signed, unknown token": ("POST", "/callbacks/token", signed, body),
        "POST /callbacks/<token>, body too large": ("POST", "/callbacks/token", [], bytes(settings.body_bytes_max + 1)),
        "POST /<prefix>/callbacks/<token>, unsigned": ("POST", "/prefix/callbacks/token", [], body),
        "GET /callbacks/<token>": ("GET", "/callbacks/token", [], b""),
        "POST /<other>": ("POST", "/other", [], body),
    }
    with mock.patch.object(logging.getLogger("amends"), "handlers", [logging.NullHandler()]):
        return {name: asyncio.run(_status(app, *request)) for name, request in requests.items()}


async def _status(app: CallbackDoor, method: str, path: str, headers: list[tuple[bytes, bytes]], body: bytes) -> int:
    sent: list[MutableMapping[str, Any]] = []
    receive = mock.AsyncMock(return_value={"type": "http.request", "body": body})
    scope = {"type": "http", "method": method, "path": path, "headers": headers}
    await app(scope, receive, mock.AsyncMock(side_effect=sent.append))
    return int(sent[0]["status"])

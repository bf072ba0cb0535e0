"""Spans and JSON logs of real processes, as an OTLP receiver and a log file see them."""

from __future__ import annotations

import json
import os
import signal
import subprocess
import sys
import uuid
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from types import SimpleNamespace

import pytest
from opentelemetry.proto.collector.trace.v1.trace_service_pb2 import ExportTraceServiceRequest
from tests.console.deployment import DEADLINE_S, component
from tests.console.traced_shop import SECRET
from tests.support.http_server import served
from tests.support.kafka_helpers import ROOT, eventually

from amends.console.operations.read_topics import decode_ledger_entry, read_partition
from amends.kafka.admin.topics import create_topics
from amends.kafka.settings import KafkaSettings, load_settings
from amends.schemas.facts import StepEvent, StepStatus


@pytest.fixture(scope="module")
def killed(kafka, redis_url, tmp_path_factory):
    """What is left after a traced agent was killed and its four calls were undone."""
    bodies, prefix, logs = [], f"t{uuid.uuid4().hex[:10]}", tmp_path_factory.mktemp("logs")

    class Receiver(BaseHTTPRequestHandler):
        def do_POST(self):
            bodies.append(self.rfile.read(int(self.headers["content-length"])))
            self.send_response(200)
            self.end_headers()

        def log_message(self, format, *args): ...

    def spans(start=""):
        batches = [batch for body in bodies for batch in ExportTraceServiceRequest.FromString(body).resource_spans]
        return [s for batch in batches for scope in batch.scope_spans for s in scope.spans if s.name.startswith(start)]

    with ThreadingHTTPServer(("127.0.0.1", 0), Receiver) as server, served(server):
        env = {
            **{name: value for name, value in os.environ.items() if not name.startswith(("AMENDS_", "OTEL_"))},
            "AMENDS_KAFKA__BOOTSTRAP_SERVERS": kafka.bootstrap_servers,
            "AMENDS_KAFKA__TOPIC_PREFIX": prefix,
            "AMENDS_KAFKA__LANES": "traced",
            "AMENDS_KAFKA__PARTITIONS": "1",
            "AMENDS_KAFKA__REPLICATION_FACTOR": "1",
            "AMENDS_PROCESSOR__APPLICATION_ID": prefix,
            "AMENDS_PRODUCER__STANDING_WITHIN_MS": "120000",
            "AMENDS_COMPENSATOR__REDIS_URL": redis_url,
            "AMENDS_COMPENSATOR__REGISTRY_PREFIX": prefix,
            "AMENDS_TELEMETRY__LOG_FORMAT": "json",
            "OTEL_EXPORTER_OTLP_ENDPOINT": f"http://127.0.0.1:{server.server_port}",
            "OTEL_BSP_SCHEDULE_DELAY": "100",
            "NO_PROXY": "127.0.0.1",
        }
        settings = load_settings(KafkaSettings, "kafka", env)
        create_topics(settings)
        with (
            component(["processor"], env, logs / "processor"),
            component(["compensator", "tests.console.traced_shop"], env, logs / "compensator"),
            component(["console", "--port", "0", "--database", str(logs / "db")], env, logs / "console"),
        ):
            command = [sys.executable, "-m", "tests.console.traced_shop", "trip-1"]
            assert subprocess.run(command, cwd=ROOT, env=env, check=False).returncode == -signal.SIGKILL
            eventually(lambda: len(spans("undo ")) == 4 and (logs / "console").read_text(), DEADLINE_S)
    events = [
        decode_ledger_entry(record).event for record in read_partition(settings, settings.topics.ledger, b"trip-1")
    ]
    started = [e for e in events if isinstance(e, StepEvent) and e.status is StepStatus.STARTED]
    calls = {event.step_id: event.traceparent for event in started if event.agent_id == "booking"}
    return SimpleNamespace(spans=spans, calls=calls, bodies=bodies, logs=logs)


def ids(span):
    return [span.trace_id.hex(), span.span_id.hex()]


def step_id(span):
    return next(each.value.string_value for each in span.attributes if each.key == "amends.step.id")


def test_each_undo_probe_and_resend_links_to_its_own_call(killed):
    assert len(set(killed.calls.values())) == 4
    assert killed.spans("probe shop.charge")
    assert killed.spans("resend shop.order")
    for span in killed.spans(("undo ", "probe ", "resend ")):
        assert [ids(link) for link in span.links] == [killed.calls[step_id(span)].split("-")[1:3]]


def test_a_calls_span_is_recorded_and_is_current_in_the_tool(killed):
    calls = killed.spans("call shop.reserve")

    assert [ids(call) for call in calls] == [killed.calls[step_id(call)].split("-")[1:3] for call in calls]
    assert [seat.parent_span_id for seat in killed.spans("seat ")] == [call.span_id for call in calls]
    assert calls[1].parent_span_id == killed.spans("another trace")[0].span_id
    assert {undo.parent_span_id for undo in killed.spans("undo ")} == {calls[0].parent_span_id}


def test_no_argument_or_result_is_exported(killed):
    assert not [body for body in killed.bodies if SECRET.encode() in body]


@pytest.mark.parametrize("service", ["processor", "compensator", "console"])
def test_every_log_line_is_json(killed, service):
    lines = [json.loads(line) for line in (killed.logs / service).read_text().splitlines()]

    assert lines
    assert all({"time", "level", "logger", "message"} <= line.keys() for line in lines)


def test_a_handler_process_logs_its_exception_and_span(killed):
    lines = [json.loads(line) for line in (killed.logs / "compensator").read_text().splitlines()]
    released = [line for line in lines if line["logger"] == "shop"]

    assert sorted([line["trace_id"], line["span_id"]] for line in released) == sorted(
        map(ids, killed.spans("undo shop.reserve"))
    )
    assert released[0]["exception"].endswith("first line\nsecond line")

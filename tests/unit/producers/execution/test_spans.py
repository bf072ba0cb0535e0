"""The spans of an agent, with the application's own tracer provider."""

from __future__ import annotations

import asyncio
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor

import pytest
from opentelemetry import trace
from opentelemetry.sdk.trace import SpanProcessor, TracerProvider
from opentelemetry.sdk.trace.export import SimpleSpanProcessor
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter

from amends.producers import recorder, workflow
from amends.producers.testing import memory_runtime
from amends.tools import irreversible


@irreversible("spans.send")
def send(text: str) -> int:
    if text.startswith("secret"):
        raise ValueError(text)
    return trace.get_current_span().get_span_context().span_id


@irreversible("spans.send_async")
async def send_async(text: str) -> int:
    await asyncio.sleep(0)
    return trace.get_current_span().get_span_context().span_id


@pytest.fixture
def provider(monkeypatch):
    made = TracerProvider(shutdown_on_exit=False)
    monkeypatch.setattr(trace, "get_tracer_provider", lambda: made)
    with memory_runtime():
        yield made


@pytest.fixture
def spans(provider):
    exporter = InMemorySpanExporter()
    provider.add_span_processor(SimpleSpanProcessor(exporter))
    return exporter.get_finished_spans


def test_calls_are_under_the_workflow_which_is_under_the_application(provider, spans):
    with provider.get_tracer("app").start_as_current_span("request") as request:
        with workflow("w", agent="a") as run, ThreadPoolExecutor(1) as pool:
            seen = [send("a"), send.options(timeout="1m")("b"), pool.submit(run.bind(send), "c").result()]
            with recorder.step("spans.block") as step:
                seen.append(trace.get_current_span().get_span_context().span_id)
                step.succeed(None)
        assert trace.get_current_span() is request

    *calls, flow, _ = spans()
    assert [call.context.span_id for call in calls] == seen
    assert {call.parent.span_id for call in calls} == {flow.context.span_id}
    assert {call.attributes["amends.outcome"] for call in calls} == {"returned"}
    assert (flow.name, flow.attributes["amends.outcome"]) == ("workflow a", "succeeded")
    assert flow.parent.span_id == request.get_span_context().span_id


async def test_concurrent_calls_each_have_their_own_span(spans):
    async with workflow("w"):
        seen = await asyncio.gather(send_async("a"), send_async("b"))

    assert sorted(seen) == sorted(span.context.span_id for span in spans()[:2])


def test_an_error_is_recorded_by_its_type_only(spans):
    with pytest.raises(ValueError, match="secret"), workflow("w"):
        send("secret-1")

    assert [span.attributes["error.type"] for span in spans()] == ["ValueError", "ValueError"]
    assert not [span for span in spans() if "secret-1" in span.to_json()]


@pytest.mark.parametrize("hook", ["on_start", "on_end"])
def test_a_broken_span_processor_does_not_affect_a_call(provider, hook):
    def broken(*_, **__):
        raise RuntimeError("broken")

    provider.add_span_processor(type("Broken", (SpanProcessor,), {hook: broken})())
    with workflow("w") as run:
        send("a")

    assert type(run.outcome).__name__ == "Succeeded"


def test_spans_can_be_switched_off(monkeypatch, spans):
    monkeypatch.setenv("AMENDS_TELEMETRY__SPANS", "false")
    with workflow("w"):
        send("a")

    assert spans() == ()


@pytest.mark.slow
def test_an_agent_without_a_provider_does_not_import_opentelemetry():
    program = """
import sys
from amends.producers import recorder, workflow
from amends.producers.testing import memory_runtime
with memory_runtime(), workflow("w"), recorder.step("t") as step:
    step.succeed(None)
assert "opentelemetry" not in sys.modules
"""
    subprocess.run([sys.executable, "-c", program], check=True)

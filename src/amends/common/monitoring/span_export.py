"""Export a service's spans by OTLP over HTTP, as the standard `OTEL_*` variables configure it.

The compensator exports in the background, by OTLP over HTTP (`http/protobuf`), as the service `amends-compensator`. The
standard `OTEL_*` variables set headers, the sampler and the service name. For gRPC or another exporter, set a tracer
provider in one of the compensator's modules. That is also how a synchronous handler, which runs in a separate process,
exports spans of its own. A failing exporter never affects a call or an undo.
"""

from __future__ import annotations

import contextlib
import logging
import os
import threading
from collections.abc import Iterator
from typing import Any

from amends.common.extras import install_command
from amends.common.monitoring.telemetry_settings import load_telemetry_settings
from amends.common.monitoring.tracing import find_tracer
from amends.common.threads import join_within

log = logging.getLogger(__name__)

FLUSH_S = 3
"""How long a stopping service waits for the collector."""


@contextlib.contextmanager
def exported_spans(service: str) -> Iterator[Any]:
    """Yield a tracer, or None if no spans are asked for. A provider that the user's modules have set is preferred."""
    provider = None
    if find_tracer() is None and _is_export_asked_for():
        try:
            provider = _install_provider(service)
        except ImportError:
            log.warning("an OTLP endpoint is set, but exporting spans needs an extra: %s", install_command("otel"))
        except Exception as error:
            log.warning("spans are not exported; check the OTEL_* variables: %s", error)
    try:
        yield find_tracer()
    finally:
        if provider is not None:
            flush = threading.Thread(target=provider.shutdown, name="amends-span-flush", daemon=True)
            flush.start()
            join_within(flush, FLUSH_S)


def _is_export_asked_for() -> bool:
    exporters = [name.strip() for name in os.environ.get("OTEL_TRACES_EXPORTER", "").lower().split(",") if name.strip()]
    is_asked = "otlp" in exporters if exporters else bool(_otlp_option("ENDPOINT"))
    is_disabled = os.environ.get("OTEL_SDK_DISABLED", "").strip().lower() == "true"
    return is_asked and not is_disabled and load_telemetry_settings().spans


def _otlp_option(name: str) -> str:
    return os.environ.get(f"OTEL_EXPORTER_OTLP_TRACES_{name}") or os.environ.get(f"OTEL_EXPORTER_OTLP_{name}", "")


def _install_provider(service: str) -> Any:
    from opentelemetry import trace
    from opentelemetry.exporter.otlp.proto.http.trace_exporter import OTLPSpanExporter
    from opentelemetry.sdk.resources import SERVICE_NAME, OTELResourceDetector, Resource
    from opentelemetry.sdk.trace import TracerProvider
    from opentelemetry.sdk.trace.export import BatchSpanProcessor

    if (protocol := _otlp_option("PROTOCOL")) not in ("", "http/protobuf"):
        raise ValueError(f"the OTLP protocol is {protocol!r}, but only http/protobuf is supported")
    resource = Resource.create({SERVICE_NAME: service}).merge(OTELResourceDetector().detect())
    provider = TracerProvider(resource=resource, shutdown_on_exit=False)
    provider.add_span_processor(BatchSpanProcessor(OTLPSpanExporter()))
    trace.set_tracer_provider(provider)
    return provider

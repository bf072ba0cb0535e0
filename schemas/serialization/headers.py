"""Build a record's Kafka headers: CloudEvents in binary mode, and the trace context.

The value is not wrapped in an envelope. The `ce_*` headers accompany it (CloudEvents Kafka protocol binding 1.0), so
event meshes can route records while Kafka tools still see plain Avro. With a schema registry, another header identifies
the schema (see `registry_framing`).
"""

from __future__ import annotations

from datetime import UTC, datetime
from functools import lru_cache

from amends.schemas.serialization.codec import WIRE_NAMES, Record, schema_named
from amends.schemas.serialization.registry_framing import SCHEMA_HEADER

Headers = list[tuple[str, bytes]]

CONTENT_TYPE = b"application/avro"


@lru_cache(maxsize=1_000)
def _constant(record: type, source: str, schema: bytes) -> tuple[tuple[str, bytes], ...]:
    constant = (
        ("ce_specversion", b"1.0"),
        ("ce_source", source.encode()),
        ("ce_type", f"amends.{WIRE_NAMES[record]}.v1".encode()),
        ("content-type", CONTENT_TYPE),
    )
    return (*constant, (SCHEMA_HEADER, schema)) if schema else constant


@lru_cache(maxsize=1_000)
def _second(time_s: int) -> bytes:
    return datetime.fromtimestamp(time_s, UTC).replace(tzinfo=None).isoformat().encode()


def _time(time_ms: int) -> bytes:
    # Cached by the second, which many events share.
    time_s, rest_ms = divmod(time_ms, 1_000)
    return b"%b.%03d000+00:00" % (_second(time_s), rest_ms) if rest_ms else _second(time_s) + b"+00:00"


def headers_of(record: Record, *, source: str, event_id: str, time_ms: int | None = None) -> Headers:
    """Return the Kafka headers for `record`.

    Args:
        source: A URI reference for the writer, such as `/amends/producers/<instance>`.
        event_id: An id that is unique within the source.
        time_ms: The writer's clock. With None, `ce_time` is omitted.
    """
    kind: type = type(record)
    headers: Headers = [*_constant(kind, source, schema_named(kind)), ("ce_id", event_id.encode())]
    if time_ms is not None:
        headers.append(("ce_time", _time(time_ms)))
    traceparent = getattr(record, "traceparent", None)
    if traceparent:
        headers.append(("traceparent", traceparent.encode()))
    return headers

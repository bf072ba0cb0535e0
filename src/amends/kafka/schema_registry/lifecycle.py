"""Open and close the process-wide schema registry, report it in health and metrics, and reset it after a fork."""

from __future__ import annotations

import os
import threading
from collections.abc import Callable
from dataclasses import replace
from typing import TYPE_CHECKING

from amends.common.config.loader import load_settings
from amends.kafka.schema_registry.settings import LOOKUP_TIMEOUT_MS, SECTION, SchemaRegistrySettings
from amends.schemas.serialization.codec import use_framing

if TYPE_CHECKING:  # they load an HTTP server and client, which most agents never use
    from amends.common.monitoring.health_server import Health
    from amends.kafka.schema_registry.cache import SchemaRegistry

_lock = threading.Lock()
_opened: SchemaRegistry | None = None


def open_schema_registry(
    *, waits_max_ms: int = LOOKUP_TIMEOUT_MS, gives_up: Callable[[str], object] | None = None, learns: bool = True
) -> SchemaRegistry | None:
    """Open the configured schema registry for this process and return it, or return None if none is configured.

    Later calls return the same instance.

    Args:
        waits_max_ms: An upper limit on the `unknown_within_ms` setting, the time that an id lookup may wait.
        gives_up: See `SchemaRegistry`.
        learns: Whether to fetch the ids of amends' schemas immediately. If false, call `try_learn` later.

    Raises:
        SettingsWrong: A setting is invalid, or the registry rejects the client or lacks compatible schemas.
    """
    global _opened
    with _lock:
        if _opened is not None:
            return _opened
        settings = load_settings(SchemaRegistrySettings, SECTION)
        if not settings.is_set:
            return None
        from amends.kafka.schema_registry.cache import SchemaRegistry

        patience_ms = min(waits_max_ms, settings.unknown_within_ms)
        registry = SchemaRegistry(settings, unknown_within_ms=patience_ms, gives_up=gives_up)
        if learns:
            registry.start()
        use_framing(registry.framing)
        _opened = registry
        return registry


def close_schema_registry() -> None:
    """Close the schema registry, if one is open. Later records are written in single-object encoding."""
    global _opened
    with _lock:
        closed, _opened = _opened, None
        use_framing(None)
    if closed is not None:
        closed.stop()


def with_schema_registry(health: Callable[[], Health]) -> Callable[[], Health]:
    """Wrap a health check to add the schema registry's status to its details.

    The registry never makes a component unhealthy, because writes do not wait for it. A read that blocks on it shows up
    as a lack of progress.
    """

    def check() -> Health:
        status = health()
        registry = _opened
        if registry is None:
            return status
        state = registry.state
        encoding = "registry" if state.known else "single-object"
        return replace(
            status, detail={**status.detail, "schema_registry": {"encoding": encoding, "trouble": state.message}}
        )

    return check


def with_schema_registry_metrics(metrics: Callable[[], bytes] | None) -> Callable[[], bytes] | None:
    """Wrap a metrics function to append the schema registry's metrics."""
    if metrics is None:
        return None

    def render() -> bytes:
        registry = _opened
        if registry is None:
            return metrics()
        state = registry.state
        return (
            metrics()
            + (
                "# HELP amends_schema_registry_known 1 if the schema ids are known and records use registry framing\n"
                "# TYPE amends_schema_registry_known gauge\n"
                f"amends_schema_registry_known {int(state.known)}\n"
                "# HELP amends_schema_registry_failures_total Failed attempts to query the schema registry\n"
                "# TYPE amends_schema_registry_failures_total counter\n"
                f"amends_schema_registry_failures_total {state.failures}\n"
            ).encode()
        )

    return render


def _after_fork_in_child() -> None:
    global _lock
    _lock = threading.Lock()
    if _opened is not None:
        _opened.begin_again()


os.register_at_fork(after_in_child=_after_fork_in_child)

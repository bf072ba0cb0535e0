"""Telemetry settings: `AMENDS_TELEMETRY__<NAME>`, or the `[telemetry]` table of the settings file."""

from __future__ import annotations

from typing import Literal

from amends.common.config.loader import load_settings
from amends.common.config.section import Section


class TelemetrySettings(Section):
    """Logs and OpenTelemetry spans. The standard `OTEL_*` variables configure the export of spans."""

    log_format: Literal["text", "json"] = "text"
    """The log format of the processor, compensator, notifier and console. `json` writes one object per line."""

    spans: bool = True
    """Whether to create spans if the process has a tracer provider or, in a compensator, an OTLP endpoint."""


def load_telemetry_settings() -> TelemetrySettings:
    """Load them from the environment and the settings file. Raises SettingsWrong."""
    return load_settings(TelemetrySettings, "telemetry")

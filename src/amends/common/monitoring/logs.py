"""Set up the log of a service, as text or as one JSON object per line.

With `AMENDS_TELEMETRY__LOG_FORMAT=json`, the services and the handler processes write to standard error. Each object
has `time`, `level`, `logger` and `message`. `exception` holds the traceback, if there is one. `trace_id` and `span_id`
are present while a compensator works on a traced workflow, even without the `otel` extra. The message with which a
service refuses to start, and whatever a handler prints, remain plain text. In an agent, the application configures
logging.
"""

from __future__ import annotations

import json
import logging
import sys
import threading
from datetime import UTC, datetime
from typing import Any

from amends.common.monitoring.telemetry_settings import load_telemetry_settings
from amends.common.monitoring.tracing import current_traceparent

TEXT_FORMAT = "%(asctime)s %(levelname)s %(name)s: %(message)s"

log = logging.getLogger(__name__)


class JsonFormatter(logging.Formatter):
    """Formats a record as one line of ASCII JSON."""

    def format(self, record: logging.LogRecord) -> str:
        line = {
            "time": datetime.fromtimestamp(record.created, UTC).isoformat(timespec="milliseconds"),
            "level": record.levelname,
            "logger": record.name,
            "message": record.getMessage(),
        }
        if record.exc_info and record.exc_info[1] is not None:
            line["exception"] = record.exc_text or self.formatException(record.exc_info)
        if traceparent := current_traceparent():
            line["trace_id"], line["span_id"] = traceparent.split("-")[1:3]
        return json.dumps(line)


def configure_logging(text_format: str = TEXT_FORMAT) -> None:
    """Log to standard error in the configured format. Raises SettingsWrong."""
    if load_telemetry_settings().log_format == "json":
        configure_json_logging()
    else:
        logging.basicConfig(level=logging.INFO, format=text_format)


def is_logging_json() -> bool:
    return any(isinstance(handler.formatter, JsonFormatter) for handler in logging.getLogger().handlers)


def configure_json_logging() -> None:
    """Write log records, warnings and uncaught exceptions to standard error as JSON."""
    handler = logging.StreamHandler()
    handler.setFormatter(JsonFormatter())
    logging.basicConfig(level=logging.INFO, handlers=[handler], force=True)
    logging.captureWarnings(True)
    sys.excepthook = lambda _, error, __: log.critical("uncaught exception", exc_info=error)
    threading.excepthook = _log_thread_error


def faust_log_options() -> dict[str, Any]:
    """Return the options that keep JSON logs in a Faust worker, which replaces the log handlers."""
    if not is_logging_json():
        return {}
    config = {
        "version": 1,
        "disable_existing_loggers": False,
        "formatters": {"json": {"()": JsonFormatter}},
        "handlers": {"json": {"class": "logging.StreamHandler", "formatter": "json"}},
        "root": {"level": "INFO", "handlers": ["json"]},
    }
    return {"logging_config": config, "quiet": True}


def _log_thread_error(failure: threading.ExceptHookArgs) -> None:
    if failure.exc_type is not SystemExit:
        log.error("uncaught exception in a thread", exc_info=failure.exc_value)

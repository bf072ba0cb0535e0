"""Escape the records of all `amends.*` loggers, so that an id or an error cannot forge a line or control a terminal.

A log record factory does this, because the application owns the handlers and a logger's filters do not apply to its
children. Records of other loggers, and records with nothing to escape, are left unchanged.
"""

from __future__ import annotations

import contextlib
import logging
import traceback
from typing import Any

from amends.schemas.text import escape_line, escape_lines


def install_log_escaping() -> None:
    """Wrap the current log record factory."""
    make_record = logging.getLogRecordFactory()

    def make_escaped_record(*arguments: Any, **options: Any) -> logging.LogRecord:
        record = make_record(*arguments, **options)
        if str(record.name).startswith("amends."):  # `logging.makeLogRecord` passes None
            with contextlib.suppress(Exception):  # the handler reports a record that cannot be formatted
                _escape(record)
        return record

    logging.setLogRecordFactory(make_escaped_record)


def _escape(record: logging.LogRecord) -> None:
    message = record.getMessage()
    # A format string with a line break asks for several lines. Indentation keeps them from passing for new records.
    has_lines = bool(record.args) and "\n" in str(record.msg)
    escaped = escape_lines(message, "  ") if has_lines else escape_line(message)
    if escaped != message:
        record.msg = escaped
        record.args = ()
    if record.exc_info and record.exc_info[1] is not None:
        parts = [part.removesuffix("\n") for part in traceback.format_exception(record.exc_info[1])]
        # Frames are indented, and the sentences between chained exceptions start with an empty line.
        safe = [escape_lines(part) if part.startswith((" ", "\n")) else escape_line(part) for part in parts]
        if safe != parts:
            record.exc_text = "\n".join(safe)

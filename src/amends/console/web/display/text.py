"""Prepares text from agents and external services for display."""

from __future__ import annotations

import io
import json

from amends.schemas.commands import Incident
from amends.schemas.text import escape_line, escape_lines

LINE_CHARACTERS = 160
_INDENTED_GROWTH_MAX = 20


def show_value(value: object) -> object:
    """Spell out control characters in a value that a template is about to print. Jinja escapes HTML afterwards."""
    if value is None:
        return ""
    return value if hasattr(value, "__html__") else escape_lines(value)


def shorten(value: object, characters: int = LINE_CHARACTERS) -> str:
    """Return a value as one line that is cut after `characters`."""
    text = str(value)
    return escape_line(text[:characters]) + ("…" if len(text) > characters else "")


def split_cause(detail: str, error: str) -> tuple[str, str]:
    """Return why an incident opened and its last error, so that the two together contain the error only once."""
    why = detail.partition("\n")[0].removeprefix("Why: ")
    start = why.find(error[:60]) if error else -1  # the reason quotes the error, but may cut it short
    if start == 0:
        return why, ""
    return (why[:start].removesuffix("; last error: ") if start > 0 else why).rstrip(".:; (") + ".", error


def describe_cause(incident: Incident, error: str) -> str:
    """Return an incident's last error, or else why it opened, on one line."""
    # The summary of a workflow's incident only repeats its title.
    why = split_cause(incident.detail, "")[0] if incident.workflow_id else incident.summary
    return " ".join((error or why).split())


def format_payload(payload: bytes | str | None) -> str:
    """Return a payload as indented JSON, or as it was recorded if it is not JSON."""
    text = payload.decode(errors="backslashreplace") if isinstance(payload, bytes) else payload or ""
    try:
        parsed = json.loads(text)
        # Parsing loses digits, duplicate keys and the like, and an operator must see what was really sent.
        if json.dumps(parsed, ensure_ascii=False, separators=(",", ":")) != text:
            return text
        indented = io.StringIO()
        for piece in json.JSONEncoder(ensure_ascii=False, indent=2).iterencode(parsed):
            indented.write(piece)
            if indented.tell() > _INDENTED_GROWTH_MAX * len(text):  # deep nesting can turn a megabyte into a gigabyte
                return text
        return indented.getvalue()
    except (ValueError, RecursionError):
        return text


def capitalize(text: str) -> str:
    """Make the first letter upper case, unless the text begins with an identifier such as `payments.charge`."""
    first = text.partition(" ")[0]
    return text[:1].upper() + text[1:] if first.rstrip(",:").isalpha() else text

"""Table and JSON output.

Ids, errors and payloads come from agents and external services, so control characters in them are escaped before they
reach a terminal. Only `show_text` keeps line breaks.
"""

from __future__ import annotations

import codecs
import dataclasses
import json
import re
import sys
from collections.abc import Iterable, Sequence
from enum import Enum
from typing import Any

import typer
from rich.console import Console
from rich.table import Table
from rich.text import Text

from amends.console.views.lists.csv_file import Cell, format_csv
from amends.console.views.times import format_timestamp as format_timestamp
from amends.schemas.text import escape_line, escape_lines, is_displayable, shell_command

_WIDTH_WITHOUT_TERMINAL = 180


def console() -> Console:
    """Return the console for tables. When the output is piped, it is made wide so that lines are not wrapped."""
    made = Console(highlight=False, emoji=False)
    return made if made.is_terminal else Console(highlight=False, emoji=False, width=_WIDTH_WITHOUT_TERMINAL)


def show_table(columns: Sequence[str], rows: Iterable[Sequence[object]], *, none: str) -> None:
    """Print a table, or the message `none` if there are no rows."""
    table = Table(box=None, pad_edge=False, header_style="bold")
    for name in columns:
        table.add_column(name, overflow="fold")
    for row in rows:
        table.add_row(*(Text(escape_line(cell)) for cell in row))
    if table.row_count:
        console().print(table)
    else:
        typer.echo(none)


def show_fields(fields: Iterable[tuple[str, object]]) -> None:
    """Print name and value pairs, skipping empty values."""
    table = Table(box=None, pad_edge=False, show_header=False)
    table.add_column(style="bold")
    table.add_column(overflow="fold")
    for name, value in fields:
        if value not in ("", None):
            table.add_row(name, Text(escape_line(value)))
    console().print(table)


def show_title(message: str) -> None:
    console().print(Text(f"\n{escape_line(message)}", style="bold"))


def show_text(message: str) -> None:
    """Print text without wrapping it, with control characters escaped."""
    typer.echo(escape_lines(message))


def show_note(message: str) -> None:
    """Print one escaped line to standard error."""
    typer.echo(escape_line(message), err=True)


def follow_up(command: str, subject: str, kafka: str | None) -> str:
    """Return a command to paste, for the same brokers as the running one. `kafka` is the value of `--kafka`."""
    return shell_command(f"amends {command}", subject, *(("--kafka", kafka) if kafka else ()))


def show_csv(columns: Sequence[str], rows: Iterable[Sequence[Cell]]) -> None:
    """Print the same rows as the console's downloads."""
    show_csv_file(format_csv(columns, rows))


def show_csv_file(content: bytes) -> None:
    """Print a CSV file without its byte order mark, which a script would read as part of the first column's name."""
    data = content.removeprefix(codecs.BOM_UTF8)
    typer.echo(data if hasattr(sys.stdout, "buffer") else data.decode(), nl=False)


def show_json(value: Any, *, one_line: bool = False) -> None:
    """Print one JSON document."""
    text = json.dumps(as_json(value), ensure_ascii=False, indent=None if one_line else 2)
    # `json` escapes only the ASCII control characters. Escaping the others in the same way leaves the values unchanged.
    typer.echo(re.sub(r"[^\n -~]", lambda c: c[0] if is_displayable(c[0]) else json.dumps(c[0])[1:-1], text))


def as_json(value: Any) -> Any:
    """Convert a record or row to JSON types. Bytes are parsed as JSON, or else shown as text or in hexadecimal."""
    if dataclasses.is_dataclass(value) and not isinstance(value, type):
        shown = (field.name for field in dataclasses.fields(value) if not field.metadata.get("exclude"))
        return {name: as_json(getattr(value, name)) for name in shown}
    if isinstance(value, Enum):
        return value.value
    if isinstance(value, bytes):
        return bytes_as_json(value)
    if isinstance(value, dict):
        return {str(name): as_json(item) for name, item in value.items()}
    if isinstance(value, (tuple, list, set, frozenset)):
        return [as_json(item) for item in value]
    return value if isinstance(value, (str, int, float, bool, type(None))) else str(value)


def bytes_as_json(data: bytes) -> Any:
    try:
        return json.loads(data)
    except (ValueError, RecursionError):
        pass
    try:
        return data.decode()
    except UnicodeDecodeError:
        return {"hex": data.hex()}


def truncate_text(text: str, length: int) -> str:
    """Truncate `text` to at most `length` characters, marking the truncation with an ellipsis."""
    return text if len(text) <= length else text[: length - 1] + "…"
